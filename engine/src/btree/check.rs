//! Consistency check of a database file: every page is either free or reachable exactly once, and matches its parent.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::error::Error;
use crate::file::File;
use crate::limits::PAGE_BYTES;
use crate::mmap::Arena;
use crate::schema::{self, Bucket};

use super::Weight;
use super::checkpoint::meta::{self, FileState, Meta};
use super::edit::entry;
use super::page::{Page, RUN_HEADER_BYTES, Value};
use super::search::read::BucketView;
use super::shared::Shared;
use super::space::freelist::{Space, read_map};
use super::verified::Trust;

/// The result of checking a whole database.
#[derive(Debug)]
pub struct Report {
    /// Number of completed checkpoints.
    pub generation: u64,
    /// Pages in the newest state, including free pages.
    pub pages: u64,
    /// Number of free pages.
    pub free_pages: u64,
    /// Fragmentation of the free pages.
    pub holes: Holes,
    /// Statistics by bucket name.
    pub buckets: BTreeMap<&'static str, BucketReport>,
    /// The corruption found; empty if the database is intact.
    pub findings: Vec<Finding>,
    /// Why the older meta page is unreadable. An interrupted checkpoint can cause this, and it is harmless.
    pub other_meta: Option<String>,
}

/// Statistics of holes: runs of consecutive free pages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Holes {
    /// Number of holes.
    pub count: u64,
    /// Pages in the longest hole.
    pub longest: u64,
    /// Pages in the hole at the end of the file, which could be truncated.
    pub at_end: u64,
}

/// One bucket in a [`Report`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BucketReport {
    /// Number of keys.
    pub entries: u64,
    /// Live entries: keys that are not deleted in the bucket `keys`, extents that were never repacked in `revisions`.
    pub live: u64,
    /// Number of pages, including those of large values.
    pub pages: u64,
    /// Bytes in use in these pages, including page headers.
    pub bytes: u64,
    /// Number of large values, which have pages of their own.
    pub runs: u64,
}

/// One corruption found by the check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// Page number: byte offset divided by 4096.
    pub page: u64,
    /// What was expected and what was found.
    pub reason: String,
}

/// Validates one entry: bucket, key and value.
pub(crate) type CheckEntry<'f> = &'f dyn Fn(Bucket, &[u8], &[u8]) -> Result<(), String>;

/// Walks the newest state of a database, read-only, and calls `entry` for every entry. Corrupt pages become findings in
/// the report. An error means that the file cannot be inspected at all.
pub(crate) fn check_with(file: &dyn File, entry: CheckEntry<'_>) -> Result<Report, Error> {
    let name = file.describe();
    check_named(file, &name, entry).map_err(|e| e.with_file_name(&name))
}

fn check_named(file: &dyn File, name: &str, entry: CheckEntry<'_>) -> Result<Report, Error> {
    let len = file.len().map_err(|e| Error::io("length", 0, e))?;
    let map = file.map(meta::mapped_bytes(len)).map_err(|e| Error::io("map", 0, e))?;
    let metas = meta::read_from_device(file, &map, len)?;
    let (meta, other) = match meta::select(len, |slot| metas[slot as usize])? {
        FileState::New => (Meta::empty(), None),
        FileState::Existing(meta, other) => (*meta, other.map(|e| e.to_string())),
    };
    // The check reads only the file, but `Shared` needs an arena.
    let (arena, _) = Arena::reserve(PAGE_BYTES).map_err(|e| Error::io("reserve memory", 0, e))?;
    let shared = Arc::new(Shared::new(map, arena, meta.pages, name.into()));
    let mut walk =
        Walk { shared: &shared, marked: Space::new(meta.pages), findings: Vec::new(), check_entry: entry };
    walk.mark(0, 2);
    let mut buckets = BTreeMap::new();
    for (number, root) in meta.roots.iter().enumerate() {
        let bucket = Bucket(u8::try_from(number).expect("bucket numbers fit a byte"));
        let known = schema::ALL.iter().any(|(known, _)| *known == bucket);
        if root.page.is_none() && !known {
            continue;
        }
        let view = BucketView {
            shared: &shared,
            bucket,
            root: *root,
            trust: Trust::Unexpired,
            context: shared.context(),
        };
        let report = walk.bucket(&view);
        if report.live != root.count && walk.findings.is_empty() {
            let reason = format!(
                "{} live keys in {}, but the meta page stores {}",
                report.live,
                bucket.name(),
                root.count
            );
            walk.add_finding(u64::from(meta.slot()), reason);
        }
        buckets.insert(bucket.name(), report);
    }
    let mut free_pages = 0;
    let mut holes = Holes::default();
    if meta.generation > 0 {
        match read_map(&shared, meta.free_map, meta.pages) {
            Ok((space, stored_in)) => {
                free_pages = space.free_pages();
                for page in stored_in {
                    walk.mark(page, 1);
                }
                for (first, pages) in space.runs(0) {
                    walk.mark(first, pages);
                    holes.count += 1;
                    holes.longest = holes.longest.max(pages.into());
                    let ends = u64::from(first) + u64::from(pages) == meta.pages;
                    holes.at_end = if ends { pages.into() } else { 0 };
                }
                walk.report_leaked_pages();
            }
            Err(e) => walk.error(e),
        }
    }
    let generation = meta.generation;
    let pages = meta.pages;
    let findings = walk.findings;
    Ok(Report { generation, pages, free_pages, holes, buckets, findings, other_meta: other })
}

/// [`check_with`] without validation of entries.
#[cfg(test)]
pub(crate) fn check(file: &dyn File) -> Result<Report, Error> {
    check_with(file, &|_, _, _| Ok(()))
}

struct Walk<'a> {
    shared: &'a Shared,
    /// Pages already accounted for. A marked page is "free" in this bitmap.
    marked: Space,
    findings: Vec<Finding>,
    check_entry: CheckEntry<'a>,
}

const MAX_FINDINGS: usize = 1000;

impl<'a> Walk<'a> {
    fn add_finding(&mut self, page: u64, reason: impl Into<String>) {
        if self.findings.len() < MAX_FINDINGS {
            self.findings.push(Finding { page, reason: reason.into() });
        }
    }

    fn error(&mut self, error: Error) {
        match error {
            Error::Damaged { page, reason, .. } => self.add_finding(page, reason),
            other => self.add_finding(0, other.to_string()),
        }
    }

    /// Marks pages as accounted for. Returns false if one of them was already marked.
    fn mark(&mut self, first: u32, pages: u32) -> bool {
        for page in first..first + pages {
            if u64::from(page) >= self.marked.pages() || self.marked.is_free(page) {
                self.add_finding(page.into(), "used twice, or used and free");
                return false;
            }
            self.marked.free(page, 1);
        }
        true
    }

    fn report_leaked_pages(&mut self) {
        let lost = (0..self.marked.pages()).filter(|page| !self.marked.is_free(*page as u32));
        for page in lost.take(MAX_FINDINGS).collect::<Vec<_>>() {
            self.add_finding(page, "neither reachable nor free");
        }
    }

    fn bucket(&mut self, view: &BucketView<'a>) -> BucketReport {
        let mut report = BucketReport::default();
        match view.root_page() {
            Ok(Some(root_page)) => self.tree(view, view.root.page.0, root_page, None, None, &mut report),
            Ok(None) => {}
            Err(e) => self.error(e),
        }
        report
    }

    /// Checks a subtree whose keys must lie in `low..high`. The recursion is bounded, because each step lowers the
    /// level.
    fn tree(
        &mut self,
        view: &BucketView<'a>,
        number: u32,
        page: Page<'a>,
        low: Option<&[u8]>,
        high: Option<&[u8]>,
        report: &mut BucketReport,
    ) {
        if !self.mark(number, 1) {
            return;
        }
        report.pages += 1;
        report.bytes += page.used() as u64;
        let keys: Vec<Vec<u8>> = (0..page.len()).map(|index| entry(page, index).key()).collect();
        let first = usize::from(!page.is_leaf());
        let below = low.zip(keys.get(first)).is_some_and(|(low, key)| key.as_slice() < low);
        let above = high.zip(keys[first..].last()).is_some_and(|(high, key)| key.as_slice() >= high);
        if below || above {
            self.add_finding(number.into(), "keys outside the range that the parent gives");
        }
        if page.is_leaf() {
            return self.leaf(number, page, view.bucket, &keys, report);
        }
        for index in 0..page.len() {
            let before = report.live;
            let child = page.child(index);
            let low = if index == 0 { low } else { Some(keys[index].as_slice()) };
            let high = keys.get(index + 1).map(Vec::as_slice).or(high);
            let found = self.findings.len();
            match view.child(page, index) {
                Ok(below) => self.tree(view, child.page.0, below, low, high, report),
                Err(e) => self.error(e),
            }
            if report.live - before != child.count && self.findings.len() == found {
                let live = report.live - before;
                let expected = child.count;
                self.add_finding(
                    number.into(),
                    format!("child {index} has {live} live keys, but its parent stores {expected}"),
                );
            }
        }
    }

    fn leaf(
        &mut self,
        number: u32,
        page: Page<'a>,
        bucket: Bucket,
        keys: &[Vec<u8>],
        report: &mut BucketReport,
    ) {
        for (index, key) in keys.iter().enumerate() {
            report.entries += 1;
            report.live += u64::from(page.weight(index) == Weight::Live);
            let value = page.value(index);
            let bytes = match self.shared.value(value, Trust::Unexpired, self.shared.context()) {
                Ok(bytes) => bytes,
                Err(e) => {
                    self.error(e);
                    continue;
                }
            };
            let mut value_page = number;
            if let Value::Run(run) = value {
                value_page = run.page.0;
                report.pages += u64::from(run.pages());
                report.runs += 1;
                report.bytes += u64::from(run.len) + RUN_HEADER_BYTES as u64;
                if !self.mark(run.page.0, run.pages()) {
                    self.add_finding(number.into(), "refers to a value whose pages are used twice");
                }
            }
            if let Err(reason) = (self.check_entry)(bucket, key, bytes) {
                self.add_finding(value_page.into(), reason);
            }
        }
    }
}
