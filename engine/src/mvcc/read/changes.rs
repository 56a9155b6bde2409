//! Stored changes in revision order, for a watcher that catches up.

use base::mutants::fault;

use super::contents::Contents;
use super::key_state::{KeyState, Stored};
use super::records::{Records, record_in};
use crate::error::Error;
use crate::mvcc::base::Numbers;
use crate::mvcc::inconsistencies::{inconsistent, invalid_link, malformed_record};
use crate::mvcc::layout::extent::Extent;
use crate::mvcc::layout::record::{Event, KeyValue, Record};
use crate::mvcc::{ChangeKind, Head, Revision, StoredRecord};

/// A change read from the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredChange<'v> {
    /// The revision of the change.
    pub revision: Revision,
    /// Put or delete.
    pub kind: ChangeKind,
    /// The changed key.
    pub key: &'v [u8],
    /// The encoded `mvccpb.KeyValue` of the event: the stored one for a put, key and mod revision for a deletion.
    pub record: &'v [u8],
}

/// A change whose value is not yet decompressed.
#[derive(Clone, Copy, Debug)]
pub struct ChangeRef<'v> {
    /// The revision of the change.
    pub revision: Revision,
    /// Put or delete.
    pub kind: ChangeKind,
    /// The changed key.
    pub key: &'v [u8],
    /// For its length. After a blind put, only [`Contents::read_change`] and [`Contents::record_of_change`] have the
    /// right numbers.
    pub record: StoredRecord<'v>,
    with_links: Record<'v>,
}

impl ChangeRef<'_> {
    /// Whether this is a [blind put](crate::Store::set_blind_puts), whose previous value may cost a read of the device.
    pub fn is_blind(&self) -> bool {
        self.with_links.is_blind()
    }
}

/// The changes from a main revision on, ascending.
pub struct Changes<'v> {
    contents: Contents<'v>,
    records: Records<'v>,
    /// The extent to which the last link has led. Keys that are deleted together were often put together.
    linked_extent: Option<Extent<'v>>,
    /// The revisions include that of a direct load.
    lacks_puts: bool,
    done: bool,
}

impl<'v> Contents<'v> {
    /// Every change whose main revision is at least `from`, which must not be below [`Contents::oldest_change`].
    /// A direct load has no records, so reading from its revision fails.
    pub fn changes(&self, from: i64) -> Changes<'v> {
        self.changes_from(Revision::new(from.max(0), 0))
    }

    /// Like [`Contents::changes`], from any change within a revision.
    pub fn changes_from(&self, from: Revision) -> Changes<'v> {
        let lacks_puts = from.main < self.oldest_change() && self.oldest_change() > self.compact_revision();
        Changes { contents: *self, records: self.records(from), linked_extent: None, lacks_puts, done: false }
    }

    /// The encoded `mvccpb.KeyValue` of a change. It may be written to `buffer`.
    pub fn read_change<'b>(
        &self,
        change: &ChangeRef<'b>,
        buffer: &'b mut Vec<u8>,
    ) -> Result<&'b [u8], Error> {
        match self.head_of_blind(&change.with_links)? {
            Some(head) => self.read_renumbered(change.record, &head, buffer),
            None => self.read_record(change.record, buffer),
        }
    }

    /// The record of a change, without decompressing it. That of a blind put is a copy, which the view keeps.
    #[inline]
    pub fn record_of_change(&self, change: &ChangeRef<'v>) -> Result<StoredRecord<'v>, Error> {
        let Some(head) = self.head_of_blind(&change.with_links)? else { return Ok(change.record) };
        Ok(StoredRecord { revision: change.revision, event: self.retain_renumbered(change.record, &head)? })
    }

    /// A record from [`Contents::oldest_change`] on. That of a blind put gets the exact numbers, and may be written to
    /// `buffer`.
    #[inline]
    pub(in crate::mvcc) fn with_exact_numbers<'b>(
        &self,
        record: Record<'b>,
        buffer: &'b mut Vec<u8>,
    ) -> Result<Record<'b>, Error> {
        let Some(head) = self.head_of_blind(&record)? else { return Ok(record) };
        Ok(record.with_event(self.read_renumbered(record.as_stored(), &head, buffer)?))
    }

    /// The exact head of a blind put. `None` for any other record.
    #[inline]
    fn head_of_blind(&self, record: &Record<'_>) -> Result<Option<Head>, Error> {
        if !record.is_blind() {
            return Ok(None);
        }
        let KeyValue { key, create, modified, version, lease, .. } =
            KeyValue::parse(record.event()).ok_or_else(|| malformed_record(record.revision))?;
        let head = Head { create, modified, sub: record.revision.sub, version, lease };
        let blind = KeyState { head, stored: Stored::Kept, is_first: false };
        Ok(Some(self.resolve_blind(key, blind)?.0.head))
    }
}

impl<'v> Changes<'v> {
    /// The next change. Unlike the iterator, this decompresses nothing.
    pub fn try_next(&mut self) -> Result<Option<ChangeRef<'v>>, Error> {
        if self.lacks_puts {
            let revision = self.contents.compact_revision();
            return Err(inconsistent(format_args!("the changes of revision {revision} were not recorded")));
        }
        let Some(record) = self.records.try_next()? else { return Ok(None) };
        let revision = record.revision;
        fault!(
            Mutant::TombstoneCompacted,
            if record.is_tombstone() && revision.main == self.contents.compact_revision() {
                return self.try_next();
            }
        );
        let key = record.key().ok_or_else(|| inconsistent(format_args!("{revision:?} has no key")))?;
        let kind = if record.is_tombstone() { ChangeKind::Delete } else { ChangeKind::Put };
        Ok(Some(ChangeRef { revision, kind, key, record: record.as_stored(), with_links: record }))
    }

    /// The length of the value that a change after the compact revision has replaced or deleted, if the key had one. It
    /// follows the change's link, and so needs no search for the key.
    pub fn previous_value_len(&mut self, change: &ChangeRef<'v>) -> Result<Option<usize>, Error> {
        let link = change.with_links.previous().transpose().map_err(|_| invalid_link(change.revision))?;
        let Some(previous) = link.map(|revision| self.linked_record(revision)).transpose()?.flatten() else {
            let in_base = self.contents.base_state(change.key, Numbers::Unused)?;
            return in_base.map(|found| found.item(change.key, self.contents).value_len()).transpose();
        };
        let revision = previous.revision;
        if previous.is_tombstone() {
            return Ok(None);
        }

        let event =
            Event::parse(previous.event(), revision.main).ok_or_else(|| malformed_record(revision))?;
        if event.is_compressed {
            return previous.as_stored().compressed_value_len();
        }
        Ok(Some(event.value.len()))
    }

    /// Like [`Contents::record_if_kept`], without a search in the tree if the record is in the same extent as the last.
    fn linked_record(&mut self, revision: Revision) -> Result<Option<Record<'v>>, Error> {
        let find = |extent: Extent<'v>| Some((extent, extent.find(revision)?));
        let mut found = self.linked_extent.and_then(find);
        if found.is_none() {
            self.linked_extent = self.contents.extent_of(revision)?;
            found = self.linked_extent.and_then(find);
        }
        match found {
            Some((extent, index)) => record_in(&extent, index).map(Some),
            None => self.contents.record_if_kept(revision),
        }
    }

    fn next_decompressed(&mut self) -> Result<Option<StoredChange<'v>>, Error> {
        let Some(change) = self.try_next()? else { return Ok(None) };
        let ChangeRef { revision, kind, key, .. } = change;
        let record = self.contents.record_of_change(&change)?;
        Ok(Some(StoredChange { revision, kind, key, record: self.contents.retain_record(record)? }))
    }
}

impl<'v> Iterator for Changes<'v> {
    type Item = Result<StoredChange<'v>, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.done {
            return None;
        }
        let next = self.next_decompressed().transpose();
        self.done = !matches!(next, Some(Ok(_)));
        next
    }
}
