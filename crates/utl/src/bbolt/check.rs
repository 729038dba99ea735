//! `check`: lists everything wrong with a file, one line per fault, with bbolt's texts.
//!
//! Where bbolt would crash, on a missing page or an element outside its page, this reports the fault and continues with
//! the rest. `snapshot status` checks more; this command reports the same as Go's tool for files that are merely
//! inconsistent.

use std::fmt::Display;

use dolmen_bolt::raw::RawPage;
use dolmen_cli::{Call, Failure, words};

use super::file::{Db, outside};
use super::text::text_or_hex;
use super::{Output, usage_error};

/// Maximum depth of a tree and of nested buckets; no real file reaches it.
const MAX_DEPTH: usize = 64;

/// A set of page numbers, with one bit per page.
pub(super) struct Pages {
    words: Vec<u64>,
    end: u64,
}

impl Pages {
    /// Creates a set for numbers below `end`; others are never in it.
    fn new(end: u64, len: u64, page_size: u64) -> Self {
        // A damaged high water mark may be any number: allocate no more bits than the file has pages.
        let end = end.min(len / page_size + 1);
        Self { words: vec![0; (end / 64 + 1) as usize], end }
    }

    pub(super) fn contains(&self, id: u64) -> bool {
        id < self.end && self.words[(id / 64) as usize] >> (id % 64) & 1 == 1
    }

    /// Adds a page; true when it was new.
    fn insert(&mut self, id: u64) -> bool {
        if id >= self.end || self.contains(id) {
            return id >= self.end;
        }
        self.words[(id / 64) as usize] |= 1 << (id % 64);
        true
    }
}

struct Checker<'d> {
    db: &'d Db,
    reachable: Pages,
    freed: Pages,
    /// Called for each fault.
    report_fault: &'d mut dyn FnMut(String),
}

fn pages(db: &Db) -> Pages {
    Pages::new(db.high_water(), db.len, db.page_size())
}

/// The free pages: those listed in the file or, without a free list, all that no tree reaches.
pub(super) fn free_pages(db: &Db) -> Result<Pages, String> {
    free_pages_checked(db, &mut |_| {})
}

fn free_pages_checked(db: &Db, report_fault: &mut dyn FnMut(String)) -> Result<Pages, String> {
    let mut free = pages(db);
    let Some(list) = db.freelist() else {
        let mut ignore = |_| {};
        let mut checker = Checker { db, reachable: pages(db), freed: pages(db), report_fault: &mut ignore };
        checker.all();
        for id in 0..db.high_water().min(free.end) {
            if !checker.reachable.contains(id) {
                free.insert(id);
            }
        }
        return Ok(free);
    };
    let page = db.page(list)?;
    if !page.is_freelist() {
        return Err(format!("invalid freelist page: {list}, page type is {}", page.kind()));
    }
    for id in page.free_ids().1 {
        if !free.insert(id) {
            report_fault(format!("page {id}: already freed"));
        }
    }
    Ok(free)
}

pub(super) fn run(call: &Call) -> Result<(), Failure> {
    let db = Db::open(&call.args()[0], call).map_err(usage_error)?;
    let mut output = Output::default();
    let mut count = 0_u64;
    let mut report_fault = |fault: String| {
        output.line(&words::bytes(&fault));
        count += 1;
    };
    match free_pages_checked(&db, &mut report_fault) {
        Err(why) => report_fault(why),
        Ok(freed) => {
            let mut checker = Checker { db: &db, reachable: pages(&db), freed, report_fault: &mut report_fault };
            match call.uint("from-page") {
                0 => {
                    checker.all();
                    checker.unreachable();
                }
                id if id < 2 || id >= db.high_water() => {
                    let end = db.high_water();
                    (checker.report_fault)(format!("page ID ({id}) out of range [2, {end})"));
                }
                id => {
                    checker.mark_reserved_pages();
                    checker.tree(id);
                    checker.buckets_below(id, 0);
                }
            }
        }
    }
    if count == 0 {
        output.line(b"OK");
        output.flush();
        return Ok(());
    }
    output.line(format!("{count} errors found").as_bytes());
    output.flush();
    Err(usage_error("invalid value"))
}

/// Formats a list of numbers like Go's `%v`.
fn list(numbers: &[u64]) -> impl Display {
    format!("[{}]", numbers.iter().map(u64::to_string).collect::<Vec<_>>().join(" "))
}

fn shown(key: &[u8]) -> String {
    words::from_bytes(text_or_hex(key))
}

impl Checker<'_> {
    /// Marks the pages that are in use but belong to no tree: metas and free list.
    fn mark_reserved_pages(&mut self) {
        self.reachable.insert(0);
        self.reachable.insert(1);
        if let Some(list) = self.db.freelist()
            && let Ok(head) = self.db.head(list)
        {
            for id in 0..=u64::from(head.overflow).min(self.db.high_water()) {
                self.reachable.insert(list.saturating_add(id));
            }
        }
    }

    fn all(&mut self) {
        self.mark_reserved_pages();
        self.bucket(self.db.root_page(), 0);
    }

    fn unreachable(&mut self) {
        for id in 0..self.db.high_water().min(self.reachable.end) {
            if !self.reachable.contains(id) && !self.freed.contains(id) {
                (self.report_fault)(format!("page {id}: unreachable unfreed"));
            }
        }
    }

    /// Checks a bucket and those nested in it; inline ones have no pages.
    fn bucket(&mut self, root: u64, depth: usize) {
        if depth > MAX_DEPTH {
            (self.report_fault)(format!("page {root}: buckets too deep"));
            return;
        }
        if self.tree(root) {
            self.buckets_below(root, depth);
        }
    }

    /// Checks one tree: its pages, then the order of its keys. Returns whether it can be walked again without running
    /// into a cycle.
    fn tree(&mut self, root: u64) -> bool {
        let sound = self.reach(&mut vec![root]);
        if sound {
            self.order(root, None, None, &mut Vec::new());
        }
        sound
    }

    fn reach(&mut self, stack: &mut Vec<u64>) -> bool {
        let Some(&id) = stack.last() else { return true };
        let page = match self.db.page(id) {
            Ok(page) => page,
            Err(why) => {
                (self.report_fault)(format!("{why} (stack: {})", list(stack)));
                return false;
            }
        };
        let mut sound = stack.len() <= MAX_DEPTH;
        for id in page.id..=page.id + u64::from(page.overflow) {
            if !self.reachable.insert(id) {
                (self.report_fault)(format!("page {id}: multiple references (stack: {})", list(stack)));
                sound = false;
            }
        }
        if self.freed.contains(page.id) {
            (self.report_fault)(format!("page {}: reachable freed", page.id));
        } else if !page.is_branch() && !page.is_leaf() {
            (self.report_fault)(format!("page {}: invalid type: {} (stack: {})", page.id, page.kind(), list(stack)));
            sound = false;
        }
        if page.is_branch() && sound {
            for index in 0..usize::from(page.count) {
                let Some(branch) = page.branch(index) else {
                    (self.report_fault)(outside(page.id, index));
                    return false;
                };
                stack.push(branch.child);
                sound &= self.reach(stack);
                stack.pop();
            }
        }
        sound
    }

    /// Checks the keys below a page and returns the largest one.
    fn order(
        &mut self,
        id: u64,
        least: Option<Vec<u8>>,
        below: Option<&[u8]>,
        stack: &mut Vec<u64>,
    ) -> Option<Vec<u8>> {
        let page = self.db.page(id).ok()?;
        stack.push(id);
        let mut running = least;
        let mut largest = None;
        for index in 0..usize::from(page.count) {
            let Some(key) = page.key(index) else {
                (self.report_fault)(outside(page.id, index));
                break;
            };
            if page.is_branch() {
                let Some(child) = page.branch(index).map(|branch| branch.child) else { break };
                self.key((child, "branch", index), key, running.as_deref(), below, stack);
                let next = page.key(index + 1).filter(|_| index + 1 < usize::from(page.count)).or(below);
                largest = self.order(child, Some(key.to_vec()), next, stack);
                running.clone_from(&largest);
            } else {
                self.key((id, "leaf", index), key, running.as_deref(), below, stack);
                running = Some(key.to_vec());
                largest.clone_from(&running);
            }
        }
        stack.pop();
        largest
    }

    fn key(
        &mut self,
        (id, kind, index): (u64, &str, usize),
        key: &[u8],
        previous: Option<&[u8]>,
        below: Option<&[u8]>,
        stack: &[u64],
    ) {
        let before = previous.map(shown).unwrap_or_default();
        let what = format!("key[{index}]=(hex){} on {kind} page({id}) needs to be", shown(key));
        match previous {
            Some(previous) if index == 0 && previous > key => {
                (self.report_fault)(format!(
                    "the first {what} >= the key in the ancestor ({before}). Stack: {}",
                    list(stack)
                ));
            }
            _ if index == 0 => {}
            _ => {
                let sign = match previous.unwrap_or_default().cmp(key) {
                    std::cmp::Ordering::Greater => "<",
                    std::cmp::Ordering::Equal => "=",
                    std::cmp::Ordering::Less => "",
                };
                if !sign.is_empty() {
                    let stack = list(stack);
                    (self.report_fault)(format!(
                        "{what} > (found {sign}) than previous element (hex){before}. Stack: {stack}"
                    ));
                }
            }
        }
        if below.is_some_and(|below| key >= below) {
            let stack = list(stack);
            (self.report_fault)(format!(
                "{what} < than key of the next element in ancestor (hex){before}. Pages stack: {stack}"
            ));
        }
    }

    /// Checks the buckets in the leaves below a page whose tree is sound.
    fn buckets_below(&mut self, id: u64, depth: usize) {
        let Ok(page) = self.db.page(id) else { return };
        for index in 0..usize::from(page.count) {
            if page.is_branch() {
                if let Some(branch) = page.branch(index) {
                    self.buckets_below(branch.child, depth);
                }
            } else if let Some(root) = bucket_root(&page, index) {
                match root {
                    Ok(0) => {}
                    Ok(root) => self.bucket(root, depth + 1),
                    Err(why) => (self.report_fault)(why),
                }
            }
        }
    }
}

/// The root page of the bucket at `index`; `None` when the element is not a bucket.
fn bucket_root(page: &RawPage, index: usize) -> Option<Result<u64, String>> {
    let leaf = page.leaf(index).filter(dolmen_bolt::raw::RawLeaf::is_bucket)?;
    Some(leaf.bucket().map(|(root, _)| root).ok_or_else(|| format!("page {}: broken bucket header", page.id)))
}
