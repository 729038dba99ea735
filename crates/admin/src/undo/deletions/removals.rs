//! Collects the keys that were removed, with the write that marked each for deletion, and tells routine ones from others.

use std::collections::BTreeMap;

use bytes::Bytes;
use dolmen_client::history::{ChangesRequest, Moment};
use dolmen_proto::mvccpb::KeyValue;

use super::{PAUSE, Stamp, Version, first_marked, is_marked};
use crate::undo::UndoError;
use crate::undo::history::{self, Lookup, Past};
use crate::undo::layout::{CLAIMS, ENDPOINTS, Layout, Name, SERVICES};
use crate::undo::object::Object;

const KEPT_WRITES: usize = 4;

/// A key from its creation to its removal.
#[derive(Default)]
pub(super) struct Removal {
    pub key: Bytes,
    pub removed: Stamp,
    /// The revision of its creation; 0 if it was not written since the changes begin.
    pub created: i64,
    /// Its last few writes after that.
    pub writes: Vec<Version>,
    leased: bool,
}

impl Removal {
    /// The write that marked it for deletion, if that is known.
    pub fn mark(&self, name: &Name) -> Option<Stamp> {
        match self.writes.last()? {
            // A claim always has a finalizer, so its last write marked it.
            (last, None) => (name.resource == CLAIMS).then_some(*last),
            _ => first_marked(&self.writes),
        }
    }
}

/// The removals among the changes.
#[derive(Default)]
pub(super) struct Removals {
    existing: BTreeMap<Bytes, Removal>,
    /// In the order of their revisions.
    pub all: Vec<Removal>,
}

impl Removals {
    pub fn put(&mut self, key: Bytes, kv: &KeyValue, now: Stamp) {
        let known = self.existing.entry(key).or_default();
        (known.created, known.leased) = (kv.create_revision, kv.lease != 0);
        if kv.create_revision != kv.mod_revision {
            known.writes.drain(..known.writes.len().saturating_sub(KEPT_WRITES - 1));
            known.writes.push((now, None));
        }
    }

    /// Returns whether the removal counts.
    pub fn delete(&mut self, key: Bytes, removed: Stamp, with_leased: bool) -> bool {
        let known = self.existing.remove(&key).unwrap_or_default();
        let counts = with_leased || !known.leased;
        self.all.extend(counts.then_some(Removal { key, removed, ..known }));
        counts
    }

    /// Takes out the objects whose names leave open who made them, if a controller did.
    pub async fn take_routine(&mut self, past: &impl Past, layout: &Layout) -> Result<Vec<Removal>, UndoError> {
        let (mut routine, mut removed, mut verdicts) = (Vec::new(), BTreeMap::new(), BTreeMap::new());
        for removal in std::mem::take(&mut self.all) {
            let name = layout.name(&removal.key);
            let is_routine = match name.and_then(|name| Some((name.resource, name.possible_controller()?))) {
                None => false,
                // Kubernetes deletes Endpoints only with their Service.
                Some((ENDPOINTS, service)) => {
                    removed.get(&service).is_some_and(|time| removal.removed.time - time <= PAUSE)
                }
                Some((_, controller)) => match verdicts.get(&controller) {
                    Some(verdict) => *verdict,
                    None => {
                        let verdict =
                            removed.contains_key(&controller) || is_owned(past, layout, &removal, &controller).await?;
                        *verdicts.entry(controller).or_insert(verdict)
                    }
                },
            };
            if name.is_some_and(|name| matches!(name.resource, SERVICES | "statefulsets" | "cronjobs")) {
                removed.insert(removal.key.clone(), removal.removed.time);
            }
            if is_routine { &mut routine } else { &mut self.all }.push(removal);
        }
        Ok(routine)
    }

    /// Reads which of the objects' last writes had a deletion mark.
    pub async fn read_marks(&mut self, past: &impl Past, layout: &Layout) -> Result<(), UndoError> {
        let mut folders = BTreeMap::<Bytes, BTreeMap<(Bytes, i64), &mut Option<bool>>>::new();
        for Removal { key, writes, .. } in self.all.iter_mut().filter(|removal| layout.name(&removal.key).is_some()) {
            for (write, marked) in writes {
                folders.entry(history::folder(key)).or_default().insert((key.clone(), write.revision), marked);
            }
        }
        for mut writes in folders.into_values() {
            let (Some((first, _)), Some((last, _))) = (writes.keys().next(), writes.keys().next_back()) else {
                continue;
            };
            let moments = || writes.keys().map(|(_, revision)| Moment { revision: *revision, time: 0 });
            let (from, to) = (moments().min_by_key(|at| at.revision), moments().max_by_key(|at| at.revision));
            let request =
                ChangesRequest { key: first.clone(), range_end: history::after(last), from, to, keys_only: false };
            past.each_change(request, |change| {
                let kv = change.kv.unwrap_or_default();
                if let Some(marked) = writes.get_mut(&(kv.key.clone(), kv.mod_revision)) {
                    **marked = is_marked(layout, &kv);
                }
            })
            .await?;
        }
        Ok(())
    }
}

/// Whether a removed object had an owner. If it is encrypted: whether `controller` existed.
async fn is_owned(past: &impl Past, layout: &Layout, removal: &Removal, controller: &Bytes) -> Result<bool, UndoError> {
    let before = removal.removed.revision - 1;
    match past.key_at(&removal.key, before).await?.and_then(|kv| Object::read(layout, &kv)) {
        Some(object) if !object.encrypted => Ok(!object.owners.is_empty()),
        _ => Ok(past.look_up(controller, before).await? != Lookup::Absent),
    }
}
