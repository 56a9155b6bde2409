//! What a step takes from the young layer: for each key of a range, its state at the compact revision, if that is old
//! enough.
//!
//! The records are copied, and nothing may be copied without a verification. But each record lies in another extent, and
//! verifying all of those would cost more than the rest of the step. So a head has a checksum of its record. The extent
//! is verified only if that does not match, or if an older record is needed.

use std::ops::Range;

use base::threads;
use base::thresholds::crossed;

use super::entry::{Entry, Older};
use super::step::separator;
use super::sweep::BaseShape;
use crate::btree::{Cursor, Direction, Page, Skip};
use crate::error::Error;
use crate::mvcc::inconsistencies::{malformed_head, malformed_record};
use crate::mvcc::layout::extent::Location;
use crate::mvcc::layout::head::Newest;
use crate::mvcc::layout::long_keys::is_long;
use crate::mvcc::layout::record::{self, KeyValue, Record};
use crate::mvcc::read::contents::{decode_head, parse_record};
use crate::mvcc::read::key_sizes::{estimated_live_bytes, measure};
use crate::mvcc::read::prefetch::prefetch_record;
use crate::mvcc::read::records::{Located, RecordFinder};
use crate::mvcc::{Contents, Head, Revision};
use crate::schema;
use crate::thresholds::{KEPT_RECORD_BYTES, PARTITION_BYTES, PARTITION_ENTRIES};

/// The entries for one step.
#[derive(Default)]
pub(super) struct Young {
    /// Encoded, in key order.
    pub(super) entries: Vec<u8>,
    count: usize,
    /// The size of their records.
    pub(super) record_bytes: u64,
    /// Buffers for a key and an event.
    key: Vec<u8>,
    event: Vec<u8>,
}

/// The head of a key that may have a state to move.
struct Candidate<'v> {
    index: usize,
    encoded: &'v [u8],
    newest: Newest,
    /// The unverified bytes of the newest record, if it is short and was easy to find.
    record: Option<&'v [u8]>,
}

impl<'v> Candidate<'v> {
    /// The newest record, if it has the checksum in its head.
    fn verified_record(&self) -> Result<Option<Record<'v>>, Error> {
        let Newest { head, location, .. } = self.newest;
        let bytes = self.record.filter(|bytes| location.is_of(bytes));
        bytes.map(|bytes| parse_record(head.revision(), bytes)).transpose()
    }

    /// For a head above the compact revision: the key's record at that revision, if it has one of these `revisions`.
    fn older_record(
        &self,
        contents: &Contents<'v>,
        key: &[u8],
        revisions: &Range<Revision>,
    ) -> Result<Option<Record<'v>>, Error> {
        let compact = contents.compact_revision();
        // That is usually the previous one, and then the extent of the newest one needs no verification.
        let record = match self.verified_record()?.and_then(|newest| newest.previous()) {
            Some(Ok(previous)) if previous.main <= compact && !revisions.contains(&previous) => None,
            Some(Ok(previous)) if previous.main <= compact => contents.record_if_kept(previous)?,
            _ => contents.record_at(&decode_head(key, self.encoded)?, compact)?,
        };
        Ok(record.filter(|record| revisions.contains(&record.revision)))
    }
}

impl Young {
    pub(super) fn clear(&mut self) {
        self.entries.clear();
        self.count = 0;
        self.record_bytes = 0;
    }

    /// Takes the keys from `start` to before `end` whose state at the compact revision has one of these `revisions`. If
    /// they are too many for one step, it returns the key before which it has stopped.
    pub(super) fn collect(
        &mut self,
        contents: &Contents<'_>,
        (start, end): (&[u8], Option<&[u8]>),
        revisions: &Range<Revision>,
        shape: &BaseShape,
    ) -> Result<Option<Vec<u8>>, Error> {
        self.clear();
        let tree_range = contents.heads_between(start, end)?;
        let (start, end) = (&tree_range.start, tree_range.end_key());
        let mut cursor = Cursor::over_leaves(contents.bucket(schema::KEYS));
        cursor.seek(start)?;
        let mut heads = 0;
        let mut previous_key = Vec::new();
        let mut candidates = Vec::new();
        while let Some((leaf, first)) = cursor.leaf() {
            let indexes = first..end.map_or(leaf.len(), |end| leaf.lower_bound(end));
            let is_full = |young: &Young, heads| {
                young.entries.len() >= shape.partition_bytes
                    || young.count >= shape.partition_entries
                    || heads >= 2 * shape.partition_entries
            };
            find_candidates(contents, leaf, indexes.clone(), revisions, &mut candidates)?;
            let mut candidates = candidates.iter().peekable();
            for index in indexes.clone() {
                if is_full(self, heads) {
                    if self.entries.len() >= shape.partition_bytes {
                        crossed!(PARTITION_BYTES, return Ok(None));
                    } else {
                        crossed!(PARTITION_ENTRIES, return Ok(None));
                    }
                    leaf.key(index, &mut self.key);
                    if index > first {
                        leaf.key(index - 1, &mut previous_key);
                    }
                    // The bound of a partition is stored several times, so it is as short as possible.
                    let cut = separator(&previous_key, &self.key);
                    if !is_long(cut) {
                        return Ok(Some(cut.to_vec()));
                    }
                    return Ok(Some(
                        contents.full_key(&self.key, contents.value(leaf.value(index))?)?.to_vec(),
                    ));
                }
                heads += 1;
                threads::pace_item(0);
                if let Some(candidate) = candidates.next_if(|candidate| candidate.index == index) {
                    leaf.key(index, &mut self.key);
                    self.add(contents, candidate, revisions)?;
                }
            }
            if indexes.end < leaf.len() {
                break;
            }
            leaf.key(leaf.len() - 1, &mut previous_key);
            cursor.next_leaf(Direction::Forward, Skip::Nothing)?;
        }
        Ok(None)
    }

    /// Adds the entry of the tree key in `self.key`, if it needs one.
    fn add(
        &mut self,
        contents: &Contents<'_>,
        candidate: &Candidate<'_>,
        revisions: &Range<Revision>,
    ) -> Result<(), Error> {
        let Newest { head, deleted, location, link } = candidate.newest;
        let older = match (link.is_in_base, link.is_blind) {
            (true, _) => Older::Live,
            (false, true) => Older::Unknown,
            (false, false) => Older::Absent,
        };
        let tree_key = std::mem::take(&mut self.key);
        let key = contents.full_key(&tree_key, candidate.encoded)?;

        if head.revision() >= revisions.end {
            if let Some(record) = candidate.older_record(contents, key, revisions)? {
                self.add_record(key, &record, older)?;
            }
        } else if deleted || location.len as usize >= KEPT_RECORD_BYTES.real() {
            if !deleted {
                crossed!(KEPT_RECORD_BYTES, return Ok(()));
            }
            self.record_bytes += u64::from(location.len);
            self.add_head(key, &head, estimated_live_bytes(key, candidate.encoded)?, older, link.is_blind)?;
        } else {
            let record = match candidate.verified_record()? {
                Some(record) => record,
                None => contents.record(head.revision())?,
            };
            self.add_record(key, &record, older)?;
        }
        self.key = tree_key;
        Ok(())
    }

    fn add_record(&mut self, key: &[u8], record: &Record<'_>, older: Older) -> Result<(), Error> {
        let Revision { main, sub } = record.revision;
        let event =
            KeyValue::parse(record.event()).filter(|event| event.key == key && event.modified == main);
        let KeyValue { create, version, lease, .. } =
            event.ok_or_else(|| malformed_record(record.revision))?;
        let head = Head { create, modified: main, sub, version, lease };
        let len = record.links_len() + record.event().len();
        self.record_bytes += len as u64;
        // The index of the leases names a long key by its record.
        if record.is_tombstone() || len >= KEPT_RECORD_BYTES.real() || (lease != 0 && is_long(key)) {
            let live_bytes = measure(record.event(), record.revision)?.bytes;
            return self.add_head(key, &head, live_bytes, older, record.is_blind());
        }
        self.push(&Entry::new(key, record.event(), &head, older, record.is_blind()))
    }

    /// Adds a tombstone, or an entry that refers to its record. `live_bytes` has the key and the value.
    fn add_head(
        &mut self,
        key: &[u8],
        head: &Head,
        live_bytes: i64,
        older: Older,
        is_blind: bool,
    ) -> Result<(), Error> {
        let len = (live_bytes - key.len() as i64).max(0) as u32;
        let is_tombstone = head.version == 0;
        if is_tombstone && older == Older::Absent {
            return Ok(());
        }
        self.add_event(
            key,
            head,
            b"",
            |entry| if is_tombstone { entry } else { entry.kept(len) },
            older,
            is_blind,
        )
    }

    /// Adds an entry whose event is made of these parts.
    pub(super) fn add_event(
        &mut self,
        key: &[u8],
        head: &Head,
        value: &[u8],
        finish: impl FnOnce(Entry<'_>) -> Entry<'_>,
        older: Older,
        is_blind: bool,
    ) -> Result<(), Error> {
        let mut event = std::mem::take(&mut self.event);
        event.clear();
        record::put_event(key, head, value, &mut event);
        self.push(&finish(Entry::new(key, &event, head, older, is_blind)))?;
        self.event = event;
        Ok(())
    }

    pub(super) fn push(&mut self, entry: &Entry<'_>) -> Result<(), Error> {
        threads::pace_item(entry.bytes());
        entry.encode()?.append_to(&mut self.entries);
        self.count += 1;
        Ok(())
    }
}

/// Lists the heads of a leaf that may have a state to move, and loads their records together.
fn find_candidates<'v>(
    contents: &Contents<'v>,
    leaf: Page<'v>,
    indexes: Range<usize>,
    revisions: &Range<Revision>,
    candidates: &mut Vec<Candidate<'v>>,
) -> Result<(), Error> {
    candidates.clear();
    for index in indexes {
        let encoded = contents.value(leaf.value(index))?;
        let (newest, rest) = Newest::decode(encoded).ok_or_else(|| malformed_head(leaf.suffix(index)))?;
        let is_old = newest.head.revision() < revisions.end;
        let may_have_old_state =
            newest.head.modified > contents.compact_revision() && !Newest::is_only_record(rest);
        if is_old || may_have_old_state {
            candidates.push(Candidate { index, encoded, newest, record: None });
        }
    }

    contents.trusting().in_parallel(|contents| {
        let finder = RecordFinder::new(&contents);
        for Candidate { newest, record, .. } in candidates.iter_mut() {
            let is_copied = !newest.deleted && (newest.location.len as usize) < KEPT_RECORD_BYTES.real();
            if record.is_some() || !is_copied {
                continue;
            }
            // The read that needs the record reports an error.
            // Whole extents are read, because other steps need the rest of them.
            match finder.locate(newest.head.revision(), Location { checksum: None, ..newest.location }) {
                Ok(Located::Record(bytes)) => *record = Some(bytes),
                Ok(Located::Extent(_, value)) => drop(finder.value(value)),
                Ok(Located::Parsed(_)) | Err(_) => {}
            }
        }
    });
    candidates.iter().filter_map(|candidate| candidate.record).for_each(prefetch_record);
    Ok(())
}
