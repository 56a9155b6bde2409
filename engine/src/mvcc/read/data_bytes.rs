//! The size of the data in a store, as opposed to the size of its file.
//!
//! The file also holds the index of the keys, free pages, pages that wait for a checkpoint, and pages that old views pin.
//! All of those depend on the timing of maintenance, or have no counterpart in etcd's file.

use super::records::{record_in, revision_of};
use crate::error::Error;
use crate::mvcc::layout::extent::{DIR_ENTRY_BYTES, EXTENT_HEADER_BYTES};
use crate::mvcc::layout::record::Record;
use crate::mvcc::layout::state::State;
use crate::mvcc::{Contents, Revision, Store, Working};
use crate::schema;

/// The bytes that a lease counts: a little less than it takes in etcd's file.
const LEASE_BYTES: u64 = 32;

/// The size before compression of the records that the sweep has not passed yet. The lengths of compressed extents
/// do not show it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Recent {
    pub(in crate::mvcc) from: Revision,
    /// Of the records from `from` on, with their directory entries. None of them is dropped.
    pub(in crate::mvcc) bytes: u64,
}

impl Record<'_> {
    /// What this record counts in [`Store::data_bytes`]: its size before compression, with its directory entry.
    #[inline]
    pub(in crate::mvcc) fn data_bytes(&self) -> Result<u64, Error> {
        let event_len = self.as_stored().plain_len()?;
        Ok((self.links_len() + event_len + DIR_ENTRY_BYTES) as u64)
    }
}

impl Recent {
    pub(in crate::mvcc) const NONE: Recent = Recent { from: Revision { main: 0, sub: 0 }, bytes: 0 };

    /// What a record contributes to `bytes`.
    pub(in crate::mvcc) fn bytes_of(self, record: &Record<'_>) -> Result<u64, Error> {
        if record.revision < self.from {
            return Ok(0);
        }
        record.data_bytes()
    }

    /// Removes the records before `to`, which contribute `bytes`.
    pub(in crate::mvcc) fn advance(&mut self, to: Revision, bytes: u64) {
        self.from = self.from.max(to);
        self.bytes = self.bytes.saturating_sub(bytes);
    }
}

impl Working {
    /// Counts the extents that begin after the compact revision, while no value is compressed. Reads one page per
    /// hundred extents.
    pub(in crate::mvcc) fn count_recent(&self) -> Result<Recent, Error> {
        let from = Revision::new(self.state.compact + 1, 0);
        let open = self.contents().open_extent();
        let mut recent = Recent { from: Revision::new(self.state.revision + 1, 0), bytes: 0 };
        let mut add = |first: Revision, bytes: usize| {
            recent.from = recent.from.min(first);
            recent.bytes += bytes as u64;
        };
        let mut cursor = self.tree.cursor(schema::REVISIONS);
        let mut found = cursor.seek(&from.to_key())?;
        while found {
            let first = revision_of(cursor.key())?;
            // The tree may hold an older version of the open extent.
            if open.is_none_or(|open| first < open.first) {
                add(first, cursor.value_len().saturating_sub(EXTENT_HEADER_BYTES));
            }
            found = cursor.next()?;
        }
        if let Some(open) = open.filter(|open| open.first >= from) {
            add(open.first, open.bytes());
        }
        Ok(recent)
    }
}

impl Store {
    /// Bytes of the leases and of the records that compaction has not dropped, published or not, before compression.
    /// etcd's file needs more than this for the same data. Cheap.
    pub fn data_bytes(&self) -> u64 {
        data_bytes(&self.working.state, self.working.tree.bucket(schema::LEASE).root.count)
    }
}

impl Contents<'_> {
    /// A revision from the compact one on, after which the history has at least `bytes`, and little more. `None` if the
    /// history is shorter. Bytes count before compression. In a store without compressed values it reads no records,
    /// and one page per hundred extents. In others it reads the records before or after the result, whichever
    /// have fewer bytes.
    pub fn revision_before_last_bytes(&self, bytes: u64) -> Result<Option<i64>, Error> {
        if let Some(recent) = self.recent() {
            return self.revision_before_last_plain_bytes(recent, bytes);
        }

        // The first pass adds up the extents.
        let mut cursor = self.cursor(schema::REVISIONS);
        let from = Revision::new(self.compact_revision().max(0) + 1, 0).to_key();
        let mut found = cursor.seek(&from)?;
        let mut total = 0;
        while found {
            total += cursor.value_len() as u64;
            found = cursor.next()?;
        }

        // The second pass subtracts the oldest ones while enough remains.
        let mut found = cursor.seek(&from)?;
        let mut revision = None;
        while found && total >= bytes {
            revision = Revision::from_key(cursor.key()).map(|first| first.main - 1);
            total -= cursor.value_len() as u64;
            found = cursor.next()?;
        }
        Ok(revision)
    }

    /// Reads the headers of the records, because one compressed extent may hold many megabytes.
    fn revision_before_last_plain_bytes(&self, recent: Recent, bytes: u64) -> Result<Option<i64>, Error> {
        let is_near_end = bytes < recent.bytes / 2;
        let first_kept = if is_near_end {
            self.search_backward(recent, bytes)?
        } else {
            self.search_forward(recent, bytes)?
        };
        Ok(first_kept.map(|main| main - 1).filter(|revision| *revision >= self.compact_revision()))
    }

    /// The main revision at which the last `bytes` of the history begin.
    fn search_forward(&self, recent: Recent, bytes: u64) -> Result<Option<i64>, Error> {
        let mut records = self.records(recent.from);
        let mut total = recent.bytes;
        let mut main = None;
        while total >= bytes
            && let Some(record) = records.try_next()?
        {
            main = Some(record.revision.main);
            total = total.saturating_sub(recent.bytes_of(&record)?);
        }
        Ok(main)
    }

    /// Like [`Contents::search_forward`], if `recent` has at least `bytes`. It stops at the oldest revision, which may
    /// be a load of any size that no compaction can split.
    fn search_backward(&self, recent: Recent, bytes: u64) -> Result<Option<i64>, Error> {
        let Some(oldest) = self.records(recent.from).try_next()? else { return Ok(None) };
        let mut total = 0;
        let mut last = Revision::END;
        let mut fetched_from = Revision::END;
        while let Some(extent) = self.for_scan().extent_of(last)?.filter(|extent| extent.first <= last) {
            if extent.first <= fetched_from && self.is_cold() {
                fetched_from = self.fetch_extents_before(extent.first)?;
            }
            for index in (0..extent.len()).rev() {
                let record = record_in(&extent, index)?;
                total += recent.bytes_of(&record)?;
                if total >= bytes || record.revision.main <= oldest.revision.main {
                    return Ok(Some(record.revision.main));
                }
            }
            last = match extent.first {
                Revision { main: 0, .. } => break,
                Revision { main, sub: 0 } => Revision::new(main - 1, i64::MAX),
                Revision { main, sub } => Revision::new(main, sub - 1),
            };
        }
        Ok(None)
    }

    /// Reads some of the extents before `end` together. Returns the key of the oldest one.
    fn fetch_extents_before(&self, mut end: Revision) -> Result<Revision, Error> {
        const EXTENTS: usize = 64;
        let mut cursor = self.cursor(schema::REVISIONS);
        let mut keys = Vec::with_capacity(EXTENTS);
        while keys.len() < EXTENTS && cursor.seek_before(&end.to_key())? {
            end = super::records::revision_of(cursor.key())?;
            keys.push(end);
        }
        self.for_scan().fetch_each(keys, |contents, first| contents.extent_of(*first).map(drop));
        Ok(end)
    }
}

pub(in crate::mvcc) fn data_bytes(state: &State, leases: u64) -> u64 {
    state
        .history_bytes
        .saturating_add(state.base.data_bytes)
        .saturating_add(leases.saturating_mul(LEASE_BYTES))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;
    use crate::tests::memory_file;
    use crate::{File, Options, SystemBucket};

    /// The bytes of the records as etcd stores them, and their number.
    fn exported(store: &Store) -> (u64, u64) {
        let view = store.reader().view();
        let mut sum = (0, 0);
        let mut records = view.export_records().unwrap();
        while let Some(record) = records.try_next().unwrap() {
            sum = (sum.0 + record.stored.len() as u64, sum.1 + 1);
        }
        sum
    }

    #[test]
    fn follows_the_records_and_is_counted_in_a_file_of_an_older_release() {
        let rng = &mut ChaCha8Rng::seed_from_u64(1);
        let file: Arc<dyn File> = Arc::new(memory_file());
        let open = || Store::open(Arc::clone(&file), Options::default()).unwrap();
        let mut store = open();
        for round in 0..5 {
            for _ in 0..60 {
                let key = [rng.random_range(0..40)];
                let mut write = store.begin();
                match [None, Some(0), Some(300), Some(5000), Some(70_000)][rng.random_range(0..5)] {
                    Some(bytes) => _ = write.put(&key, &vec![7; bytes], 0).unwrap(),
                    None => _ = write.delete(&key).unwrap(),
                }
                write.finish().unwrap();
            }
            let mut scanned = 0;
            if round == 4 {
                store.compact(store.revision() - 10).unwrap();
                scanned = i64::MAX;
            }
            store.close_as_earlier_release(scanned).unwrap();
            store = open();
            let counted = store.data_bytes();
            // etcd's file has a 17-byte key and a 16-byte header for each record.
            let (bytes, records) = exported(&store);
            assert!((bytes..bytes + 33 * records).contains(&counted), "round {round}: {counted} for {bytes}");

            // The oldest releases store zero.
            store.working.state.history_bytes = 0;
            store.upgrade().unwrap();
            assert_eq!(store.data_bytes(), counted, "round {round}");
            assert_eq!(store.reader().view().data_bytes(), counted, "round {round}");
        }
        let before = store.data_bytes();
        store.system_put(SystemBucket::Lease, b"12345678", b"").unwrap();
        assert_eq!(store.data_bytes(), before + LEASE_BYTES);
    }
}
