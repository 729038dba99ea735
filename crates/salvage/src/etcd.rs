//! Reads etcd's database, in which only the two meta pages have checksums.
//!
//! One pass finds every page that is well-formed ([`pages`]). The trees that the meta pages name are then followed in
//! memory ([`tree`]), and compared with the log ([`tables`], [`values`]).

mod keys;
mod pages;
mod tables;
mod tree;
mod values;

use std::fs::File;
use std::path::PathBuf;

use dolmen_bolt::raw::RawMeta;
use dolmen_bolt::{BoltReader, TRAILER_LEN, has_trailer};
use dolmen_revlog::Table;

use self::pages::Pages;
use self::tree::Tree;
use self::values::LoggedValues;
use crate::log::Log;
use crate::records::Records;
use crate::report::{Loss, Program};
use crate::stored::{AUTH_TABLES, Evidence, Later, StoredState};
use crate::{Error, Progress};

/// An open bbolt file.
pub(crate) struct Database {
    pub path: PathBuf,
    pub file: File,
    /// Whether it came from an archive whose checksum did not match.
    pub is_damaged: bool,
    /// Whether it lies beside the place of the member's own database.
    pub is_copy: bool,
}

/// How many roots without a meta page are examined, at most.
const MAX_LOOSE_ROOTS: usize = 64;

/// Reads the newest of `databases`. The last one is the member's own.
pub(crate) fn read(
    databases: &[Database],
    read_log: &dyn Fn() -> Result<Log, Error>,
    progress: Progress<'_>,
) -> Result<Evidence, Error> {
    let mut records = Records::default();
    let unopened = databases.last().filter(|own| applied_index(&own.file).is_none());
    let newest = databases.iter().max_by_key(|database| applied_index(&database.file).unwrap_or(0));
    // Only a database that can be opened shows that it is older than another one. So it stays while it has any data.
    let mut database = unopened.or(newest);
    let mut pages = database.map(|database| scan(database, &mut records, progress)).transpose()?.unwrap_or_default();
    let mut damaged_files = Vec::new();
    if let Some((own, other)) = unopened.zip(newest).filter(|(own, other)| own.path != other.path)
        && records.all.is_empty()
        && !pages.has_users
    {
        damaged_files.push(own.path.clone());
        database = Some(other);
        pages = scan(other, &mut records, progress)?;
    }
    let mut checksum = None;
    if let Some(database) = database {
        checksum = pages.matches_trailer.map(|matches| matches && !database.is_damaged);
        checksum = checksum.or(database.is_damaged.then_some(false));
    }
    let log = read_log()?;
    let (trees, may_be_interrupted) = trees(&pages, &records, &log)?;
    let logged = LoggedValues::of(&log, &records, trees[0].position.index.get())?;
    logged.compare(&mut records, &log)?;

    // After an interrupted commit, the later transaction is at hand. The log or a loose root would show any after that.
    let has_later_tree = may_be_interrupted && log.continues_from(trees[0].position.index.get());
    let later = if has_later_tree { Later::Possible } else { later(&trees[0], &pages) };
    let loose = if later == Later::No { Vec::new() } else { loose_trees(&pages, &records)? };
    let later_index = loose.iter().map(|tree| tree.position.index.get()).max().unwrap_or(0);

    let mut states: Vec<StoredState> = Vec::new();
    for tree in &trees {
        let mut state = StoredState { later, later_index, ..tree.state(&pages, &records, log.is_from_restore()) };
        if tree.txid.is_none() {
            // Any client can store a value that looks like a root page.
            state.doubtful_tables.extend(AUTH_TABLES);
            state.doubtful_tables.push(Table::Lease);
            state.losses.push(Loss::MetaPages);
        }
        state.doubtful_tables.extend(tables::contradicted(&state, &log)?);
        // A snapshot of a running etcd may have pages of later transactions, and its restore keeps them.
        if let Some(revision) = state.revision {
            let later = state.records.split_off(state.records.partition_point(|id| records[*id].main <= revision));
            let is_restored = log.is_from_restore() && log.damaged_files.is_empty() && tree.is_whole;
            match checksum {
                Some(true) => {}
                _ if is_restored && log.continues_from(state.position.index.get()) => {
                    state.records.extend(logged.without_foreign(&records, later)?);
                }
                _ => state.records.extend(later),
            }
        }
        state.unbounded = tree.unbounded(&state, &pages, &records).map(Box::new);
        states.push(state);
    }
    let is_newest_whole = may_be_interrupted || trees[0].is_whole && trees[0].txid == pages.newest_txid();
    let is_damaged = pages.metas.len() < 2 || pages.has_old_meta() || !is_newest_whole;
    let mut losses = Vec::new();
    if checksum == Some(false) && !is_damaged {
        losses.push(Loss::Checksum);
    }
    let is_damaged = is_damaged || checksum == Some(false);
    damaged_files.extend(database.filter(|_| is_damaged).map(|database| database.path.clone()));
    let used_copy = database.filter(|database| database.is_copy).map(|database| database.path.clone());
    let (has_users, matches_checksum) = (pages.has_users, checksum == Some(true));
    Ok(Evidence {
        program: Program::Etcd,
        records,
        states,
        log,
        has_users,
        matches_checksum,
        losses,
        damaged_files,
        used_copy,
    })
}

fn scan(database: &Database, records: &mut Records, progress: Progress<'_>) -> Result<Pages, Error> {
    let len = database.file.metadata().map_err(Error::reading(&database.path))?.len();
    let body_len = if has_trailer(len) { len - TRAILER_LEN } else { len };
    Pages::scan(database, body_len, records, progress)
}

/// The index of the last applied entry, if the way to it is intact.
fn applied_index(file: &File) -> Option<u64> {
    let reader = BoltReader::open(file).ok()?;
    let value = reader.bucket(b"meta").ok()??.get(b"consistent_index").ok()?;
    Some(value.and_then(|value| value[..].try_into().ok()).map_or(0, u64::from_be_bytes))
}

/// The trees that have a position in the log, newest first: those of the meta pages, or else the newest loose one. If
/// there is none, the result is a tree of which all is lost. Also returns whether the first may be from an interrupted
/// commit.
fn trees(pages: &Pages, records: &Records, log: &Log) -> Result<(Vec<Tree>, bool), Error> {
    let mut trees = Vec::new();
    // Both meta pages of a snapshot name one tree.
    let is_copy = |meta: &RawMeta| pages.metas.iter().any(|other| other.root == meta.root && other.txid > meta.txid);
    let mut is_damaged = pages.metas.len() < 2;
    for meta in pages.metas.iter().filter(|meta| !is_copy(meta)) {
        let tree = Tree::read(pages, records, meta.root, Some(meta.txid))?;
        is_damaged |= !tree.as_ref().is_some_and(|tree| tree.is_whole);
        trees.extend(tree);
    }
    // A restore's last commit lowers the index. Until the member starts, the other tree has that of the old cluster.
    let is_restored = |tree: &Tree| tree.txid == pages.newest_txid() && tree.position.index.get() == log.end();
    if log.is_only_restore() && trees.iter().any(is_restored) {
        trees.retain(|tree| tree.position.index.get() <= log.end());
    }
    if trees.is_empty() {
        trees = loose_trees(pages, records)?;
    }
    if is_damaged {
        trees.iter_mut().for_each(|tree| tree.doubt_beginning(pages, records));
    }
    trees.sort_by_key(|tree| std::cmp::Reverse((tree.position.index, tree.txid, tree.is_whole)));
    // A later transaction with an earlier index has an old root page, whose children have since been reused.
    // Or nothing is damaged: a commit writes its pages before its meta page, and may reuse the root page that the older
    // meta page names. A kill in between leaves the last committed tree whole.
    let may_be_interrupted = matches!(&trees[..], [first, second] if first.txid < second.txid && second.is_whole);
    trees.truncate(if trees.iter().all(|tree| tree.txid.is_some()) { 2 } else { 1 });
    if trees.is_empty() {
        trees.push(Tree::lost());
    }
    Ok((trees, may_be_interrupted))
}

/// The trees of the most promising root pages, whether or not a meta page names them.
fn loose_trees(pages: &Pages, records: &Records) -> Result<Vec<Tree>, Error> {
    let roots = pages.roots().take(MAX_LOOSE_ROOTS);
    roots.filter_map(|root| Tree::read(pages, records, root, None).transpose()).collect()
}

/// Whether a transaction after that of `tree` was committed.
fn later(tree: &Tree, pages: &Pages) -> Later {
    if tree.txid != pages.newest_txid() {
        // Also if the tree may be from an interrupted commit: only the log can show that nothing later is lost.
        Later::Certain
    } else if pages.metas.is_empty() || pages.has_old_meta() || pages.metas.len() == 1 && pages.has_others_than(tree) {
        Later::Possible
    } else {
        Later::No
    }
}
