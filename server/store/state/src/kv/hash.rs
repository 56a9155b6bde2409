//! `Hash` and `HashKV`, which compare members with each other and with etcd.

use std::sync::{Mutex, MutexGuard, PoisonError};

use api::etcdserverpb::{HashKvResponse, HashResponse};
use engine::{HashKv, HashProgress, KeyRange, Reader, RevisionError, View};
use grpc::Status;

use super::Failure;

/// etcd keeps the same number.
const MAX_HASHES: usize = 10;

/// The hash of an empty history: the CRC-32C of the bytes `key`.
const EMPTY_HASH: u32 = 1_084_519_789;

/// The hashes computed at recent compactions. `HashKV` at exactly such a revision returns the cached hash, so members
/// are comparable regardless of how many records they have removed.
#[derive(Debug, Default)]
pub struct CompactionHashes {
    kept: Mutex<Vec<HashKv>>,
    /// See [`CompactionHashes::before_compaction`].
    of_empty_store: Mutex<Vec<HashKv>>,
}

impl CompactionHashes {
    fn kept(&self) -> MutexGuard<'_, Vec<HashKv>> {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn of_empty_store(&self) -> MutexGuard<'_, Vec<HashKv>> {
        self.of_empty_store.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The hash of a member that has not yet applied the compaction at `revision`, if it may differ from the cached one.
    /// As in etcd, it does if that revision deleted the last key.
    pub fn before_compaction(&self, revision: i64) -> Option<HashKv> {
        self.of_empty_store().iter().rfind(|hash| hash.revision == revision).copied()
    }

    /// Computes and caches the hash for a compaction at `revision`. `before` is the state before the compaction, and no
    /// record is removed meanwhile. Gives up if a snapshot replaces the store.
    pub fn compute(&self, before: View, reader: &Reader, revision: i64) -> Result<(), engine::Error> {
        let mut walk = before.hash_begin_at_compaction(revision)?;
        if is_empty_at(&before, revision)? {
            let (hash, mut hashes) = (before.hash_kv(revision)?, self.of_empty_store());
            hashes.push(hash);
            let surplus = hashes.len().saturating_sub(MAX_HASHES);
            hashes.drain(..surplus);
        }
        let mut view = before;
        let hash = loop {
            match view.hash_slice(&mut walk, SLICE_RECORDS)? {
                HashProgress::Done(hash) => break hash,
                HashProgress::More | HashProgress::Overtaken => match reader.view_after(&view) {
                    Some(newer) => view = newer,
                    None => return Ok(()),
                },
            }
        };
        let mut kept = self.kept();
        // A snapshot is published before `forget` is called, so this check under the lock is enough.
        if reader.view_after(&view).is_none() {
            return Ok(());
        }
        crate::events::storage::compaction_hashed(hash);
        kept.push(hash);
        kept.sort_by_key(|hash| hash.revision);
        let surplus = kept.len().saturating_sub(MAX_HASHES);
        kept.drain(..surplus);
        Ok(())
    }

    /// Clears the hashes after a snapshot replaced the store.
    pub fn forget(&self) {
        self.kept().clear();
    }

    /// The hashes of compactions after `revision`, newest first.
    pub fn after(&self, revision: i64) -> Vec<HashKv> {
        self.kept().iter().rev().filter(|hash| hash.revision > revision).copied().collect()
    }

    /// The hash of the compaction at this revision, if it is kept.
    pub fn at(&self, revision: i64) -> Option<HashKv> {
        self.kept().iter().find(|hash| hash.revision == revision).copied()
    }
}

fn is_empty_at(view: &View, revision: i64) -> Result<bool, engine::Error> {
    Ok(view.contents().count(&KeyRange::all(), revision)? == 0)
}

/// The hash of a member that has since compacted at the view's revision, if it may differ from the view's own. See
/// [`CompactionHashes::before_compaction`].
pub fn hash_after_compaction(view: &View) -> Result<Option<HashKv>, engine::Error> {
    let revision = view.revision();
    is_empty_at(view, revision)?.then(|| view.contents().hash_at_compaction(revision)).transpose()
}

/// The records hashed before switching to a newer view: a few milliseconds.
const SLICE_RECORDS: usize = 4096;

/// After this many restarts, the hash holds one view until it is done.
const MAX_WALKS: usize = 3;

/// Hashes the history in slices, so that no view is held for long. Restarts if a compaction, which may remove the
/// records being hashed, or a snapshot comes in between.
fn walk(reader: &Reader, revision: i64) -> Result<HashKv, Failure> {
    for _ in 0..MAX_WALKS {
        let mut view = reader.view();
        view.check(revision).map_err(to_status)?;
        let mut walk = view.hash_begin(revision)?;
        loop {
            match view.hash_slice(&mut walk, SLICE_RECORDS)? {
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
    view.check(revision).map_err(to_status)?;
    Ok(view.hash_kv(revision)?)
}

/// The `HashKV` response without its header. Reads the whole history unless the hash is cached.
pub fn hash_kv(reader: &Reader, hashes: &CompactionHashes, revision: i64) -> Result<HashKvResponse, Failure> {
    let hash = match hashes.at(revision) {
        Some(hash) => hash,
        // etcd uses a negative revision literally, so no record is included.
        None if revision < 0 => {
            HashKv { hash: EMPTY_HASH, revision, compact_revision: reader.view().compact_revision() }
        }
        None => walk(reader, revision)?,
    };
    Ok(HashKvResponse {
        header: None,
        hash: hash.hash,
        compact_revision: hash.compact_revision,
        hash_revision: hash.revision,
    })
}

/// The `Hash` response without its header. Reads the whole store.
pub fn hash_all(view: &View) -> Result<HashResponse, Failure> {
    Ok(HashResponse { header: None, hash: view.hash_all()? })
}

fn to_status(error: RevisionError) -> Status {
    match error {
        RevisionError::Compacted { .. } => grpc::COMPACTED,
        RevisionError::Future { .. } => grpc::FUTURE_REV,
    }
}
