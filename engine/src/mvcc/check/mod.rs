//! Consistency check of a store's file: the tree's check, plus the format of the entries of each bucket.
//!
//! [`inspect`] and [`audit`] only read a store that is not in use, for tools and for diagnosing corruption.

use std::cell::Cell;
use std::sync::Arc;

use super::Revision;
use crate::btree::{self, Meta, Report, Weight};
use crate::error::Error;
use crate::file::File;
use crate::mvcc::base::layers;
use crate::mvcc::inconsistencies::display_key;
use crate::mvcc::layout::extent::{Dropped, Extent, Location};
use crate::mvcc::layout::head::StoredHead;
use crate::mvcc::layout::long_keys::is_long;
use crate::mvcc::layout::record::{KeyValue, Record};
use crate::mvcc::layout::state::State;
use crate::mvcc::read::contents::{Contents, decode_head};
use crate::mvcc::read::records::{Located, RecordFinder, decode_dropped, revision_of};
use crate::mvcc::write::lease_entry;
use crate::mvcc::{Applied, Store};
use crate::schema::{self, Bucket};

/// Checks the newest state of a database, read-only. Corrupt pages become findings in the report. An error means that
/// the file cannot be inspected at all. [`crate::mvcc::Contents::audit`] checks heads, records and leases against each other.
pub fn check(file: &dyn File) -> Result<Report, Error> {
    walk(file, &Cell::default())
}

/// Statistics of the stored history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// Number of extents: groups of records that are stored together.
    pub extents: u64,
    /// Number of records, including dropped ones.
    pub records: u64,
    /// Records that an earlier release has dropped but that still occupy an extent.
    pub dropped_records: u64,
}

/// Like [`check`], and also fills in `history`.
fn walk(file: &dyn File, history: &Cell<History>) -> Result<Report, Error> {
    let mut report = btree::check_with(file, &|bucket, key, value| {
        let mut counted = history.get();
        let found = check_entry(bucket, key, value, &mut counted);
        history.set(counted);
        found
    })?;
    if let Some(heads) = report.buckets.get_mut(schema::KEYS.name()) {
        (heads.live, _) = Weight::split(heads.live);
    }
    Ok(report)
}

/// Validates the format of one entry of a bucket, and counts it in `history`.
pub(super) fn check_entry(
    bucket: Bucket,
    key: &[u8],
    value: &[u8],
    history: &mut History,
) -> Result<(), String> {
    let revision =
        || Revision::from_key(key).ok_or_else(|| format!("\"{}\" is not a revision", key.escape_ascii()));
    match bucket {
        schema::REVISIONS => {
            let first = revision()?;
            let extent =
                Extent::parse(first, value).ok_or_else(|| format!("the extent of {first:?} is malformed"))?;
            history.extents += 1;
            history.records += extent.len() as u64;
            extent.check()
        }
        schema::DROPPED => {
            let first = revision()?;
            let dropped = Dropped::decode(value)
                .ok_or_else(|| format!("the dropped records of the extent of {first:?} are malformed"))?;
            history.dropped_records += u64::from(dropped.records);
            Ok(())
        }
        schema::DICTIONARIES => super::compression::check_entry(key, value),
        schema::PARTITIONS => layers::check_partition(key, value).map_err(|error| error.to_string()),
        schema::RUNS => layers::check_run_value(key, value).map_err(|error| error.to_string()),
        schema::KEPT_RECORDS => revision().map(drop),
        _ => Ok(()),
    }
}

const MAX_FINDINGS: usize = 100;

/// The audit checks that heads, records and leases are consistent. The tree's check covers the pages.
impl Contents<'_> {
    /// Checks every head, record and lease entry. Returns the inconsistencies found.
    pub fn audit(&self) -> Result<Vec<String>, Error> {
        let mut findings = Vec::new();
        let base = self.audit_base(&mut findings)?;
        let leased = base.leased_keys + self.audit_heads(&mut findings)?;
        self.audit_records(&mut findings)?;
        self.audit_dropped(&mut findings)?;
        self.audit_leases(leased, &mut findings)?;
        self.audit_compression(base.dictionaries, &mut findings)?;
        findings.truncate(MAX_FINDINGS);
        Ok(findings)
    }

    /// Checks that every head matches its newest record. Returns the number of keys with a lease.
    fn audit_heads(&self, findings: &mut Vec<String>) -> Result<usize, Error> {
        let mut leased = 0;
        let finder = RecordFinder::new(self);
        let mut cursor = self.cursor(schema::KEYS);
        let mut found = cursor.first()?;
        let mut previous_long_key: &[u8] = &[];
        let mut scratch = Vec::new();
        while found && findings.len() < MAX_FINDINGS {
            let tree_key = cursor.key();
            let long_key =
                if is_long(tree_key) { Some(self.long_key(tree_key, cursor.value()?)?) } else { None };
            let key = long_key.unwrap_or(tree_key);
            let stored = decode_head(key, cursor.value()?)?;
            let head = stored.head;
            let name = display_key(key);

            if let Some(key) = long_key {
                if key <= previous_long_key {
                    findings.push(format!("label of \"{name}\" is not in the order of keys"));
                }
                previous_long_key = key;
            }

            let record = self.record(stored.revision())?;
            if !describes(&stored, key, &record) {
                let kv = KeyValue::parse(record.event());
                findings.push(format!("head of \"{name}\" is {stored:?}, but its record is {kv:?}"));
            }
            if !leads_to(&finder, stored.location, &record)? {
                findings.push(format!("head of \"{name}\" has the wrong record location: {stored:?}"));
            }
            if !self.fits_base(key, &stored)? {
                findings.push(format!("head of \"{name}\" does not fit the sorted base: {stored:?}"));
            }
            if cursor.weight() != stored.weight() || head.modified > self.revision() {
                findings.push(format!("head of \"{name}\" has the weight {:?}: {stored:?}", cursor.weight()));
            }

            if head.lease != 0 {
                leased += 1;
                let (bucket, entry) = lease_entry(&mut scratch, key, &head);
                if self.lookup(bucket, entry)?.is_none() {
                    findings.push(format!("lease {} has no entry for its key \"{name}\"", head.lease));
                }
            }
            found = cursor.next()?;
        }
        Ok(leased)
    }

    /// Checks that every record has a head that is not older, and that its previous record has the same key.
    fn audit_records(&self, findings: &mut Vec<String>) -> Result<(), Error> {
        let mut records = self.records(self.base().limit());
        while findings.len() < MAX_FINDINGS {
            let Some(record) = records.try_next()? else { break };
            let revision = record.revision;
            let key = record.key().unwrap_or_default();
            let newest = match self.head(key)? {
                Some(bytes) => Some(decode_head(key, bytes)?.revision()),
                None => None,
            };
            if newest.is_none_or(|newest| newest < revision) {
                findings.push(format!("{revision:?} of \"{}\" has head {newest:?}", display_key(key)));
            }
            match record.previous() {
                None => {}
                Some(Err(_)) => findings.push(format!("{revision:?} has an invalid link")),
                Some(Ok(previous)) => match self.find_record(previous)? {
                    Some(before) if before.key() != Some(key) => {
                        findings.push(format!("{revision:?} is linked to {previous:?} of another key"));
                    }
                    None if previous.main > self.compact_revision() => {
                        findings.push(format!("{previous:?}, the predecessor of {revision:?}, is missing"));
                    }
                    _ => {}
                },
            }
        }
        Ok(())
    }

    /// Checks that every entry of `dropped` matches an extent that still has records, and that the totals agree.
    fn audit_dropped(&self, findings: &mut Vec<String>) -> Result<(), Error> {
        let mut bytes = 0;
        let mut cursor = self.cursor(schema::DROPPED);
        let mut found = cursor.first()?;
        while found && findings.len() < MAX_FINDINGS {
            let first = revision_of(cursor.key())?;
            let dropped = decode_dropped(first, cursor.value()?)?;
            bytes += u64::from(dropped.bytes);
            let extent = self.extent_of(first)?;
            let is_match = extent.is_some_and(|extent| extent.first == first && dropped.matches(&extent));
            if !is_match {
                findings.push(format!("the extent of {first:?} does not match {dropped:?}"));
            }
            found = cursor.next()?;
        }
        if findings.is_empty() && bytes != self.dropped_bytes() {
            findings
                .push(format!("{bytes} bytes were dropped, but the state stores {}", self.dropped_bytes()));
        }
        Ok(())
    }

    /// Checks that the number of lease entries equals the number of keys with a lease.
    pub(in crate::mvcc) fn audit_leases(
        &self,
        leased: usize,
        findings: &mut Vec<String>,
    ) -> Result<(), Error> {
        let mut entries = 0;
        for bucket in [schema::LEASE_KEYS, schema::LONG_LEASE_KEYS] {
            let mut cursor = self.cursor(bucket);
            let mut found = cursor.first()?;
            while found {
                entries += 1;
                found = cursor.next()?;
            }
        }
        if findings.is_empty() && entries != leased {
            findings.push(format!("{entries} lease entries, but {leased} keys with a lease"));
        }
        Ok(())
    }
}

/// Whether the head of `key` says the same as `record`.
fn describes(stored: &StoredHead, key: &[u8], record: &Record<'_>) -> bool {
    let Some(kv) = KeyValue::parse(record.event()) else { return false };
    let head = &stored.head;
    kv.key == key
        && kv.create == head.create
        && kv.modified == head.modified
        && kv.version == head.version
        && kv.lease == head.lease
        && record.is_tombstone() == stored.deleted
}

/// Whether a read that follows `location` finds `record`.
fn leads_to(finder: &RecordFinder<'_, '_>, location: Location, record: &Record<'_>) -> Result<bool, Error> {
    // The same bytes have another address once the writer has mapped the file again.
    let is_same = |event: &[u8]| std::ptr::eq(event, record.event()) || event == record.event();
    match finder.locate(record.revision, location) {
        Ok(Located::Record(bytes)) => {
            Ok(Record::parse(record.revision, bytes).is_some_and(|there| is_same(there.event())))
        }
        Ok(Located::Parsed(_) | Located::Extent(..)) => Ok(true),
        Err(Error::Inconsistent { .. }) => Ok(false),
        Err(error) => Err(error),
    }
}

/// The durable state that a meta page describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MetaPage {
    /// Number of completed checkpoints.
    pub generation: u64,
    /// Pages in this state, including free pages.
    pub pages: u64,
    /// The current revision.
    pub revision: i64,
    /// The oldest revision that can be read; -1 when nothing was ever compacted.
    pub compact_revision: i64,
    /// Whether the last compaction was still in progress.
    pub compaction_pending: bool,
    /// Bytes of dropped records that still occupy their extents.
    pub dropped_bytes: u64,
    /// How far the log had been applied.
    pub applied: Applied,
}

/// The result of [`inspect`].
#[derive(Debug)]
pub struct Inspection {
    /// Length of the file. Bytes beyond the pages of the newest state belong to no state.
    pub file_bytes: u64,
    /// The meta pages in the order of the file, or why one can't be read.
    pub metas: [Result<MetaPage, Error>; 2],
    /// The check of the newest state, or the error that opening the file would return.
    pub verdict: Result<Report, Error>,
    /// Statistics of the part of the history that the check reached.
    pub history: History,
}

impl Inspection {
    /// The state that opening the file would select.
    pub fn newest(&self) -> Option<&MetaPage> {
        self.metas.iter().flatten().max_by_key(|meta| meta.generation)
    }
}

/// Reads both meta pages and checks every page of the newest state. Fails only if the file cannot be read.
pub fn inspect(file: &dyn File) -> Result<Inspection, Error> {
    let file_bytes = file.len().map_err(|e| Error::io("length", 0, e))?;
    let map = file.map(btree::mapped_bytes(file_bytes)).map_err(|e| Error::io("map", 0, e))?;
    let decoded = btree::decode_meta_pages(file_bytes, |page| *map.page(page));
    let metas = decoded.map(|meta| MetaPage::of(&meta?));
    drop(map);
    let history = Cell::default();
    let verdict = walk(file, &history);
    Ok(Inspection { file_bytes, metas, verdict, history: history.get() })
}

/// Opens the store and runs [`crate::mvcc::Contents::audit`]. A file without a checkpoint is not opened.
pub fn audit(file: Arc<dyn File>) -> Result<Vec<String>, Error> {
    match btree::newest_meta(&*file)? {
        None => Ok(Vec::new()),
        Some(_) => Store::open(file, btree::Options::default())?.contents().audit(),
    }
}

/// The applied index of a file's newest state, read without opening the store; zero for a file without a checkpoint.
pub fn applied(file: &dyn File) -> Result<Applied, Error> {
    let named = |e: Error| e.with_file_name(&file.describe());
    match btree::newest_meta(file).map_err(named)? {
        None => Ok(Applied::default()),
        Some(meta) => Ok(State::decode(&meta.user).map_err(named)?.applied),
    }
}

impl MetaPage {
    fn of(meta: &Meta) -> Result<MetaPage, Error> {
        let state = State::decode(&meta.user)?;
        Ok(MetaPage {
            generation: meta.generation,
            pages: meta.pages,
            revision: state.revision,
            compact_revision: state.compact,
            compaction_pending: !state.base.is_swept(),
            dropped_bytes: state.dropped_bytes,
            applied: state.applied,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::{Options, OsFile, Store};

    fn store_durably(store: &mut Store, keys: std::ops::Range<u8>) {
        for key in keys {
            let mut write = store.begin();
            write.put(&[key], &vec![key; 100_000], 0).unwrap();
            write.finish().unwrap();
        }
        store.publish();
        let done = store.begin_checkpoint().unwrap().run(&mut |_| ()).unwrap();
        store.end_checkpoint(done).unwrap();
        store.publish();
    }

    #[test]
    fn a_location_stays_right_while_the_file_is_mapped_again() {
        let dir = tempfile::tempdir().unwrap();
        let file = Arc::new(OsFile::open(&dir.path().join("db")).unwrap());
        let mut store =
            Store::open(file, Options { reserve_bytes: 256 << 20, grow_bytes: 64 << 10 }).unwrap();
        store_durably(&mut store, 1..4);
        let view = store.reader().view();
        let contents = view.contents();
        let stored = decode_head(&[1], contents.head(&[1]).unwrap().unwrap()).unwrap();
        let before = contents.record(stored.revision()).unwrap();

        store_durably(&mut store, 4..60);
        let after = contents.record(stored.revision()).unwrap();
        assert!(!std::ptr::eq(before.event(), after.event()), "the file was not mapped again");
        assert!(leads_to(&RecordFinder::new(&contents), stored.location, &before).unwrap());
    }
}
