//! What a compaction would free, in the bytes that [`Store::data_bytes`](crate::Store::data_bytes) counts.

use crate::error::Error;
use crate::mvcc::inconsistencies::invalid_link;
use crate::mvcc::layout::record::Record;
use crate::mvcc::{Contents, Revision};

/// The result of [`Contents::freed_by_compaction`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FreedBytes {
    /// The revision to compact at.
    pub revision: i64,
    /// What that frees, at least.
    pub bytes: u64,
    /// Tombstones at that revision, which only a compaction at a later one frees. So it is with the entries of the base
    /// that this revision has replaced.
    pub tombstone_bytes: u64,
}

impl Contents<'_> {
    /// The first revision at which a compaction frees `wanted` bytes, or else the current one. The last compaction must
    /// have dropped its records. It reads the history up to the result. The entries of the base are free only after
    /// [`Store::reclaim_base`](crate::Store::reclaim_base).
    pub fn freed_by_compaction(&self, wanted: u64) -> Result<FreedBytes, Error> {
        let compact = self.compact_revision().max(0);
        let mut freed = FreedBytes { revision: compact, bytes: 0, tombstone_bytes: 0 };
        let mut records = self.records(Revision::new(compact, 0));
        while freed.bytes < wanted {
            let record = records.try_next()?;
            let revision = record.map_or(self.revision(), |record| record.revision.main);
            if revision > freed.revision {
                // A compaction at this revision also frees the tombstones of the previous one.
                freed.revision = revision;
                freed.bytes += freed.tombstone_bytes;
                freed.tombstone_bytes = 0;
            }
            let Some(record) = record else { break };
            if record.is_tombstone() {
                freed.tombstone_bytes += record.data_bytes()?;
            }
            if revision <= compact {
                continue;
            }
            match self.replaced_put(&record)? {
                Some(put) if put.is_tombstone() => {}
                // The sweep passes the records below the compact revision, and moves none that is replaced by then.
                Some(put) if (compact..revision).contains(&put.revision.main) => {
                    freed.bytes += put.data_bytes()?
                }
                Some(put) if put.revision.main == revision => freed.tombstone_bytes += put.data_bytes()?,
                _ if record.creates() && !record.is_blind() => {}
                _ => freed.tombstone_bytes += self.entry_bytes_of(&record)?,
            }
        }
        Ok(freed)
    }

    /// The put that `record` has replaced or deleted, unless that is dropped.
    fn replaced_put(&self, record: &Record<'_>) -> Result<Option<Record<'_>>, Error> {
        if record.creates() && !record.is_blind() {
            return Ok(None);
        }
        let Some(link) = record.previous() else { return Ok(None) };
        let previous = link.map_err(|_| invalid_link(record.revision))?;
        self.find_record(previous)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use crate::mvcc::SweepPurpose;
    use crate::tests::memory_file;
    use crate::{Options, Store};

    #[test]
    fn a_compaction_frees_what_was_counted() {
        // An entry has another header than its record, and repeats the key of a record that stays in its extent.
        const MOVED_BYTES: i64 = 1400;
        let rng = &mut ChaCha8Rng::seed_from_u64(1);
        let mut store = Store::open(Arc::new(memory_file()), Options::default()).unwrap();
        for round in 0..100 {
            for _ in 0..rng.random_range(1..6) {
                let mut write = store.begin();
                write.put(b"counter", b"", 0).unwrap();
                for key in (0..8).map(|key| vec![key; 1 + 40 * usize::from(key)]) {
                    match [None, Some(0), Some(300), Some(70_000)].get(rng.random_range(0..6)) {
                        Some(Some(bytes)) => {
                            _ = write.put(&key, &vec![7; *bytes], rng.random_range(0..2) << 60).unwrap()
                        }
                        Some(None) => _ = write.delete(&key).unwrap(),
                        None => {}
                    }
                }
                write.finish().unwrap();
            }
            let wanted = [1, 100_000, u64::MAX][round % 3];
            let freed = store.contents().freed_by_compaction(wanted).unwrap();
            let before = store.data_bytes();
            store.compact(freed.revision).unwrap();
            while !store.compact_slice(100).unwrap().done {}
            store.reclaim_base();
            while store.sweep_here(SweepPurpose::Reclaim).unwrap() {}
            let dropped = before as i64 - store.data_bytes() as i64;
            let counted = freed.bytes as i64;
            assert!(dropped >= counted - MOVED_BYTES, "round {round}: {dropped} for {freed:?}");
            assert!(
                freed.bytes >= wanted || dropped <= counted + freed.tombstone_bytes as i64 + MOVED_BYTES,
                "round {round}: {dropped} for {freed:?}"
            );
        }
    }
}
