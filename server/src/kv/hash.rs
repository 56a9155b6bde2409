//! `Hash` and `HashKV`: numbers by which members, and etcd, can be compared.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use api::etcdserverpb::{HashKvResponse, HashResponse};
use engine::{HashKv, HashProgress, Reader, RevisionError, View};
use front::grpc::{self, Status};

use super::Failure;

/// As many hashes as etcd keeps.
const MAX_HASHES: usize = 10;

/// CRC-32C of the bytes `key`: the hash of no records at all.
const EMPTY_HASH: u32 = 1_084_519_789;

/// Hashes that were computed when history was compacted. `HashKV` at exactly such a revision answers with the one
/// from then, so that members are comparable however far they have come with removing records.
#[derive(Debug, Default)]
pub struct CompactionHashes(Mutex<Vec<HashKv>>);

impl CompactionHashes {
    fn kept(&self) -> MutexGuard<'_, Vec<HashKv>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Computes and keeps the hash for a compaction at `revision`; `before` is the state from before it, and nothing is
    /// dropped meanwhile. There is none if another store takes the place of that one.
    pub(crate) fn compute(&self, before: View, reader: &Reader, revision: i64) -> Result<(), engine::Error> {
        let mut walk = before.hash_begin_at_compaction(revision)?;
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
        // Whoever forgets them has shown readers the other store before.
        if reader.view_after(&view).is_none() {
            return Ok(());
        }
        kept.push(hash);
        kept.sort_by_key(|hash| hash.revision);
        let surplus = kept.len().saturating_sub(MAX_HASHES);
        kept.drain(..surplus);
        Ok(())
    }

    /// They say nothing of the store that readers see now.
    pub(crate) fn forget(&self) {
        self.kept().clear();
    }

    /// Those of compactions after `revision`, the newest first.
    pub(crate) fn after(&self, revision: i64) -> Vec<HashKv> {
        self.kept().iter().rev().filter(|hash| hash.revision > revision).copied().collect()
    }

    /// The hash kept for a revision.
    pub(crate) fn at(&self, revision: i64) -> Option<HashKv> {
        self.kept().iter().find(|hash| hash.revision == revision).copied()
    }
}

/// Records looked at before a newer view is taken: a few milliseconds.
const SLICE_RECORDS: usize = 4096;

/// A compaction may overtake so many walks; then one holds its view until the end.
const MAX_WALKS: usize = 3;

/// Walks the history in slices, so that no view is held for long. When a compaction comes in between, records that the
/// hash is made of may go, and the walk begins anew, as if it had been asked for then. So it does in another store.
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

/// The answer of `HashKV`, without its header. Walks the whole history unless it is kept.
pub(crate) fn hash_kv(
    reader: &Reader,
    hashes: &CompactionHashes,
    revision: i64,
) -> Result<HashKvResponse, Failure> {
    let hash = match hashes.at(revision) {
        Some(hash) => hash,
        // etcd takes a negative revision at its word: no record is that old.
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

/// The answer of `Hash`, without its header. Walks everything.
pub(crate) fn hash_all(view: &View) -> Result<HashResponse, Failure> {
    Ok(HashResponse { header: None, hash: view.hash_all()? })
}

fn to_status(error: RevisionError) -> Status {
    match error {
        RevisionError::Compacted { .. } => grpc::COMPACTED,
        RevisionError::Future { .. } => grpc::FUTURE_REV,
    }
}

/// How large the store is, as the driver last saw it: with what is still in memory, so that it follows the data and
/// not the checkpoints.
#[derive(Debug, Default)]
pub struct StoreSizes {
    file: CachePadded,
    in_use: AtomicU64,
}

/// Looked at for every put, so that it lies apart from what changes with every batch.
#[derive(Debug, Default)]
#[repr(align(128))]
struct CachePadded(AtomicU64);

impl StoreSizes {
    pub(crate) fn set(&self, store: &engine::Store) {
        let (sizes, next) = (store.sizes(), store.checkpoint_due());
        let in_use = sizes.in_use_bytes + next.dirty_bytes as u64;
        // A checkpoint writes beside what it replaces, and the file grows where there is no room for that.
        let file = sizes.file_bytes.max(in_use + next.replaced_bytes);
        if self.file_bytes() != file {
            self.file.0.store(file, Ordering::Relaxed);
        }
        self.in_use.store(in_use, Ordering::Relaxed);
    }

    /// Length of the file in bytes, once it holds everything.
    pub fn file_bytes(&self) -> u64 {
        self.file.0.load(Ordering::Relaxed)
    }

    /// Bytes of it that hold something.
    pub fn in_use_bytes(&self) -> u64 {
        self.in_use.load(Ordering::Relaxed)
    }
}
