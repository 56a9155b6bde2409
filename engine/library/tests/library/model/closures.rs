//! Closures that run again while other transactions and the end of a lease wait for their commit.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::thread::{self, Scope};

use base::thresholds::inherited;
use graven::{Error, LeaseId, Result, Store, Transaction};
use rand::RngExt as _;
use rand::seq::SliceRandom as _;

use super::groups::enqueue;
use super::naive::{Key, Range, Record, Write};
use super::transactions::{try_write_to, write_to};
use super::{TTL, Test, to_batch};
use crate::setup::with_effects;

/// Each queued transaction changes this key, so the first attempt of a closure has a conflict.
const CONTENDED: &[u8] = b"contended";
const RESULT: &[u8] = b"result";

enum Queued {
    Transaction(Vec<Write>),
    Revocation(LeaseId),
}

enum Read {
    Get(Key),
    Scan(Range),
    Count(Range),
}

/// The values that a read has returned, or their number.
type Found = Vec<Vec<u8>>;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Ending {
    Value,
    Error,
    Commit,
}

impl Read {
    fn real(&self, txn: &Transaction) -> Result<Found> {
        match self {
            Read::Get(key) => txn.get(key).map(Vec::from_iter),
            Read::Scan(range) => txn.range(range.real()).map(|pair| pair.map(|(_, value)| value)).collect(),
            Read::Count(range) => txn.count(range.real()).map(|count| vec![count.to_be_bytes().into()]),
        }
    }

    fn expected(&self, state: &BTreeMap<Key, Record>) -> Found {
        let values = |range: &Range| -> Found {
            state
                .iter()
                .filter(|(key, _)| range.contains(key))
                .map(|(_, record)| record.value.to_vec())
                .collect()
        };
        match self {
            Read::Get(key) => values(&Range::Key(key.clone())),
            Read::Scan(range) => values(range),
            Read::Count(range) => vec![(values(range).len() as u64).to_be_bytes().into()],
        }
    }
}

impl Test<'_> {
    /// What a closure has read in its last attempt must be one revision, with or without a commit.
    pub(super) fn use_closure(&mut self, store: &Store) {
        // A closure that becomes exclusive would wait for the blocked queue.
        if !self.has_queue_alone() || self.environment.features.buffer_bytes.is_some() {
            return;
        }
        let lease = store.grant_lease(TTL).unwrap();
        let key = self.inputs.key();
        self.model.leases.insert(lease);
        let leased = [Write::Put(key.clone(), b"leased"[..].into(), Some(lease))];
        assert_eq!(store.put_with_lease(&key, "leased", lease), self.apply(&leased));
        self.free_memory(store);

        let queue = self.queue(lease);
        let reads = self.reads(key);
        let began = self.model.revision();
        let ending = [Ending::Value, Ending::Error, Ending::Commit][self.inputs.0.random_range(0..3)];
        let mut found = Vec::new();
        let mut attempts = 0;
        let (result, results) = thread::scope(|scope| {
            // It keeps all later requests in the queue, until it is dropped.
            let mut block = Some(store.member().begin_exclusive().unwrap());
            let threads: Vec<_> = queue.iter().map(|queued| submit(scope, store, queued)).collect();
            let result = store.transaction(with_effects(|txn| {
                attempts += 1;
                found = reads.iter().map(|read| read.real(txn)).collect::<Result<_>>()?;
                block.take_if(|_| attempts > 1);
                match ending {
                    _ if attempts == 1 || ending == Ending::Commit => txn.put(RESULT, ""),
                    Ending::Error => Err(Error::EmptyKey),
                    _ => Ok(()),
                }
            }));
            (result, threads.into_iter().map(|thread| thread.join().unwrap()).collect::<Vec<_>>())
        });
        assert_eq!(result, if ending == Ending::Error { Err(Error::EmptyKey) } else { Ok(()) });
        for (queued, result) in queue.iter().zip(results) {
            match queued {
                Queued::Transaction(writes) => assert_eq!(result, self.apply(writes)),
                Queued::Revocation(lease) => assert_eq!(result, self.end_lease(*lease)),
            }
        }
        let last = self.model.revision();
        let mut revisions = if ending == Ending::Commit { last..=last } else { began..=last };
        let is_found =
            |revision| reads.iter().map(|read| read.expected(self.model.at(revision))).eq(found.clone());
        assert!(
            revisions.any(is_found),
            "attempt {attempts} has read no revision, and ended with {ending:?}"
        );
        if ending == Ending::Commit {
            self.apply(&[Write::Put(RESULT.into(), [].into(), None)]).unwrap();
        }
        assert!(attempts <= 3, "{attempts} attempts");
        self.outcomes.insert(if attempts == 2 { "second attempt" } else { "third attempt" });
    }

    /// A closure of any size, whose first attempt may have read what another thread then changes.
    pub(super) fn use_large_closure(&mut self, store: &Store) {
        let key = self.inputs.key();
        let reads = self.reads(key);
        let other_writes = self.inputs.writes(&self.model, 1..4);
        let mut writes = if self.inputs.0.random() {
            self.inputs.ascending_puts()
        } else {
            self.inputs.writes(&self.model, 1..30)
        };
        writes.push(Write::Put(RESULT.into(), [].into(), None));

        let mut found = Vec::new();
        let mut attempts = 0;
        let result = store.transaction(with_effects(|txn| {
            attempts += 1;
            found = reads.iter().map(|read| read.real(txn)).collect::<Result<_>>()?;
            if attempts == 1 {
                let batch = to_batch(&other_writes);
                let written = thread::scope(|scope| scope.spawn(inherited(|| store.write(&batch))).join());
                assert_eq!(written.unwrap(), self.apply(&other_writes));
            }
            writes.iter().try_for_each(|write| try_write_to(txn, write))
        }));
        assert!(reads.iter().map(|read| read.expected(self.model.now())).eq(found), "attempt {attempts}");
        assert_eq!(result, self.apply(&writes).map(drop));
        if attempts > 1 && self.environment.features.buffer_bytes.is_some() {
            self.outcomes.insert("repeated large closure");
        }
    }

    /// A transaction that deletes a range, or is too large to be pending, would keep the closure from running.
    fn queue(&mut self, lease: LeaseId) -> Vec<Queued> {
        let mut queue = Vec::from_iter(self.inputs.0.random_ratio(2, 3).then_some(Queued::Revocation(lease)));
        for number in 0..self.inputs.0.random_range(1..3) {
            let unique = format!("{} {number}", self.model.revision());
            let mut writes = vec![self.inputs.write(&self.model)];
            writes.retain(|write| matches!(write, Write::Put(..) | Write::Delete(Range::Key(_))));
            writes.push(Write::Put(CONTENDED.into(), unique.as_bytes().into(), None));
            if to_batch(&writes).size_bytes() > graven::MAX_PENDING_BYTES.get() {
                writes.remove(0);
            }
            queue.push(Queued::Transaction(writes));
        }
        queue.shuffle(&mut self.inputs.0);
        queue
    }

    fn reads(&mut self, leased: Key) -> [Read; 3] {
        let from_leased = Range::Bounds(Bound::Included(leased.clone()), Bound::Unbounded);
        let other_key = self.inputs.key();
        let other_range = self.inputs.range();
        let mut read = |key, range| match self.inputs.0.random_range(0..3) {
            0 => Read::Get(key),
            1 => Read::Scan(range),
            _ => Read::Count(range),
        };
        let of_lease = read(leased, from_leased);
        let other = read(other_key, other_range);
        [Read::Get(CONTENDED.into()), of_lease, other]
    }
}

/// Returns when the request is in the queue.
fn submit<'s>(
    scope: &'s Scope<'s, '_>,
    store: &'s Store,
    queued: &Queued,
) -> thread::ScopedJoinHandle<'s, Result<i64>> {
    match queued {
        Queued::Transaction(writes) => {
            let mut txn = store.begin().unwrap();
            writes.iter().for_each(|write| write_to(&mut txn, write));
            enqueue(scope, store, || txn.commit())
        }
        &Queued::Revocation(lease) => enqueue(scope, store, move || store.revoke_lease(lease)),
    }
}
