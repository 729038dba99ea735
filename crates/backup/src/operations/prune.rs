//! Removes bases that no rule retains, then the chunks that no base needs, and the part of the archive that is not covered
//! by a rule.
//!
//! All revisions in the time covered by [`Retention::within_ms`] can still be restored. So if there is an archive, the base
//! that leads to the first of these revisions is kept, and every segment after it.
//!
//! The rules apply to each generation separately. Its newest base, the archive after that, and labelled bases always stay.
//!
//! While a base is damaged or missing, its chunks are unknown. Then no base and no chunk is removed, until it is back or its
//! loss is accepted (`losses.rs`).
//!
//! A base that the store withholds, as in an archive storage class, stays. Other bases are removed, but of their chunks only
//! those with a revision that it cannot contain.
//!
//! A writer relies on chunks that it has seen in the repository. So pruning only begins while there is no writer, and
//! writers do not begin during it (`repository/lock.rs`).

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use bytes::Bytes;

use crate::error::{Error, Finding};
use crate::format::chunk::Name;
use crate::format::manifest::{self, Base, ChunkRef, REPO};
use crate::operations::old_segments::{Amount, Deletion, OldSegments, Tally};
use crate::policy::retention::Retention;
use crate::repository::catalog::in_raft_order;
use crate::repository::extent::Extent;
use crate::repository::labels::first_mark;
use crate::repository::lock::{RepositoryLock, Role};
use crate::repository::{Progress, Repository};
use crate::storage::objects::{DELETE_BATCH, Listed};
use crate::timelines::site::Site;
use crate::timelines::standing::Standing;

/// The objects that a pruning removes or has removed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pruning {
    pub kept: Vec<Base>,
    pub removed: Vec<Base>,
    /// Number of chunks that no remaining base needs.
    pub chunks: usize,
    /// Number of segments of the archive that do not lead to anything that is kept.
    pub segments: usize,
    /// Total size of these chunks and segments as stored, in bytes.
    pub bytes: u64,
    /// Size of everything that remains, in bytes.
    pub left_bytes: u64,
    /// Number of objects that should have been removed, but that the object store refuses to delete.
    pub denied: usize,
    /// Number of chunks that stay only because a base that cannot be read may need them.
    pub spared: usize,
}

impl Pruning {
    /// The sum of two prunings of different objects.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self {
            kept: [self.kept, other.kept].concat(),
            removed: [self.removed, other.removed].concat(),
            chunks: self.chunks + other.chunks,
            segments: self.segments + other.segments,
            bytes: self.bytes + other.bytes,
            left_bytes: self.left_bytes + other.left_bytes,
            denied: self.denied + other.denied,
            spared: self.spared + other.spared,
        }
    }

    /// Corrects the totals for objects that could not be deleted.
    fn count_undeleted(&mut self, bytes: u64) {
        self.bytes -= bytes;
        self.left_bytes += bytes;
    }
}

/// A plan, with the names of the objects to remove.
struct Plan {
    pruning: Pruning,
    tally: Tally,
    segments: OldSegments,
    chunks: Vec<Listed>,
    /// The ids of the bases that are removed although their manifests cannot be read.
    unreadable: Vec<String>,
    /// The marks of bases that are gone.
    obsolete_marks: Vec<String>,
    /// The objects in `pruned/` that nothing needs once those marks are gone.
    obsolete_pruned: Vec<String>,
    /// The marks for kept bases of earlier releases, which have none.
    new_marks: Vec<String>,
}

/// What to do with each generation.
#[derive(Clone, Copy)]
enum Scope<'k> {
    /// Apply rules to one generation, or to all.
    Prune {
        keep: &'k Retention,
        now_ms: u64,
        generation: Option<u64>,
    },
    Remove {
        generation: u64,
    },
}

impl Scope<'_> {
    fn includes(self, generation: u64) -> bool {
        match self {
            Self::Prune { generation: only, .. } => only.is_none_or(|only| only == generation),
            Self::Remove { generation: removed } => removed == generation,
        }
    }
}

impl Repository {
    /// Returns what [`Repository::prune`] would remove, without changing anything.
    ///
    /// # Errors
    /// `Missing` or `Damaged` if a manifest or list of chunks is lost, because it is then unknown what is needed; and
    /// errors of the object store.
    pub fn plan_pruning(&self, keep: &Retention, now_ms: u64) -> Result<Pruning, Error> {
        Ok(self.plan(Scope::Prune { keep, now_ms, generation: None }, None)?.pruning)
    }

    /// Removes what `keep` does not want. A generation's newest base is verified before anything older is removed,
    /// unless its id is `proven`. A base that the object store refuses to delete is kept, with all the chunks that it
    /// needs.
    ///
    /// # Errors
    /// As for [`Repository::plan_pruning`]; `Busy` if there is a writer; and `Damaged` if the newest base is damaged, in
    /// which case nothing is removed.
    pub fn prune(
        &self,
        keep: &Retention,
        now_ms: u64,
        proven: Option<&str>,
        progress: &Progress<'_>,
    ) -> Result<Pruning, Error> {
        self.prune_in(Scope::Prune { keep, now_ms, generation: None }, proven, progress)
    }

    /// As [`Repository::prune`], for a member: its rules must not touch the backups of other timelines. If another base
    /// cannot be read, it still prunes the archive before it fails, provided that the newest one is `proven`.
    ///
    /// # Errors
    /// As for [`Repository::prune`].
    pub fn prune_generation(
        &self,
        generation: u64,
        keep: &Retention,
        now_ms: u64,
        proven: Option<&str>,
    ) -> Result<Pruning, Error> {
        let pruned = self.prune_in(Scope::Prune { keep, now_ms, generation: Some(generation) }, proven, &|_| ());
        if let Some(proven) = proven.filter(|_| pruned.as_ref().is_err_and(Error::is_damage)) {
            self.prune_archive(generation, keep, now_ms, proven)?;
        }
        pruned
    }

    /// Removes only the segments before the promised time. That needs no lock, because no writer and no base relies on them.
    fn prune_archive(&self, generation: u64, keep: &Retention, now_ms: u64, proven: &str) -> Result<(), Error> {
        let mut readable = Vec::new();
        for base in in_raft_order(&self.manifests(Extent::Whole)?.bases, generation) {
            match self.needed_by(&base) {
                Ok(_) => readable.push(base),
                Err(error) if error.is_unusable() => {}
                Err(error) => return Err(error),
            }
        }
        if readable.last().is_none_or(|newest| newest.id != proven) {
            return Ok(());
        }
        let first = &readable[keep.promised(&readable, now_ms)];
        // The promised time then begins at a lost base, which may be put back.
        if keep.is_within(first, now_ms) {
            return Ok(());
        }
        let old = OldSegments { starts: [(generation, vec![first.clone()])].into(), amount: Amount::UNKNOWN };
        let mut deletion = Deletion::new(self, &old);
        while deletion.advance()? {}
        Ok(())
    }

    fn prune_in(&self, scope: Scope<'_>, proven: Option<&str>, progress: &Progress<'_>) -> Result<Pruning, Error> {
        // Usually there is nothing to do, and writers should not have to wait for that.
        let first = self.plan(scope, None)?;
        if first.pruning.removed.is_empty() && first.pruning.segments == 0 && first.chunks.is_empty() {
            return Ok(first.pruning);
        }
        let losing: BTreeSet<u64> = first.pruning.removed.iter().map(|base| base.generation).collect();
        for newest in newest_of_each(&first.pruning.kept).into_values().filter(|base| losing.contains(&base.generation))
        {
            if proven != Some(newest.id.as_str())
                && let Some(finding) = self.verify(newest, progress)?.into_iter().next()
            {
                let what = format!("{}; the newest base backup needs it, so nothing older was removed", finding.what);
                return Err(Error::Damaged { object: finding.object, what });
            }
        }
        let (guard, early) = self.enter_to_prune(&first)?;
        let plan = self.plan(scope, (early.segments == 0).then_some(&first.tally))?;
        if newest_of_each(&plan.pruning.kept) != newest_of_each(&first.pruning.kept) {
            let (by, until) = ("a backup that was just written", "the next pruning".into());
            return Err(Error::Busy { by, until });
        }
        Ok(self.carry_out(plan, guard)?.and(early))
    }

    /// Removes all bases and segments of a generation, or only plans that.
    pub(crate) fn remove_generation(&self, generation: u64, apply: bool) -> Result<Pruning, Error> {
        let first = self.plan(Scope::Remove { generation }, None)?;
        if !apply {
            return Ok(first.pruning);
        }
        let (guard, early) = self.enter_to_prune(&first)?;
        Ok(self.carry_out(self.plan(Scope::Remove { generation }, None)?, guard)?.and(early))
    }

    /// Takes the lock. Also returns what had to be deleted to free space for the lock object.
    fn enter_to_prune(&self, plan: &Plan) -> Result<(RepositoryLock<'_>, Pruning), Error> {
        let mut segments = Deletion::new(self, &plan.segments);
        let guard = retry_freeing_space(&mut segments, || self.enter(Role::Pruner))?;
        let Amount { count, bytes } = segments.deleted;
        Ok((guard, Pruning { segments: count, bytes, ..Pruning::default() }))
    }

    fn carry_out(&self, mut plan: Plan, mut guard: RepositoryLock<'_>) -> Result<Pruning, Error> {
        let marked = self.pruned()?;
        let removed = || plan.pruning.removed.iter().map(|base| &base.id).chain(&plan.unreadable);
        let unmarked = removed().filter(|id| !marked.contains(*id));
        let marks: Vec<_> = unmarked.map(|id| (format!("pruned/{id}"), Bytes::new())).collect();
        // First writes the pruning markers, then deletes manifests, then chunks. After an interruption, no base then
        // counts as lost, and every listed base is complete.
        let mut segments = Deletion::new(self, &plan.segments);
        retry_freeing_space(&mut segments, || guard.keep_alive().and_then(|()| self.objects.put_all(marks.clone())))?;
        guard.keep_alive()?;
        let manifests = removed().map(|id| manifest::object(id)).collect();
        let kept = self.objects.delete_all(manifests)?;
        plan.pruning.denied = kept.len();
        self.keep_undeletable(&mut plan, &kept)?;
        while guard.keep_alive().and_then(|()| segments.advance())? {}
        plan.pruning.denied += segments.denied.count;
        plan.pruning.count_undeleted(segments.denied.bytes);
        let mut is_refused = false;
        for some in plan.chunks.chunks(DELETE_BATCH) {
            guard.keep_alive()?;
            let names: Vec<String> = some.iter().map(|object| object.name.clone()).collect();
            // Stops trying after a refusal: without the permission to delete, objects accumulate, and each pruning
            // would send more requests.
            let kept = if is_refused { names } else { self.objects.delete_all(names)? };
            is_refused = kept.len() == some.len();
            plan.pruning.denied += kept.len();
            plan.pruning.count_undeleted(size_of_all(some.iter().filter(|object| kept.contains(&object.name))));
        }
        // A mark that outlasts the object in `pruned/` would look like a lost base.
        let mut kept = self.objects.delete_all(plan.obsolete_marks)?;
        if kept.is_empty() {
            kept = self.objects.delete_all(plan.obsolete_pruned)?;
        }
        plan.pruning.denied += kept.len();
        self.objects.put_all(plan.new_marks.into_iter().map(|name| (name, Bytes::new())).collect())?;
        Ok(plan.pruning)
    }

    /// Removes from the plan the bases whose manifests could not be deleted, and the chunks that they need.
    fn keep_undeletable(&self, plan: &mut Plan, manifests: &[String]) -> Result<(), Error> {
        let is_there = |base: &mut Base| manifests.contains(&manifest::object(&base.id));
        for base in plan.pruning.removed.extract_if(.., is_there).collect::<Vec<_>>() {
            let needed: HashSet<String> = self.known_chunks(&base)?.iter().map(ChunkRef::object).collect();
            let chunks: Vec<Listed> = plan.chunks.extract_if(.., |object| needed.contains(&object.name)).collect();
            plan.pruning.count_undeleted(size_of_all(chunks.iter()));
            plan.pruning.kept.push(base);
        }
        plan.pruning.kept.sort_by_key(|base| base.time_ms);
        Ok(())
    }

    /// The error for a base whose manifest or list of chunks is damaged or missing.
    fn blocked_by(&self, Finding { object, what }: Finding) -> Error {
        let advice = self.advice_on_lost_bases();
        let what =
            format!("it {what}; no base backup can be removed while the chunks of that one are unknown. {advice}");
        Error::Damaged { object, what }
    }

    /// The chunks of `removed` that have a record after `revision`, and so cannot belong to a base up to that revision.
    fn chunks_after(&self, removed: &[Base], revision: i64) -> Result<HashSet<Name>, Error> {
        let mut later = HashSet::new();
        for base in removed.iter().filter(|base| base.revision > revision) {
            later.extend(self.known_chunks(base)?.iter().filter(|chunk| chunk.last > revision).map(|it| it.sha256));
        }
        Ok(later)
    }

    /// `counted`: the tally of an earlier plan, which saves a listing of the archive if the bases are the same.
    fn plan(&self, scope: Scope<'_>, counted: Option<&Tally>) -> Result<Plan, Error> {
        let (bases, findings) = self.bases()?;
        // The generation and revision of each base that stays although the store withholds its manifest or its list.
        let mut withheld: BTreeMap<String, (u64, i64)> = BTreeMap::new();
        let mut unreadable = Vec::new();
        for finding in findings.into_iter().filter(|finding| finding.object != REPO) {
            let id = manifest::id_of(&finding.object).unwrap_or_default();
            match (scope, manifest::generation_and_revision(id)) {
                (Scope::Remove { generation }, Some((of, _))) if of == generation => unreadable.push(id.to_owned()),
                (_, Some(place)) if finding.is_unreadable() => _ = withheld.insert(id.to_owned(), place),
                _ => return Err(self.blocked_by(finding)),
            }
        }
        let chunks = self.chunks()?;
        let sizes: HashMap<Name, u64> = chunks.iter().map(|(name, object)| (*name, object.bytes)).collect();
        let marks = self.marks()?;
        let mut pruned = self.pruned()?;
        // An earlier pruning was not allowed to delete these manifests, and they have become unreadable since.
        let mut leftovers: BTreeSet<String> =
            self.listed_bases()?.into_keys().filter(|id| pruned.contains(id)).collect();
        for base in &bases {
            leftovers.remove(&base.id);
        }
        let is_in_scope =
            |id: &&String| manifest::generation_and_revision(id).is_some_and(|(of, _)| scope.includes(of));
        unreadable.extend(leftovers.iter().filter(is_in_scope).cloned());
        let tally = counted.filter(|it| it.is_for(&bases)).cloned().map_or_else(|| Tally::of(self, &bases), Ok)?;
        // A generation without a base loses no segments to the rules: its first base may have been written after the listing.
        let mut segments = match scope {
            Scope::Remove { generation } => {
                OldSegments { starts: [(generation, Vec::new())].into(), amount: tally.total(generation) }
            }
            Scope::Prune { .. } => OldSegments::default(),
        };
        let (mut pruning, mut needed, mut kept) = (Pruning::default(), HashSet::new(), HashSet::new());
        for (generation, newest) in newest_of_each(&bases).into_iter().rev() {
            let own = in_raft_order(&bases, generation);
            let (chosen, promised, max_bytes) = match scope {
                Scope::Remove { .. } if scope.includes(generation) => continue,
                Scope::Prune { keep, now_ms, .. } if scope.includes(generation) => {
                    (keep.chosen(&own, now_ms), keep.promised(&own, now_ms), keep.max_bytes)
                }
                Scope::Remove { .. } | Scope::Prune { .. } => (vec![true; own.len()], 0, 0),
            };
            // The promised time may begin at a base that cannot be read now.
            let may_begin_earlier = withheld.values().any(|(of, _)| *of == generation)
                && matches!(scope, Scope::Prune { keep, now_ms, .. } if keep.is_within(&own[promised], now_ms));
            let has_archive = tally.total(generation).count > 0;
            let (mut own_bytes, mut is_full) = (0, false);
            // The bases whose later segments stay, and the segments that none of them has kept so far.
            let (mut starts, mut unclaimed) = (Vec::new(), Amount::default());
            // Begin with the newest one, so that the oldest ones are dropped if there is not enough space.
            for (at, base) in own.iter().enumerate().rev() {
                unclaimed += tally.after(generation, at);
                let is_newest = base.id == newest.id;
                let must_stay = is_newest || marks.keeps(base);
                if !(must_stay || chosen[at] || has_archive && at >= promised) {
                    continue;
                }
                let its_chunks = match self.needed_by(base) {
                    Ok(chunks) => chunks,
                    // It was given up, but the store has refused to delete its manifest.
                    Err(error) if error.is_damage() && pruned.contains(&base.id) && !is_newest => continue,
                    Err(error) if error.is_unreadable() => {
                        withheld.insert(base.id.clone(), (generation, base.revision));
                        vec![base.list]
                    }
                    Err(error) => return Err(self.blocked_by(Finding::of(error)?)),
                };
                let names = its_chunks.into_iter().map(|chunk| chunk.sha256);
                let new: HashSet<Name> = names.filter(|name| !needed.contains(name)).collect();
                // The segments between this base and the next one.
                let mut has_segments = is_newest || at >= promised && !is_full;
                let mut archived = if has_segments { unclaimed.bytes } else { 0 };
                let bytes = new.iter().filter_map(|name| sizes.get(name)).sum::<u64>();
                is_full |= max_bytes > 0 && own_bytes + bytes + archived > max_bytes && !is_newest;
                if is_full && !is_newest {
                    (has_segments, archived) = (false, 0);
                }
                if must_stay || !is_full {
                    needed.extend(new);
                    own_bytes += bytes + archived;
                    if has_segments {
                        starts.push(base.clone());
                        unclaimed = Amount::default();
                    }
                    kept.insert(base.id.clone());
                }
            }
            pruning.left_bytes += own_bytes;
            unclaimed += tally.before_all(generation);
            if may_begin_earlier && !is_full {
                pruning.left_bytes += unclaimed.bytes;
            } else if scope.includes(generation) {
                segments.starts.insert(generation, starts);
                segments.amount += unclaimed;
            }
        }
        (pruning.kept, pruning.removed) = bases.into_iter().partition(|base| kept.contains(&base.id));
        let mut chunks: Vec<(Name, Listed)> = chunks.into_iter().filter(|(name, _)| !needed.contains(name)).collect();
        let last_withheld = withheld.values().map(|(_, revision)| *revision).max();
        if let Some(revision) = last_withheld {
            let later = self.chunks_after(&pruning.removed, revision)?;
            let spared: Vec<Listed> = chunks.extract_if(.., |(name, _)| !later.contains(name)).map(|it| it.1).collect();
            pruning.spared = spared.len();
            pruning.left_bytes += size_of_all(spared.iter());
        }
        let chunks: Vec<Listed> = chunks.into_iter().map(|(_, object)| object).collect();
        (pruning.chunks, pruning.segments) = (chunks.len(), segments.amount.count);
        pruning.bytes = segments.amount.bytes + size_of_all(chunks.iter());
        let listed: HashSet<&str> = pruning.kept.iter().chain(&pruning.removed).map(|base| base.id.as_str()).collect();
        let is_listed = |id: &str| listed.contains(id) || withheld.contains_key(id);
        let obsolete_marks = marks.all().filter(|(_, id)| !is_listed(id)).map(|(name, _)| name.clone()).collect();
        pruned.retain(|id| {
            // A manifest that cannot be read may name any earlier base as the previous one.
            let is_later = manifest::generation_and_revision(id).map(|(_, revision)| revision) > last_withheld;
            is_later
                && !leftovers.contains(id)
                && pruning.kept.iter().all(|base| base.previous != *id)
                && pruning.removed.iter().all(|base| base.id != *id)
        });
        let obsolete_pruned = pruned.iter().map(|id| format!("pruned/{id}")).collect();
        let unmarked =
            pruning.kept.iter().filter(|base| scope.includes(base.generation) && marks.of(&base.id).is_empty());
        let new_marks = unmarked.map(first_mark).collect();
        Ok(Plan { pruning, tally, segments, chunks, unreadable, obsolete_marks, obsolete_pruned, new_marks })
    }
}

/// Runs `write`, and deletes some old segments whenever that finds the repository full: no writer and no base relies on them.
fn retry_freeing_space<T>(
    segments: &mut Deletion<'_>,
    mut write: impl FnMut() -> Result<T, Error>,
) -> Result<T, Error> {
    loop {
        match write() {
            Err(Error::Full { why, .. }) => {
                if !segments.advance()? {
                    return Err(Error::TooFullToPrune { deleted: segments.deleted.count, why });
                }
            }
            written => return written,
        }
    }
}

fn size_of_all<'o>(objects: impl Iterator<Item = &'o Listed>) -> u64 {
    objects.map(|object| object.bytes).sum()
}

/// The base with the latest state in each generation.
pub(crate) fn newest_of_each(bases: &[Base]) -> BTreeMap<u64, &Base> {
    let mut sorted: Vec<&Base> = bases.iter().collect();
    sorted.sort_by_key(|base| (base.position(), base.time_ms));
    sorted.into_iter().map(|base| (base.generation, base)).collect()
}

impl Site {
    /// Deletes the backups of a timeline, or only plans that. Its record stays, for the timelines that descend from it.
    ///
    /// # Errors
    /// `NoTimeline`; `Needed` if `latest` may mean it, or it has a labelled base; and errors of [`Repository::prune`].
    pub fn remove(&self, id: &str, apply: bool) -> Result<Pruning, Error> {
        let timeline = self.timeline(id)?;
        let needed = |why: String| Error::Needed { timeline: timeline.id.clone(), why };
        // Without its backups, `latest` would go back to another timeline, or to none.
        if matches!(timeline.standing, Standing::Latest | Standing::Disputed) {
            return Err(needed("`latest` can refer to it: first choose the timeline that replaces it".into()));
        }
        let repository = self.repository_of(timeline);
        let mut labelled = repository.labelled(timeline.catalog.bases())?;
        let (marks, findings) = (repository.marks()?, timeline.catalog.findings().iter());
        let withheld = findings.filter(|finding| finding.is_unreadable()).filter_map(Finding::base_id);
        labelled.extend(withheld.filter(|id| marks.has_label(id)).map(str::to_owned));
        if let Some(base) = labelled.first() {
            return Err(needed(format!("its base backup {base} has a label: release the label first")));
        }
        repository.remove_generation(timeline.generation, apply)
    }
}
