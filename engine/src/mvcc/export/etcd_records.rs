//! Export and import of the history in etcd's record format.

use base::mutants::fault;

use super::Steps;
use super::copied_records::CopiedRecords;
use super::old_states::{OldStates, Taken};
use crate::error::Error;
use crate::mvcc::inconsistencies::{inconsistent, malformed_record};
use crate::mvcc::layout::record::{KeyValue, Record, key_of};
use crate::mvcc::read::contents::{Contents, decode_head};
use crate::mvcc::{Head, Revision, Store, StoredRecord, SystemBucket, View, Write};
use crate::thresholds::EXPORT_SLICE_KEYS;

/// A record as etcd stores it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EtcdRecord<'v> {
    /// The revision of the change.
    pub revision: Revision,
    /// The key was deleted.
    pub tombstone: bool,
    /// The encoded `mvccpb.KeyValue`. For a deletion it has only the key.
    pub stored: &'v [u8],
}

/// Verified copies of all records of a view, ascending. They are correct however long the caller takes between two.
pub struct ExportedRecords<'v> {
    records: Box<LayeredRecords<'v>>,
    /// The bump record's revision until it is returned; see [`Store::bump_revision`].
    bump: Option<Revision>,
    /// The current record of `records` is not returned yet, because the bump record came before it.
    is_pending: bool,
}

/// The old states, and then the history that is complete.
struct LayeredRecords<'v> {
    contents: Contents<'v>,
    old_states: OldStates,
    old_records: CopiedRecords<'v>,
    /// From the oldest change on.
    history: CopiedRecords<'v>,
    /// The revision of the current record, and whether it is a tombstone. `None` at the end.
    current: Option<(Revision, bool)>,
    /// Its bytes.
    stored: Vec<u8>,
    buffer: Vec<u8>,
}

// An export in steps moves between threads.
const _: () = {
    const fn assert_send<T: Send>() {}
    assert_send::<ExportedRecords<'_>>();
};

impl View {
    /// All records that are not obsolete, for a snapshot or a backup. It sorts the old keys, in an eighth of the memory
    /// and beyond that in a temporary file.
    pub fn export_records(&self) -> Result<ExportedRecords<'_>, Error> {
        let contents = self.contents();
        let records = Box::new(LayeredRecords::new(contents));
        Ok(ExportedRecords { records, bump: contents.bump()?, is_pending: false })
    }

    /// Calls `each` with a verified copy of every entry of a system bucket, in the order of their keys.
    pub fn system_entries<E: From<Error>>(
        &self,
        bucket: SystemBucket,
        each: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        self.contents().system_entries(bucket, each)
    }

    /// Like [`View::system_entries`], in [`Steps`].
    pub async fn system_entries_in_steps<E: From<Error>>(
        &self,
        bucket: SystemBucket,
        mut each: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut steps = Steps::default();
        let mut cursor = self.contents().copying_cursor(bucket.bucket());
        let mut found = cursor.seek(&[])?;
        while found {
            cursor.load()?;
            each(cursor.key(), cursor.value())?;
            steps.add(cursor.key().len() + cursor.value_len()).await;
            found = cursor.next()?;
        }
        Ok(())
    }
}

impl ExportedRecords<'_> {
    /// Does a short part of the sorting that must precede the next record. Returns false if there was none to do. Only a
    /// caller that works in [`Steps`] needs this.
    #[inline]
    pub fn prepare(&mut self) -> Result<bool, Error> {
        self.records.prepare()
    }

    /// The next record.
    pub fn try_next(&mut self) -> Result<Option<EtcdRecord<'_>>, Error> {
        if !std::mem::take(&mut self.is_pending) {
            self.records.advance()?;
        }
        let next = self.records.current();
        base::threads::pace_item(next.as_ref().map_or(0, |next| next.stored.len()));

        if let Some(revision) = self.bump
            && next.as_ref().is_none_or(|next| revision < next.revision)
        {
            self.bump = None;
            self.is_pending = true;
            return Ok(Some(EtcdRecord { revision, tombstone: false, stored: &[] }));
        }
        Ok(next)
    }
}

impl Contents<'_> {
    /// Whether a key has changed after its exported record of `revision`. Unlike a get, it
    /// never reads the base, because each later change has left a head.
    pub fn has_later_change(&self, key: &[u8], revision: Revision) -> Result<bool, Error> {
        let Some(head) = self.head(key)? else { return Ok(false) };
        Ok(decode_head(key, head)?.revision() > revision)
    }
}

impl<'v> LayeredRecords<'v> {
    fn new(contents: Contents<'v>) -> Self {
        let revisions = Revision::default()..Revision::new(contents.oldest_change(), 0);
        let copy = |_: &Contents<'_>, record: StoredRecord<'_>, out: &mut Vec<u8>| {
            out.extend_from_slice(record.event);
            Ok(())
        };
        LayeredRecords {
            contents,
            old_states: OldStates::new(contents.compact_revision(), revisions, copy),
            old_records: contents.copied_records(Revision::default()),
            history: contents.copied_records(contents.base().limit()),
            current: None,
            stored: Vec::new(),
            buffer: Vec::new(),
        }
    }

    fn prepare(&mut self) -> Result<bool, Error> {
        let needs_scan = self.old_states.needs_scan();
        if needs_scan {
            self.old_states.scan_slice(&self.contents, EXPORT_SLICE_KEYS.get())?;
        }
        Ok(needs_scan)
    }

    fn current(&self) -> Option<EtcdRecord<'_>> {
        self.current.map(|(revision, tombstone)| EtcdRecord { revision, tombstone, stored: &self.stored })
    }

    fn advance(&mut self) -> Result<(), Error> {
        while self.prepare()? {}
        let LayeredRecords { contents, old_states, old_records, history, current, stored, buffer } = self;
        if let Some((revision, taken)) = old_states.take(contents, old_records, stored)? {
            let record = StoredRecord { revision, event: stored };
            if matches!(taken, Taken::Summary) && record.plain().is_none() {
                contents.read_record(record, buffer)?;
                std::mem::swap(stored, buffer);
            }
            *current = Some((revision, false));
            return Ok(());
        }

        *current = None;
        let compact = contents.compact_revision();
        while current.is_none() {
            history.advance()?;
            let Some(record) = history.current()? else { break };
            if record.revision.main > compact || contents.verifying().is_last_change(&record, compact)? {
                let record = if record.is_blind() {
                    contents.verifying().with_exact_numbers(record, buffer)?
                } else {
                    record
                };
                stored.clear();
                stored.extend_from_slice(to_etcd(&record)?.stored);
                *current = Some((record.revision, record.is_tombstone()));
            }
        }
        Ok(())
    }
}

fn to_etcd<'r>(record: &Record<'r>) -> Result<EtcdRecord<'r>, Error> {
    let revision = record.revision;
    let tombstone = record.is_tombstone();
    let stored = record.stored().ok_or_else(|| malformed_record(revision))?;
    Ok(EtcdRecord { revision, tombstone, stored })
}

impl Store {
    /// Imports a record from another store's history. Revisions must ascend and may have gaps, as after a compaction. A
    /// record that etcd could not have stored is an error, after which the store must be discarded.
    pub fn import_record(&mut self, record: EtcdRecord<'_>) -> Result<(), Error> {
        let EtcdRecord { revision, tombstone, stored } = record;
        if revision.main < self.revision() || revision.sub < 0 {
            return Err(inconsistent(format_args!("{revision:?} follows revision {}", self.revision())));
        }
        if stored.is_empty() && !tombstone {
            return self.bump_revision(revision.main);
        }

        let mut write = self.begin();
        if tombstone {
            let key = key_of(stored).ok_or_else(|| malformed_record(revision))?;
            write.import_tombstone(revision, key)?;
        } else {
            let kv = KeyValue::parse(stored).ok_or_else(|| malformed_record(revision))?;
            let KeyValue { key, create, modified, version, value, is_compressed, lease } = kv;
            let has_valid_numbers =
                modified == revision.main && (1..=modified).contains(&create) && version >= 1;
            if is_compressed || !has_valid_numbers {
                return Err(malformed_record(revision));
            }
            // The head comes from the record, because the key's earlier records may have been compacted.
            let head = Head { create, modified, sub: revision.sub, version, lease };
            write.put_as(key, value, |_, _| head)?;
        }
        write.finish_at(revision.main);
        Ok(())
    }

    /// Raises the current revision without changing any key.
    pub fn raise_revision(&mut self, revision: i64) {
        self.working.state.revision = self.working.state.revision.max(revision);
    }
}

impl Write<'_> {
    /// Imports a tombstone. Its key may be unknown, because compaction drops the records before a tombstone that it
    /// keeps.
    fn import_tombstone(&mut self, revision: Revision, key: &[u8]) -> Result<(), Error> {
        let tree_key = self.tree_key(key)?;
        let (previous, descent) = self.find_head(key, &tree_key)?;
        if previous.stored.is_none() {
            fault!(Mutant::FirstTombstoneLost, return Ok(()));
        }

        self.begin_change()?;
        if let Some(prev) = previous.head {
            self.detach(key, &prev)?;
        }
        self.write_change(key, &descent, &previous, Head::of_tombstone(revision), None)
    }
}
