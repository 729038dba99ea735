//! Damages one object of a site, and puts it back.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use dolmen_backup::{Site, Timeline};
use dolmen_env::Rng;

use crate::actions::pick;
use crate::checks::LATEST;
use crate::world::World;

#[derive(Debug)]
pub struct Harm {
    /// Relative to the site.
    pub object: String,
    pub is_deleted: bool,
    /// Otherwise it is repaired right after the checks.
    pub lasts: bool,
}

pub struct Damage {
    pub object: String,
    site: String,
    /// The other objects that the site had then.
    others: Vec<String>,
    path: PathBuf,
    before: Vec<u8>,
    after: Option<Vec<u8>>,
}

/// The sizes of all objects below a folder, by their relative names.
pub fn objects(root: &Path) -> BTreeMap<String, u64> {
    let (mut found, mut folders) = (BTreeMap::new(), vec![root.to_owned()]);
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
            let (path, metadata) = (entry.path(), entry.metadata().expect("it exists"));
            if metadata.is_dir() {
                folders.push(path);
            } else {
                found.insert(path.strip_prefix(root).expect("below it").display().to_string(), metadata.len());
            }
        }
    }
    found
}

/// Objects are only deleted where that leaves a trace: the loss of the newest ones is a documented limit.
pub fn random(world: &World, rng: &mut Rng) -> Option<Harm> {
    let kind = *rng.pick(&["repo.json", "base/", "base/", "log/", "log/", "log/", "chunk/", "timeline/", "choice/"]);
    let object = pick(rng, objects(Path::new(&world.url)).into_keys().filter(|name| name.contains(kind)))?;
    let site = world.site_for(&world.url, &LATEST).ok()?;
    let is_followed = site.timelines().iter().any(|timeline| {
        let mut segments = timeline.catalog.segments().iter().rev().skip(1);
        let mut bases = timeline.catalog.bases().iter().filter(|base| !base.previous.is_empty());
        segments.any(|one| object.ends_with(&one.object())) || bases.any(|base| object.contains(&base.previous))
    });
    let is_deleted = rng.chance(500) && (is_followed || ["repo.json", "chunk/", "timeline/"].contains(&kind));
    // To put one of these back later would bring back what the site has since done without.
    let lasts = rng.chance(400) && !(is_deleted && ["base/", "timeline/"].contains(&kind));
    Some(Harm { object, is_deleted, lasts })
}

impl Damage {
    pub fn inflict(site: &str, harm: &Harm, rng: &mut Rng) -> Self {
        let path = Path::new(site).join(&harm.object);
        let before = std::fs::read(&path).expect("it was listed");
        let after = (!harm.is_deleted).then(|| {
            let (mut bytes, at) = (before.clone(), rng.below(before.len() as u64) as usize);
            if rng.chance(500) {
                bytes.truncate(at);
            } else {
                bytes[at] ^= 1 << rng.below(8);
            }
            bytes
        });
        after.as_ref().map_or_else(|| std::fs::remove_file(&path), |bytes| std::fs::write(&path, bytes)).expect("done");
        let others = objects(Path::new(site)).into_keys().collect();
        Self { object: harm.object.clone(), site: site.to_owned(), others, path, before, after }
    }

    /// Whether it is neither a chunk nor a segment.
    pub fn is_small(&self) -> bool {
        !self.object.contains("chunk/") && !self.object.contains("log/")
    }

    /// Whether it says what a timeline is.
    pub fn is_record(&self) -> bool {
        self.object.contains("timeline/") || self.object.contains("choice/")
    }

    /// Puts the object back, unless it was pruned or written again.
    pub fn repair(self) {
        if std::fs::read(&self.path).ok() == self.after {
            std::fs::write(&self.path, &self.before).expect("written");
            if self.after.is_none() && self.has_escaped_a_pruning() {
                std::fs::remove_file(&self.path).expect("it was just written");
            }
        }
    }

    /// Whether it is a segment whose part of the archive was pruned while it was away.
    fn has_escaped_a_pruning(&self) -> bool {
        let is_cut_off = |one: &Timeline| one.catalog.gap().is_some_and(|gap| self.object.ends_with(&gap.object));
        self.others.iter().any(|other| !Path::new(&self.site).join(other).exists())
            && Site::open(&self.site, None).is_ok_and(|site| site.timelines().iter().any(is_cut_off))
    }
}
