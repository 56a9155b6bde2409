//! Export and import of the history in etcd's record format.

use mutants::fault;

use super::contents::inconsistent;
use super::record::{KeyValue, key_of};
use super::records::Records;
use super::write::existing;
use super::{Head, Revision, Store, SystemBucket, View, Write};
use crate::error::Error;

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

/// All records of a view, ascending.
pub struct EtcdRecords<'v> {
    records: Records<'v>,
    /// The bump record's revision until it is returned; see `bump.rs`.
    bump: Option<Revision>,
    /// The record to return after the bump record.
    after_bump: Option<EtcdRecord<'v>>,
}

impl View {
    /// All stored records. Obsolete records appear until compaction has dropped them.
    pub fn etcd_records(&self) -> Result<EtcdRecords<'_>, Error> {
        let records = self.contents().records(Revision::default());
        Ok(EtcdRecords { records, bump: self.contents().bump()?, after_bump: None })
    }

    /// Calls `each` with every entry of a system bucket, in the order of their keys.
    pub fn system_entries<E: From<Error>>(
        &self,
        bucket: SystemBucket,
        mut each: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut cursor = self.contents().cursor(bucket.bucket());
        let mut found = cursor.first()?;
        while found {
            each(cursor.key(), cursor.value()?)?;
            found = cursor.next()?;
        }
        Ok(())
    }
}

impl<'v> EtcdRecords<'v> {
    /// The next record.
    pub fn try_next(&mut self) -> Result<Option<EtcdRecord<'v>>, Error> {
        if self.after_bump.is_some() {
            return Ok(self.after_bump.take());
        }
        let next = self.next_stored()?;
        let Some(revision) = self.bump.take_if(|bump| next.is_none_or(|next| *bump < next.revision)) else {
            return Ok(next);
        };
        self.after_bump = next;
        Ok(Some(EtcdRecord { revision, tombstone: false, stored: &[] }))
    }

    fn next_stored(&mut self) -> Result<Option<EtcdRecord<'v>>, Error> {
        let Some(record) = self.records.try_next()? else { return Ok(None) };
        let (revision, tombstone) = (record.revision, record.is_tombstone());
        let stored = record.stored().ok_or_else(|| malformed(revision))?;
        Ok(Some(EtcdRecord { revision, tombstone, stored }))
    }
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
            write.import_tombstone(revision, key_of(stored).ok_or_else(|| malformed(revision))?)?;
        } else {
            let kv = KeyValue::parse(stored).ok_or_else(|| malformed(revision))?;
            let KeyValue { key, create, modified, version, value, lease } = kv;
            if modified != revision.main || !(1..=modified).contains(&create) || version < 1 {
                return Err(malformed(revision));
            }
            let head = Head { create, modified, sub: revision.sub, version, lease };
            write.put_as(key, value, lease, |_, _| head)?;
        }
        write.finish_at(revision.main);
        Ok(())
    }

    /// Publishes, checkpoints and releases memory on this thread. For a caller with exclusive use of the store.
    pub fn checkpoint_now(&mut self) -> Result<(), Error> {
        self.publish();
        if let Some(checkpoint) = self.begin_checkpoint() {
            let done = checkpoint.run(&mut |_| ())?;
            self.end_checkpoint(done)?;
            self.publish();
            while self.release_memory() {}
        }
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
        let entry = self.entry(key)?;
        let (stored, descent) = self.stored(&entry)?;
        #[rustfmt::skip]
        fault!(Mutant::FirstTombstoneLost, if stored.is_none() { return Ok(()) });
        self.begin_change()?;
        if let Some(prev) = existing(&stored) {
            self.detach(key, &prev)?;
        }
        let head = Head { modified: revision.main, sub: revision.sub, ..Head::default() };
        self.append(key, descent, stored, head, None)
    }
}

fn malformed(revision: Revision) -> Error {
    inconsistent(format_args!("the record of revision {revision:?} is malformed"))
}
