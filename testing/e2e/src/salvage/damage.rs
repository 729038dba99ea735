//! A copy of a data directory with drawn damage.

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use dolmen_bolt::PAGE_SIZE;
use dolmen_env::Rng;
use dolmen_wal::Piece;

use super::origin::Origin;
use super::pages::{self, Used};
use super::remove;
use crate::run::{self, Result};

pub struct Copy<'a> {
    origin: &'a Origin,
    pub dir: PathBuf,
    /// What to salvage: the directory, or its database alone.
    pub source: PathBuf,
    pub damages: Vec<String>,
    /// Whether only parts are damaged that have nothing of value.
    pub is_harmless: bool,
    /// Whether the last writes may be gone without a trace.
    pub may_lack_end: bool,
    has_whole_log: bool,
}

pub fn io<T>(result: std::io::Result<T>) -> Result<T> {
    result.map_err(|error| error.to_string())
}

/// The files below a folder, sorted.
pub fn files_in(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in io(fs::read_dir(dir))? {
        let path = io(entry)?.path();
        files.extend(if path.is_dir() { files_in(&path)? } else { vec![path] });
    }
    files.sort();
    Ok(files)
}

/// The length up to the last page that is not all zeros.
pub fn used_len(bytes: &[u8]) -> usize {
    let zeros = [0; PAGE_SIZE];
    let pages = bytes.chunks(PAGE_SIZE).rposition(|page| *page != zeros[..page.len()]).map_or(0, |last| last + 1);
    bytes.len().min(pages * PAGE_SIZE)
}

/// Zeros or noise.
fn filling(rng: &mut Rng, len: usize, may_be_noise: bool) -> Vec<u8> {
    let is_noise = may_be_noise && rng.chance(500);
    (0..len).map(|_| if is_noise { rng.next_u64() as u8 } else { 0 }).collect()
}

impl<'a> Copy<'a> {
    /// Links the files. One that gets damage is copied then.
    pub fn of(origin: &'a Origin, dir: &Path) -> Result<Self> {
        for file in files_in(&origin.data)? {
            let link = dir.join(file.strip_prefix(&origin.data).map_err(|error| error.to_string())?);
            run::make_dir(link.parent().unwrap_or(dir))?;
            io(fs::hard_link(&file, &link))?;
        }
        Ok(Self {
            origin,
            dir: dir.to_owned(),
            source: dir.to_owned(),
            damages: Vec::new(),
            is_harmless: true,
            may_lack_end: !origin.is_sole_member,
            has_whole_log: origin.has_whole_log,
        })
    }

    pub fn database(&self) -> PathBuf {
        if self.source == self.dir { self.dir.join("member/snap/db") } else { self.source.clone() }
    }

    fn files(&self, suffix: &str) -> Result<Vec<PathBuf>> {
        Ok(files_in(&self.dir)?.into_iter().filter(|file| file.to_string_lossy().ends_with(suffix)).collect())
    }

    /// Makes a file this copy's own, and returns it with its content.
    fn open(&self, path: &Path) -> Result<(File, Bytes)> {
        let bytes = Bytes::from(io(fs::read(path))?);
        io(fs::remove_file(path))?;
        io(fs::write(path, &bytes[..used_len(&bytes)]))?;
        let file = io(OpenOptions::new().write(true).open(path))?;
        io(file.set_len(bytes.len() as u64))?;
        Ok((file, bytes))
    }

    /// `unapplied`: the number of entries at the end of the log that the data lacks.
    pub fn damage(&mut self, rng: &mut Rng, unapplied: u64) -> Result {
        if rng.chance(200) {
            self.damage_applied_log(rng, unapplied)?;
            return if self.origin.is_etcd && rng.chance(600) { self.damage_unused(rng) } else { Ok(()) };
        }
        self.is_harmless = false;
        let damages_log = rng.chance(500);
        if damages_log {
            self.damage_log(rng, unapplied)?;
        }
        if damages_log && rng.chance(200) {
            Ok(())
        } else if self.origin.is_etcd {
            self.damage_database(rng)
        } else {
            self.damage_store(rng)
        }
    }

    fn damage_applied_log(&mut self, rng: &mut Rng, unapplied: u64) -> Result {
        // For each entry its index, its segment, and the offset after it.
        let mut ends = Vec::new();
        let segments = self.files(".wal")?;
        for (at, path) in segments.iter().enumerate() {
            let seq = dolmen_wal::segment_number(&path.file_name().unwrap_or_default().to_string_lossy());
            dolmen_wal::scan_segment(&io(fs::read(path))?, seq.unwrap_or(0), &mut |piece| {
                if let Piece::Entry { position, data, offset } = piece {
                    ends.push((position.index.get(), at, offset as usize + data.len()));
                }
            });
        }
        let applied = ends.last().map_or(0, |(last, ..)| last.saturating_sub(unapplied));
        let mut earlier = ends.into_iter().rev().filter(|(index, ..)| *index <= applied);
        let Some((_, segment, end)) = earlier.next() else { return Ok(()) };
        let last_begins = earlier.next().filter(|(_, at, _)| *at == segment).map_or(0, |(.., end)| end);
        let (file, _) = self.open(&segments[segment])?;
        for _ in 0..rng.range(1, 4) {
            let start = rng.below(end as u64) as usize / 512 * 512;
            let len = (*rng.pick(&[1, 512, PAGE_SIZE, 16 * PAGE_SIZE])).min(end - start);
            io(file.write_all_at(&filling(rng, len, true), start as u64))?;
            self.damages.push(format!("{len} applied bytes of the log at {start}"));
            // Without its last entry, the log ends before the database, as one does that has lost later writes.
            self.is_harmless &= unapplied > 0 || start + len <= last_begins;
        }
        self.has_whole_log = false;
        Ok(())
    }

    /// Removes the `.snap` files, and overwrites the free list and the pages that no tree uses.
    fn damage_unused(&mut self, rng: &mut Rng) -> Result {
        self.files(".snap")?.iter().try_for_each(|file| remove(file))?;
        let (file, bytes) = self.open(&self.database())?;
        let used = Used::of(&bytes);
        for number in (2..used.high_water).filter(|number| !used.all.contains(number)) {
            io(file.write_all_at(&filling(rng, PAGE_SIZE, true), (number * PAGE_SIZE) as u64))?;
        }
        self.damages.push("the .snap files, the free list and the free pages".to_owned());
        Ok(())
    }

    fn damage_log(&mut self, rng: &mut Rng, unapplied: u64) -> Result {
        let kind = rng.below(5);
        if kind == 0 {
            return self.damage_applied_log(rng, unapplied);
        }
        self.has_whole_log = false;
        self.may_lack_end = true;
        let last = self.files(".wal")?.pop().ok_or("the member has no log")?;
        let damage = match kind {
            1 => {
                remove(&self.dir.join("member/wal"))?;
                "no log".to_owned()
            }
            2 if self.origin.is_etcd => {
                io(fs::rename(self.database(), self.dir.join("lone.db")))?;
                self.source = self.dir.join("lone.db");
                "a lone database".to_owned()
            }
            _ => {
                let (file, bytes) = self.open(&last)?;
                let used = used_len(&bytes) as u64;
                let start = used.saturating_sub(rng.below(used.min(60_000)) + 1) / 512 * 512;
                if kind == 3 {
                    io(file.set_len(start))?;
                    format!("the log cut at {start} of {used}")
                } else {
                    let len = *rng.pick(&[512, PAGE_SIZE]);
                    io(file.write_all_at(&filling(rng, len, true), start))?;
                    format!("{len} bytes of the log at {start} of {used}")
                }
            }
        };
        self.damages.push(damage);
        Ok(())
    }

    fn damage_database(&mut self, rng: &mut Rng) -> Result {
        let (file, bytes) = self.open(&self.database())?;
        let used = Used::of(&bytes);
        let mut some = |pages: &[usize], most: u64| -> Vec<usize> {
            (0..rng.range(1, most + 1)).filter(|_| !pages.is_empty()).map(|_| *rng.pick(pages)).collect()
        };
        let all: Vec<usize> = (0..used.high_water).collect();
        let choices = [
            ("one meta page", some(&[0, 1], 1)),
            ("both meta pages", vec![0, 1]),
            ("the root page", vec![used.root]),
            ("the first pages", all.iter().copied().take(12).collect()),
            ("all branch pages", used.branches.clone()),
            ("a leaf page", some(&used.leaves, 1)),
            ("leaf pages", some(&used.leaves, 20)),
            ("any pages", some(&all, 12)),
        ];
        let choice = rng.below(choices.len() as u64 + 4) as usize;
        if let Some((name, numbers)) = choices.get(choice) {
            for number in numbers {
                let may_be_noise = self.can_notice_noise(&bytes, *number);
                io(file.write_all_at(&filling(rng, PAGE_SIZE, may_be_noise), (number * PAGE_SIZE) as u64))?;
            }
            self.damages.push(format!("{name} {numbers:?}"));
        } else if choice == choices.len() {
            let len = (used.high_water * PAGE_SIZE) as u64 * rng.range(0, 100) / 100;
            io(file.set_len(len))?;
            self.damages.push(format!("the database cut at {len}"));
        } else {
            self.put_old_pages(rng, &file, &bytes, &used)?;
        }
        Ok(())
    }

    /// An overflow page has no header, so nothing but the log tells noise there from a value.
    fn can_notice_noise(&self, file: &Bytes, number: usize) -> bool {
        self.has_whole_log || pages::page(file, number).is_some()
    }

    /// As if the disk had dropped some writes.
    fn put_old_pages(&mut self, rng: &mut Rng, file: &File, bytes: &Bytes, used: &Used) -> Result {
        let old = rng.pick(&self.origin.old_databases);
        let content = |file: &'_ [u8], number: usize| file.chunks(PAGE_SIZE).nth(number).map(<[u8]>::to_vec);
        let mut changed: Vec<usize> = (0..2).chain(used.all.iter().copied()).collect();
        changed
            .retain(|number| content(old, *number) != content(bytes, *number) && self.can_notice_noise(bytes, *number));
        let mut numbers = Vec::new();
        for _ in (0..*rng.pick(&[1, 1, 3, 10])).filter(|_| !changed.is_empty()) {
            let number = *rng.pick(&changed);
            let page = content(old, number).unwrap_or(vec![0; PAGE_SIZE]);
            io(file.write_all_at(&page, (number * PAGE_SIZE) as u64))?;
            numbers.push(number);
        }
        self.damages.push(format!("old pages {numbers:?}"));
        Ok(())
    }

    fn damage_store(&mut self, rng: &mut Rng) -> Result {
        let segment = rng.pick(&self.files(".seg")?).clone();
        let name = segment.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let damage = match rng.below(8) {
            0 => {
                remove(&self.dir.join("member/store/MANIFEST"))?;
                "no MANIFEST".to_owned()
            }
            1 => {
                remove(&segment)?;
                format!("no {name}")
            }
            kind => {
                let (file, bytes) = self.open(&segment)?;
                let used = used_len(&bytes) as u64;
                let start = match kind {
                    2 => 0,
                    3 => used.saturating_sub(300),
                    _ => rng.below(used.max(1)),
                };
                if kind == 4 {
                    io(file.set_len(start))?;
                    format!("{name} cut at {start}")
                } else {
                    let len = (*rng.pick(&[8, 512, PAGE_SIZE])).min(bytes.len() - start as usize);
                    io(file.write_all_at(&filling(rng, len, true), start))?;
                    format!("{len} bytes of {name} at {start}")
                }
            }
        };
        self.damages.push(damage);
        Ok(())
    }
}
