//! Loads the pages that entries will touch, many at a time, so that apply does not fault on them one by one.
//!
//! A fetch thread does that while the log writes the entries. Apply does it again just before them, which covers replay
//! and a fetch that is late. Both read the published state and change nothing. They run only shortly after some read
//! went to the device, so a cached store does not pay for decoding each entry again.
//!
//! Entries are applied in order, so a late fetch delays the writes of cached keys too. Therefore the member that receives
//! a write also loads its pages before it proposes it (`services/admission.rs`).

use std::cell::Cell;
use std::sync::Arc;

use api::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};
use bytes::Bytes;
use engine::{Contents, Error, KeyRange, Reader, SystemBucket, View};
use prost::Message;
use state::auth::Access;
use state::kv::{Op, Operation, Path, Proposal, Step, Txn};

use crate::fetch_threads::FetchThreads;
use crate::kv::{Projection, passes_filters};

/// Prefetching ends after this many entries without a read from the device.
const ACTIVE_ENTRIES: usize = 1024;
/// The most entries of one job, and the most jobs at a time. Apply fetches the rest itself.
const MAX_JOB_ENTRIES: usize = 512;
const MAX_JOBS: usize = 8;
/// The keys that are fetched at the start of a range.
const RANGE_KEYS: usize = 64;

thread_local! {
    static CACHE_CHECKS: CacheChecks = CacheChecks::default();
}

#[derive(Clone)]
pub(super) struct Prefetcher {
    reader: Reader,
    threads: Arc<FetchThreads>,
    seen_reads: Cell<u64>,
    entries_left: Cell<usize>,
    /// Each job has a weak reference.
    jobs: Arc<()>,
}

impl Prefetcher {
    pub(super) fn new(reader: Reader, threads: Arc<FetchThreads>) -> Prefetcher {
        Prefetcher { reader, threads, seen_reads: 0.into(), entries_left: 0.into(), jobs: Arc::default() }
    }

    /// Does not wait.
    pub(super) fn start<'p>(&self, proposals: impl Iterator<Item = &'p Bytes>) {
        // Only apply knows the callers, and watchers often need the previous values too.
        let proposals = self.select(proposals.map(|proposal| (proposal, true)));
        if !proposals.is_empty() && Arc::weak_count(&self.jobs) < MAX_JOBS {
            let (reader, job) = (self.reader.clone(), Arc::downgrade(&self.jobs));
            self.threads.run(None, move || {
                fetch(&reader, proposals);
                drop(job);
            });
        }
    }

    /// Waits for the pages. Each proposal comes with whether a response is built for it.
    pub(super) fn finish<'p>(&self, proposals: impl Iterator<Item = (&'p Bytes, bool)>) {
        let proposals = self.select(proposals);
        if !proposals.is_empty() {
            fetch(&self.reader, proposals);
        }
    }

    fn select<'p>(&self, proposals: impl Iterator<Item = (&'p Bytes, bool)>) -> Vec<(Bytes, bool)> {
        let reads = self.reader.device_read_count();
        if self.seen_reads.replace(reads) != reads {
            self.entries_left.set(ACTIVE_ENTRIES);
        }
        let proposals = proposals.take(self.entries_left.get().min(MAX_JOB_ENTRIES));
        let selected: Vec<_> = proposals.map(|(proposal, responds)| (proposal.clone(), responds)).collect();
        self.entries_left.set(self.entries_left.get() - selected.len());
        selected
    }
}

/// The operation of a request, if that writes single keys and needs a page from the device. While writes find their pages
/// cached, only a sample of them is checked.
#[inline]
pub(crate) fn uncached_write(reader: &Reader, access: Access<'_>) -> Option<Operation> {
    if !matches!(access, Access::Put(_) | Access::DeleteRange(_) | Access::Txn(_)) || !reader.is_cold() {
        return None;
    }
    if !CACHE_CHECKS.with(CacheChecks::select_next) {
        return None;
    }
    let view = reader.view();
    let operation = check_write(&view, access);
    // In a file that exceeds the memory, any write may miss a page.
    if operation.is_some() || view.contents().exceeds_memory() {
        CACHE_CHECKS.with(CacheChecks::reset);
    }
    operation
}

fn check_write(view: &View, access: Access<'_>) -> Option<Operation> {
    let misses = |op| view.contents().if_cached(|contents| read_for(contents, &op, true)).is_err();
    match access {
        Access::Put(put) => misses(Op::Put(put.clone())).then_some(Operation::Put),
        Access::DeleteRange(delete) if delete.range_end.is_empty() => {
            misses(Op::DeleteRange(delete.clone())).then_some(Operation::DeleteRange)
        }
        Access::Txn(txn) if !txn.is_read_only() && txn.has_only_single_keys() => view
            .contents()
            .if_cached(|contents| read_for_txn(contents, txn, true))
            .is_err()
            .then_some(Operation::Txn),
        _ => None,
    }
}

/// Waits for the pages of a request that is not yet proposed.
pub(crate) fn fetch_write(reader: &Reader, operation: Operation, body: Bytes) {
    fetch_requests(reader, decode(operation, body).map(|request| (request, true)).into_iter().collect());
}

enum Request {
    Single(Op),
    Txn(Txn),
}

fn decode(operation: Operation, body: Bytes) -> Option<Request> {
    match operation {
        Operation::Put => PutRequest::decode(body).ok().map(Op::Put).map(Request::Single),
        Operation::DeleteRange => {
            DeleteRangeRequest::decode(body).ok().map(Op::DeleteRange).map(Request::Single)
        }
        // The comparison of a range may take any time.
        Operation::Txn => {
            Txn::decode_committed(body).ok().filter(Txn::has_only_single_keys).map(Request::Txn)
        }
        _ => None,
    }
}

fn fetch(reader: &Reader, proposals: Vec<(Bytes, bool)>) {
    let requests = proposals.into_iter().filter_map(|(proposal, responds)| {
        let Proposal { operation, body, .. } = Proposal::decode(proposal).ok()?;
        Some((decode(operation, body)?, responds))
    });
    fetch_requests(reader, requests.collect());
}

fn fetch_requests(reader: &Reader, requests: Vec<(Request, bool)>) {
    reader.view().contents().fetch_each(requests, |contents, (request, responds)| match request {
        Request::Single(op) => read_for(contents, op, *responds),
        Request::Txn(txn) => read_for_txn(contents, txn, *responds),
    });
}

fn read_for_txn(contents: Contents<'_>, txn: &Txn, responds: bool) -> Result<(), Error> {
    let mut result = Ok(());
    for step in Path::of(contents, txn)?.steps() {
        if let Step::Run(op) = step {
            result = result.and(read_for(contents, op, responds));
        }
    }
    result
}

fn read_for(contents: Contents<'_>, op: &Op, responds: bool) -> Result<(), Error> {
    let (key, needs_value) = match op {
        Op::Put(put) => {
            contents.read_pages_to_change(&put.key, put.lease)?;
            if put.lease != 0 {
                contents.system_get(SystemBucket::Lease, &put.lease.to_be_bytes())?;
            }
            (&put.key, put.ignore_value || (put.prev_kv && responds))
        }
        Op::DeleteRange(delete) if delete.range_end.is_empty() => {
            contents.read_pages_to_change(&delete.key, 0)?;
            (&delete.key, delete.prev_kv && responds)
        }
        Op::DeleteRange(delete) => {
            // A range looks up the records of its keys by itself.
            let keys = contents.range(&KeyRange::from_etcd(delete.key.clone(), delete.range_end.clone()), 0);
            let mut keys = if delete.prev_kv && responds { keys } else { keys.heads_only() };
            keys = keys.with_record_limit(RANGE_KEYS);
            return (0..RANGE_KEYS).try_for_each(|_| keys.try_next().map(drop));
        }
        Op::Range(range) if responds && !range.count_only => return read_for_range(contents, range),
        Op::Range(_) | Op::Txn(_) | Op::Unknown => return Ok(()),
    };
    if needs_value && let Some(item) = contents.get(key, 0)? {
        item.stored_record()?;
    }
    Ok(())
}

/// Reads the first key of a range. Apply reports an invalid revision.
fn read_for_range(contents: Contents<'_>, range: &RangeRequest) -> Result<(), Error> {
    if let Ok(at) = contents.check(range.revision)
        && let Some(item) = contents.get(&range.key, at)?
        && Projection::of(range) != Projection::Key
        && passes_filters(range, &item.head)
    {
        item.stored_record()?;
    }
    Ok(())
}

/// After this many cached writes in a row, only a sample is checked.
const MIN_CACHED_WRITES: u64 = 4096;
/// The sample has one of this many writes. It is prime, so that it does not follow a short cycle of requests.
const SAMPLE_INTERVAL: u64 = 17;

/// Decides which writes an event loop checks for missing pages, while some reads go to the device.
///
/// A check takes about a tenth of a put's CPU time. It is useless if only other requests miss pages, such as gets of old
/// values. A write that misses a page without a check reads it later, and delays the writes after it.
#[derive(Default)]
pub(super) struct CacheChecks {
    /// The writes since the last reset.
    writes: Cell<u64>,
}

impl CacheChecks {
    /// Counts a write, and returns whether to check it.
    pub(super) fn select_next(&self) -> bool {
        let earlier = self.writes.get();
        self.writes.set(earlier + 1);
        earlier < MIN_CACHED_WRITES || earlier.is_multiple_of(SAMPLE_INTERVAL)
    }

    /// Selects every write again.
    pub(super) fn reset(&self) {
        self.writes.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_many_cached_writes_only_a_sample_is_checked_until_a_reset() {
        let checks = CacheChecks::default();
        for _ in 0..2 {
            assert!((0..MIN_CACHED_WRITES).all(|_| checks.select_next()));
            assert_eq!((0..10 * SAMPLE_INTERVAL).filter(|_| checks.select_next()).count(), 10);
            checks.reset();
        }
    }
}
