//! Export and import of the history in etcd's record format.

use base::mutants::fault;

use super::Steps;
use super::copied_records::CopiedRecords;
use crate::error::Error;
use crate::mvcc::inconsistencies::{inconsistent, malformed_record};
use crate::mvcc::layout::record::{KeyValue, Record, key_of};
use crate::mvcc::read::contents::Contents;
use crate::mvcc::{Head, Revision, Store, SystemBucket, View, Write};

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
    records: CopiedRecords<'v>,
    /// The bump record's revision until it is returned; see [`Store::bump_revision`].
    bump: Option<Revision>,
    /// The current record of `records` is not returned yet, because the bump record came before it.
    is_pending: bool,
}

// An export in steps moves between threads.
const _: () = {
    const fn assert_send<T: Send>() {}
    assert_send::<ExportedRecords<'_>>();
};

impl View {
    /// All stored records, for a snapshot or a backup. Obsolete records appear until compaction has dropped them.
    pub fn export_records(&self) -> Result<ExportedRecords<'_>, Error> {
        let records = self.contents().copied_records(Revision::default());
        Ok(ExportedRecords { records, bump: self.contents().bump()?, is_pending: false })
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
    /// The next record.
    pub fn try_next(&mut self) -> Result<Option<EtcdRecord<'_>>, Error> {
        if self.is_pending {
            self.is_pending = false;
        } else {
            self.records.advance()?;
        }
        let next = self.records.current()?;
        base::threads::pace_item(next.as_ref().map_or(0, |next| next.event().len()));

        if let Some(revision) = self.bump
            && next.as_ref().is_none_or(|next| revision < next.revision)
        {
            self.bump = None;
            self.is_pending = true;
            return Ok(Some(EtcdRecord { revision, tombstone: false, stored: &[] }));
        }
        next.as_ref().map(to_etcd).transpose()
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
        self.state.revision = self.state.revision.max(revision);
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

// The empty record that a restore with `--bump-revision` leaves in etcd's history.
//
// No request returns this record, but etcd treats it as a live key. So it is part of every hash and snapshot until the
// next such restore. Graven stores only its revision.

const KEY: &[u8] = b"bump";

impl Store {
    /// Raises the revision like a restore with `--bump-revision`. The caller compacts at `revision`, or records
    /// which revisions it has skipped.
    pub fn bump_revision(&mut self, revision: i64) -> Result<(), Error> {
        self.raise_revision(revision);
        self.system_put(SystemBucket::Meta, KEY, &revision.to_be_bytes())
    }
}

impl Contents<'_> {
    /// The revision of the empty record of the last [`Store::bump_revision`].
    pub(in crate::mvcc) fn bump(&self) -> Result<Option<Revision>, Error> {
        let Some(stored) = self.system_get(SystemBucket::Meta, KEY)? else { return Ok(None) };
        let main =
            stored.try_into().map_err(|_| inconsistent(format_args!("the bumped revision is malformed")))?;
        Ok(Some(Revision::new(i64::from_be_bytes(main), 0)))
    }
}
