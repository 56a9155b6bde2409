//! Consistency check of a database file: every page is either free or reachable exactly once, and matches its parent.

use std::collections::BTreeMap;

use crate::error::Error;
use crate::file::File;
use crate::limits::PAGE_BYTES;
use crate::mmap::{Arena, FilePage, PageNumber, PageRange};
use crate::schema::{self, Bucket};

use super::checkpoint::meta::{self, FileState, META_PAGES, Meta};
use super::page::span::SPAN_HEADER_BYTES;
use super::page::{Page, PageRef, Root};
use super::pager::Pager;
use super::search::read::BucketView;
use super::space::free_map::{self, FreeMap};
use super::space::freelist::Freelist;
use super::verified::Trust;

/// A report lists at most this many findings.
const MAX_FINDINGS: usize = 1000;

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

/// Statistics of holes: spans of consecutive free pages.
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
    /// The keys that only a sorted base has are not among them.
    pub live: u64,
    /// Number of pages, including those of large values.
    pub pages: u64,
    /// Bytes in use in these pages, including page headers.
    pub bytes: u64,
    /// Number of large values, which have pages of their own.
    pub spans: u64,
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
    let (meta, other_meta) = match meta::read_state(file, &map, len)? {
        FileState::New => (Meta::empty(), None),
        FileState::Existing { newest, other_error } => (*newest, other_error.map(|e| e.to_string())),
    };
    // The check reads only the file, but a pager needs an arena.
    let (arena, _) = Arena::reserve(PAGE_BYTES).map_err(|e| Error::io("reserve memory", 0, e))?;
    let pager = Pager::new(map, arena, meta.pages, name.into());
    let mut walk =
        Walk { pager: &pager, marked: Freelist::new(meta.pages), findings: Vec::new(), check_entry: entry };

    for page in META_PAGES {
        walk.mark(PageRange::single(page));
    }
    let buckets = walk.buckets(&meta);
    // The free map comes last, because a page that is still unmarked after it has leaked.
    let (free_pages, holes) = walk.free_map(&meta);

    Ok(Report {
        generation: meta.generation,
        pages: meta.pages,
        free_pages,
        holes,
        buckets,
        findings: walk.findings,
        other_meta,
    })
}

/// [`check_with`] without validation of entries.
#[cfg(test)]
pub(crate) fn check(file: &dyn File) -> Result<Report, Error> {
    check_with(file, &|_, _, _| Ok(()))
}

struct Walk<'a> {
    pager: &'a Pager,
    /// The pages that are already accounted for, as the free ones of this list.
    marked: Freelist,
    findings: Vec<Finding>,
    check_entry: CheckEntry<'a>,
}

/// The keys that a subtree may have: from `low` on, and below `high`. `None` is no bound.
#[derive(Clone, Copy, Default)]
struct KeyBounds<'k> {
    low: Option<&'k [u8]>,
    high: Option<&'k [u8]>,
}

impl<'k> KeyBounds<'k> {
    fn contain(self, sorted_keys: &[Vec<u8>]) -> bool {
        let Some(first) = sorted_keys.first() else { return true };
        let last = &sorted_keys[sorted_keys.len() - 1];
        self.low.is_none_or(|low| low <= first.as_slice())
            && self.high.is_none_or(|high| last.as_slice() < high)
    }

    /// The bounds of the child `index`, in a branch with these bounds and `separators`.
    fn of_child(self, separators: &'k [Vec<u8>], index: usize) -> KeyBounds<'k> {
        let low = if index == 0 { self.low } else { Some(separators[index].as_slice()) };
        let high = separators.get(index + 1).map(Vec::as_slice).or(self.high);
        KeyBounds { low, high }
    }
}

impl<'a> Walk<'a> {
    fn add_finding(&mut self, page: impl Into<u64>, reason: impl Into<String>) {
        if self.findings.len() < MAX_FINDINGS {
            self.findings.push(Finding { page: page.into(), reason: reason.into() });
        }
    }

    fn add_error(&mut self, error: Error) {
        match error {
            Error::Damaged { page, reason, .. } => self.add_finding(page, reason),
            other => self.add_finding(0_u64, other.to_string()),
        }
    }

    /// Marks pages as accounted for. Returns false if one of them was already marked.
    fn mark(&mut self, range: PageRange) -> bool {
        for page in range.iter() {
            if self.marked.try_free(PageRange::single(page)).is_err() {
                self.add_finding(page, "used twice, or used and free");
                return false;
            }
        }
        true
    }

    fn buckets(&mut self, meta: &Meta) -> BTreeMap<&'static str, BucketReport> {
        let mut reports = BTreeMap::new();
        for (bucket, root) in (0..).map(Bucket).zip(meta.roots) {
            let is_known = schema::ALL.iter().any(|(known, _)| *known == bucket);
            if root.page.is_none() && !is_known {
                continue;
            }
            let name = bucket.name();
            let report = self.bucket(bucket, root);
            // After another finding, the walk may have skipped entries.
            if report.live != root.count && self.findings.is_empty() {
                let reason =
                    format!("{} live keys in {name}, but the meta page stores {}", report.live, root.count);
                self.add_finding(meta.page(), reason);
            }
            reports.insert(name, report);
        }
        reports
    }

    fn bucket(&mut self, bucket: Bucket, root: Root) -> BucketReport {
        let pager = self.pager;
        let view = BucketView {
            pager,
            bucket,
            root,
            epoch: 0,
            trust: Trust::Unexpired,
            context: pager.context(),
            span_tables: None,
        };
        let mut report = BucketReport::default();
        if let Some(reference) = root.page {
            self.subtree(&view, reference, root.level, KeyBounds::default(), &mut report);
        }
        report
    }

    /// The recursion is bounded, because each step lowers the level.
    fn subtree(
        &mut self,
        view: &BucketView<'a>,
        reference: PageRef,
        level: u8,
        bounds: KeyBounds<'_>,
        report: &mut BucketReport,
    ) {
        let page = match view.page(reference, level) {
            Ok(page) => page,
            Err(error) => return self.add_error(error),
        };
        // A page from the file refers only to the file, which `validate` has checked.
        let number = FilePage(reference.stored_number());
        if !self.mark(PageRange::single(number)) {
            return;
        }
        report.pages += 1;
        report.bytes += page.used_bytes() as u64;

        let keys: Vec<Vec<u8>> = page.entries().map(|entry| entry.key()).collect();
        if !bounds.contain(&keys[page.shape().first_key_index()..]) {
            self.add_finding(number, "keys outside the range that the parent gives");
        }
        if level == 0 {
            return self.leaf(number, page, &keys, report);
        }

        for index in 0..page.len() {
            let live_before = report.live;
            let findings_before = self.findings.len();
            let child = page.child(index);
            self.subtree(view, child.page, level - 1, bounds.of_child(&keys, index), report);
            let live = report.live - live_before;
            // After another finding in the subtree, the walk may have skipped entries.
            if live != child.count && self.findings.len() == findings_before {
                let reason =
                    format!("child {index} has {live} live keys, but its parent stores {}", child.count);
                self.add_finding(number, reason);
            }
        }
    }

    fn leaf(&mut self, number: FilePage, page: Page<'a>, keys: &[Vec<u8>], report: &mut BucketReport) {
        for (index, key) in keys.iter().enumerate() {
            report.entries += 1;
            report.live = report.live.wrapping_add_signed(page.weight(index).count());
            let value = match self.pager.value(page.value(index), Trust::Unexpired, self.pager.context()) {
                Ok(value) => value,
                Err(error) => {
                    self.add_error(error);
                    continue;
                }
            };

            let mut page_of_value = number;
            if let Some(span) = page.file_span(index) {
                page_of_value = span.first;
                report.pages += u64::from(span.range().pages);
                report.spans += 1;
                report.bytes += u64::from(span.len) + SPAN_HEADER_BYTES as u64;
                if !self.mark(span.range()) {
                    self.add_finding(number, "refers to a value whose pages are used twice");
                }
            }
            if let Err(reason) = (self.check_entry)(page.bucket(), key, value) {
                self.add_finding(page_of_value, reason);
            }
        }
    }

    /// Marks the free pages and those that store the free map, and then reports all unmarked pages. Returns the number
    /// of free pages, and their holes.
    fn free_map(&mut self, meta: &Meta) -> (u64, Holes) {
        let mut holes = Holes::default();
        // The first checkpoint writes the first free map.
        if meta.generation == 0 {
            return (0, holes);
        }
        let FreeMap { freelist, stored_in } = match free_map::read(self.pager, meta.free_map, meta.pages) {
            Ok(free_map) => free_map,
            Err(error) => {
                self.add_error(error);
                return (0, holes);
            }
        };

        for page in stored_in {
            self.mark(PageRange::single(page));
        }
        for hole in freelist.spans() {
            self.mark(hole);
            holes.count += 1;
            holes.longest = holes.longest.max(hole.pages.into());
            if hole.end() == meta.pages {
                holes.at_end = hole.pages.into();
            }
        }

        for page in (0..meta.pages as usize).map(FilePage::from_index) {
            if !self.marked.is_free(page) {
                self.add_finding(page, "neither reachable nor free");
            }
        }
        (freelist.free_pages(), holes)
    }
}
