//! `HashKV`, which compares members with each other and with etcd.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use api::Rejection;
use base::threads::lock;
use base::thresholds::crossed;
use engine::{HashKv, HashProgress, HashWalk, KeyRange, Reader, RevisionError, View};

use super::Failure;
use crate::thresholds::{HASHED_SLICE_RECORDS, MAX_HASH_WALKS, MAX_HASHED_KEYS, MAX_HASHED_STORE_BYTES};

/// etcd keeps the same number.
const MAX_HASHES: usize = 10;

/// The hash of an empty history: the CRC-32C of the bytes `key`.
const EMPTY_HASH: u32 = 1_084_519_789;

/// A compaction hashes the whole store at once if that has at most [`MAX_HASHED_STORE_BYTES`], and this multiple of the
/// changes.
const CHANGES_FACTOR: u64 = 3;

/// Each compaction adds this to the checksum, so that its upper half also counts the compactions.
const CHECKSUM_STEP: u64 = 1 << 32;

/// The hashes of recent compactions. `HashKV` at exactly such a revision returns that hash, so members are comparable
/// regardless of how many records they have removed.
///
/// A compaction hashes only the changes since the previous one. etcd's hash also covers the older records that remain.
/// Unless those are few, they are read only if that hash is requested, which is possible until the next compaction.
#[derive(Debug, Default)]
pub struct CompactionHashes {
    /// Oldest first.
    kept: Mutex<Vec<Compaction>>,
    /// Held while a requested hash is completed, so that concurrent requests read the store once.
    completing: Mutex<()>,
    obsolete_records: AtomicU64,
    /// The tombstones at the last compact revision, which the next compaction removes.
    kept_tombstones: AtomicU64,
}

#[derive(Clone, Copy, Debug)]
struct Compaction {
    /// The hash of the changes since the previous compaction.
    changes: HashKv,
    /// The bytes that `changes` covers.
    changed_bytes: u64,
    /// See [`CompactionHashes::checksum_at`].
    checksum: u64,
    /// etcd's hash.
    complete: Option<HashKv>,
    /// See [`CompactionHashes::before_compaction`].
    before: Option<HashKv>,
}

impl CompactionHashes {
    fn find(&self, revision: i64) -> Option<Compaction> {
        lock(&self.kept).iter().find(|kept| kept.changes.revision == revision).copied()
    }

    /// The hash of a member that has not yet applied the compaction at `revision`, if it may differ from the cached
    /// one. As in etcd, it does if that revision deleted the last key.
    pub fn before_compaction(&self, revision: i64) -> Option<HashKv> {
        self.find(revision)?.before
    }

    /// Hashes a compaction at `revision`, with reads in proportion to the changes. `before` is the state before the
    /// compaction, and no record is removed meanwhile. Gives up if a snapshot replaces the store.
    pub fn compute(&self, before: View, reader: &Reader, revision: i64) -> Result<(), engine::Error> {
        let mut complete = None;
        let mut uncompacted = None;
        // If no key exists, every older record was deleted by one of the changes. So even the complete hashes read in
        // proportion to the changes.
        if is_empty_at(&before, revision)? {
            complete = Some(before.hash_at_compaction(revision)?);
            uncompacted = Some(before.hash_kv(revision)?);
        }

        let mut walk = before.contents().hash_begin_changes(revision)?;
        let store_bytes = before.data_bytes();
        let mut view = before;
        let Some(changes) = finish(&mut walk, &mut view, reader, i64::MAX)? else { return Ok(()) };
        let changed_bytes = walk.hashed_bytes();
        let (obsolete, tombstones) = walk.obsolete_records();
        let earlier_tombstones = self.kept_tombstones.swap(tombstones, Ordering::Relaxed);
        self.obsolete_records.fetch_add(obsolete + earlier_tombstones, Ordering::Relaxed);

        // The older records are hashed at once only if that is cheap. The first compaction has none.
        let is_first = changes.compact_revision < 0;
        let is_cheap = is_first || has_few_older_records(&view, store_bytes, changed_bytes)?;
        if complete.is_none() && is_cheap {
            let mut walk = view.contents().hash_begin_before_changes(changes, changed_bytes)?;
            complete = finish(&mut walk, &mut view, reader, i64::MAX)?;
        }

        let mut kept = lock(&self.kept);
        // A snapshot is published before `forget` is called, so this check under the lock is enough.
        if reader.view_after(&view).is_none() {
            return Ok(());
        }
        match complete {
            Some(hash) => crate::events::storage::compaction_hashed(hash),
            None => crate::events::storage::changes_hashed(changes),
        }

        let previous_checksum = kept.last().map_or(0, |last| last.checksum);
        let checksum = previous_checksum.wrapping_add(CHECKSUM_STEP | u64::from(changes.hash));
        kept.push(Compaction { changes, changed_bytes, checksum, complete, before: uncompacted });
        kept.sort_by_key(|kept| kept.changes.revision);
        let surplus = kept.len().saturating_sub(MAX_HASHES);
        kept.drain(..surplus);
        Ok(())
    }

    /// etcd's hash of the compaction at `revision`. Reads the older records unless that was done. `None` if the
    /// compaction is not kept, or if a later one may have removed these records.
    fn complete(&self, reader: &Reader, revision: i64) -> Result<Option<HashKv>, engine::Error> {
        let Some(Compaction { changes, changed_bytes, complete: None, .. }) = self.find(revision) else {
            return Ok(self.at(revision));
        };

        let _completing = lock(&self.completing);
        let mut view = reader.view();
        // Another request may have completed the hash while this one waited for the lock.
        let cached = self.at(revision);
        if cached.is_some() || view.compact_revision() > revision {
            return Ok(cached);
        }

        let mut walk = view.contents().hash_begin_before_changes(changes, changed_bytes)?;
        let Some(hash) = finish(&mut walk, &mut view, reader, revision)? else { return Ok(None) };
        if let Some(kept) = lock(&self.kept).iter_mut().find(|kept| kept.changes == changes) {
            crate::events::storage::compaction_hashed(hash);
            kept.complete = Some(hash);
        }
        Ok(Some(hash))
    }

    /// The records that the compactions hashed since the last call remove. The sweep deletes most of them unread, so
    /// only the hash can count them.
    pub(crate) fn take_obsolete_records(&self) -> u64 {
        self.obsolete_records.swap(0, Ordering::Relaxed)
    }

    /// Clears the hashes after a snapshot replaced the store.
    pub fn forget(&self) {
        lock(&self.kept).clear();
    }

    /// The complete hashes of compactions after `revision`, newest first.
    pub fn after(&self, revision: i64) -> Vec<HashKv> {
        lock(&self.kept)
            .iter()
            .rev()
            .filter_map(|kept| kept.complete)
            .filter(|hash| hash.revision > revision)
            .collect()
    }

    /// The hash of the compaction at this revision, if it is kept and complete.
    pub fn at(&self, revision: i64) -> Option<HashKv> {
        self.find(revision)?.complete
    }

    /// The sum of the hashes of all changes that this member has compacted up to `revision`, since its start or its
    /// last snapshot from a peer. The difference between two members' sums stays the same while they compact the same
    /// changes.
    pub fn checksum_at(&self, revision: i64) -> Option<u64> {
        Some(self.find(revision)?.checksum)
    }

    /// The hash of the changes and [`CompactionHashes::checksum_at`] of each compaction after `revision`, newest first.
    pub fn checksums_after(&self, revision: i64) -> Vec<(HashKv, u64)> {
        let kept = lock(&self.kept);
        let all = kept.iter().rev().map(|kept| (kept.changes, kept.checksum));
        all.filter(|(changes, _)| changes.revision > revision).collect()
    }
}

/// Runs a walk to its end, and moves on to newer views unless they are compacted beyond `max_compact`. `None` if a
/// snapshot replaces the store, or if the store needs the pages of the older view.
fn finish(
    walk: &mut HashWalk,
    view: &mut View,
    reader: &Reader,
    max_compact: i64,
) -> Result<Option<HashKv>, engine::Error> {
    loop {
        match view.hash_slice(walk, HASHED_SLICE_RECORDS.get())? {
            HashProgress::Done(hash) => return Ok(Some(hash)),
            HashProgress::Overtaken => return Ok(None),
            HashProgress::More => {
                crossed!(HASHED_SLICE_RECORDS);
            }
        }
        let Some(newer) = reader.view_after(view) else { return Ok(None) };
        if newer.compact_revision() <= max_compact {
            *view = newer;
        } else if view.is_expired() {
            return Ok(None);
        }
    }
}

fn has_few_older_records(view: &View, store_bytes: u64, changed_bytes: u64) -> Result<bool, engine::Error> {
    if store_bytes > MAX_HASHED_STORE_BYTES.get() + CHANGES_FACTOR * changed_bytes {
        crossed!(MAX_HASHED_STORE_BYTES);
        return Ok(false);
    }
    let keys = view.contents().count_at_most(&KeyRange::all())?;
    if keys > MAX_HASHED_KEYS.get() {
        crossed!(MAX_HASHED_KEYS);
        return Ok(false);
    }
    Ok(true)
}

fn is_empty_at(view: &View, revision: i64) -> Result<bool, engine::Error> {
    Ok(!view.contents().has_keys_at(revision)?)
}

/// The hash of a member that has since compacted at the view's revision, if it may differ from the view's own. See
/// [`CompactionHashes::before_compaction`].
pub fn hash_after_compaction(view: &View) -> Result<Option<HashKv>, engine::Error> {
    let revision = view.revision();
    if !is_empty_at(view, revision)? {
        return Ok(None);
    }
    let hash = view.contents().hash_at_compaction(revision)?;
    Ok(Some(hash))
}

/// Hashes the history in slices, so that no view is held for long. Restarts if a compaction, which may remove the
/// records being hashed, or a snapshot comes in between.
fn walk(reader: &Reader, revision: i64) -> Result<HashKv, Failure> {
    for _ in 0..MAX_HASH_WALKS.get() {
        let mut view = reader.view();
        view.check(revision).map_err(rejection)?;
        let mut walk = view.hash_begin(revision)?;
        loop {
            match view.hash_slice(&mut walk, HASHED_SLICE_RECORDS.get())? {
                HashProgress::Done(hash) => return Ok(hash),
                HashProgress::More => match reader.view_after(&view) {
                    Some(newer) => view = newer,
                    None => break,
                },
                HashProgress::Overtaken => break,
            }
        }
    }

    let view = reader.view();
    view.check(revision).map_err(rejection)?;
    crossed!(MAX_HASH_WALKS, let revision = view.revision());
    Ok(view.hash_kv(revision)?)
}

/// The hash for `HashKV`. Reads the whole history unless the hash is cached.
pub fn hash_kv(reader: &Reader, hashes: &CompactionHashes, revision: i64) -> Result<HashKv, Failure> {
    match hashes.complete(reader, revision)? {
        Some(hash) => Ok(hash),
        // etcd uses a negative revision literally, so no record is included.
        None if revision < 0 => {
            Ok(HashKv { hash: EMPTY_HASH, revision, compact_revision: reader.view().compact_revision() })
        }
        None => walk(reader, revision),
    }
}

fn rejection(error: RevisionError) -> Rejection {
    match error {
        RevisionError::Compacted { .. } => Rejection::Compacted,
        RevisionError::Future { .. } => Rejection::FutureRevision,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use engine::{Options, OsFile, Store};

    use super::*;

    fn put(store: &mut Store, keys: std::ops::Range<u8>, bytes: usize) {
        for key in keys {
            let mut write = store.begin();
            write.put(&[key], &vec![key; bytes], 0).unwrap();
            write.finish().unwrap();
        }
    }

    /// Returns etcd's hash of the compaction.
    fn compact(store: &mut Store, hashes: &CompactionHashes) -> HashKv {
        store.publish();
        let reader = store.reader();
        let revision = store.revision();
        let expected = reader.view().hash_at_compaction(revision).unwrap();
        hashes.compute(reader.view(), &reader, revision).unwrap();
        store.compact(revision).unwrap();
        while !store.compact_slice(100).unwrap().done {}
        store.publish();
        expected
    }

    #[test]
    fn older_records_are_hashed_on_request_unless_they_are_few() {
        let file = Arc::new(OsFile::new(harness::fake_disk::memory_file()));
        let mut store = Store::open(file, Options::default()).unwrap();
        let hashes = CompactionHashes::default();
        let reader = store.reader();
        let request = |HashKv { revision, .. }| {
            let response = hash_kv(&reader, &hashes, revision).ok()?;
            Some(HashKv { hash: response.hash, revision, compact_revision: response.compact_revision })
        };
        let mut round = |keys, bytes| {
            put(&mut store, keys, bytes);
            let expected = compact(&mut store, &hashes);
            put(&mut store, 2..4, 7);
            store.publish();
            expected
        };
        for (keys, bytes) in [(0..10, 100), (0..1, 100), (10..100, 60_000)] {
            let expected = round(keys, bytes);
            assert_eq!(hashes.at(expected.revision), Some(expected));
        }
        let requested = round(9..12, 5);
        assert_eq!(hashes.at(requested.revision), None);
        assert_eq!(request(requested), Some(requested));
        let missed = round(12..13, 5);
        let last = round(13..14, 5);
        assert_eq!([requested, missed, last].map(request), [Some(requested), None, Some(last)]);
        assert_eq!(hashes.checksums_after(requested.revision).len(), 2);
    }

    #[test]
    fn the_difference_of_checksums_changes_only_with_different_changes_or_a_restart() {
        let mut members = [(); 2].map(|()| {
            let file = Arc::new(OsFile::new(harness::fake_disk::memory_file()));
            (Store::open(file, Options::default()).unwrap(), CompactionHashes::default())
        });
        let mut last = 0;
        for (peer_bytes, restarts, is_same) in
            [(5, false, true), (6, false, false), (5, false, true), (5, true, false), (5, false, true)]
        {
            if restarts {
                members[1].1.forget();
            }
            let mut checksum = |member: usize, bytes| {
                let (store, hashes) = &mut members[member];
                put(store, 0..3, bytes);
                hashes.checksum_at(compact(store, hashes).revision).unwrap()
            };
            let own = checksum(0, 5);
            let peer = checksum(1, peer_bytes);
            assert_eq!(peer.wrapping_sub(own) == last, is_same);
            last = peer.wrapping_sub(own);
        }
    }
}
