//! The objects of a backup repository: one is damaged, then the repository is audited and exported.

use std::io::Cursor;
use std::path::{Path, PathBuf};
use std::process::Command;

use dolmen_backup::{Error, Repository};
use dolmen_env::Rng;

use crate::mutate::mutate;
use crate::{Reached, Target};

/// Its folder `plain` is a repository with bases, chunks and archive segments.
const SAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../crates/server/tests/outside/released/samples.tar.gz");

pub struct Backup {
    folder: tempfile::TempDir,
    objects: Vec<PathBuf>,
}

impl Backup {
    pub fn new() -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let unpacked = Command::new("tar").args(["-xzf", SAMPLES, "plain"]).current_dir(&folder).status();
        assert!(unpacked.expect("tar is installed").success(), "tar cannot unpack {SAMPLES}");
        let mut objects = files(folder.path());
        objects.sort();
        let backup = Self { folder, objects };
        assert!(backup.read().is_ok(), "the undamaged repository cannot be read");
        backup
    }

    fn read(&self) -> Result<(), Error> {
        let repository = Repository::open(&self.folder.path().join("plain").to_string_lossy())?;
        let audited = repository.audit(&|_| ());
        let point = repository.catalog()?.0.latest()?;
        repository.export_point(&point, Cursor::new(Vec::new()), &|_| ())?;
        audited.map(drop)
    }
}

fn files(path: &Path) -> Vec<PathBuf> {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().flat_map(|entry| files(&entry.path())).collect(),
        Err(_) => vec![path.to_owned()],
    }
}

impl Target for Backup {
    fn case(&mut self, rng: &mut Rng) -> Reached {
        let path = rng.pick(&self.objects);
        let whole = std::fs::read(path).expect("an object of the sample");
        let mut damaged = whole.clone();
        mutate(rng, &mut damaged);
        std::fs::write(path, damaged).expect("the object is writable");
        let outcome = self.read();
        std::fs::write(path, whole).expect("the object is writable");
        if outcome.is_ok() { Reached::Accepted } else { Reached::Refused }
    }
}
