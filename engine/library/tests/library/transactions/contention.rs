//! Many threads with transactions on few keys.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use graven::{Batch, Error, Result, Retention, Store, Transaction};
use harness::test_size::sized;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use super::{increment, number};
use crate::held_log::Log;
use crate::setup::{new_store, small, with_effects};

#[test]
fn threads_share_syncs_and_no_closure_runs_more_than_twice() {
    for keys in [1, 32] {
        let (_dir, store, log) = Log::with_store();
        let work = |thread: u8| {
            let mut attempts = 0;
            store
                .transaction(with_effects(|txn| increment(txn, [thread % keys]).map(|_| attempts += 1)))
                .unwrap();
            assert!(attempts <= 2, "{attempts} attempts");
        };
        assert_eq!(log.write_together(&store, 32, work), 2, "{keys} keys");
        thread::scope(|scope| {
            (0..32).for_each(|thread| _ = scope.spawn(move || (0..7).for_each(|_| work(thread))))
        });
        assert_eq!((0..keys).map(|key| number(store.get([key]).unwrap())).sum::<u64>(), 256);
    }
}

#[test]
fn a_closure_does_not_starve_beside_direct_writes() {
    let (_dir, store) = new_store(&small());
    let is_done = AtomicBool::new(false);
    let attempts = thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                while !is_done.load(Ordering::SeqCst) {
                    store.put("hot", [0; 8]).unwrap();
                }
            });
        }
        let count_attempts = |_| {
            let mut attempts = 0;
            let body = |txn: &mut Transaction| {
                let began = store.revision()?;
                attempts += 1;
                if attempts == 1 {
                    harness::test_support::wait_until("the key is written", || {
                        store.revision().unwrap() > began
                    });
                }
                increment(txn, "hot")
            };
            store.transaction(with_effects(body)).map(|_| attempts)
        };
        let attempts: Vec<_> = (0..20).map(count_attempts).collect();
        is_done.store(true, Ordering::SeqCst);
        attempts
    });
    assert_eq!(attempts, vec![Ok(2); 20]);
}

type Pairs = Vec<(Vec<u8>, Vec<u8>)>;

/// A call on keys of one byte, with its result.
enum Call {
    Get(u8, Option<Vec<u8>>),
    /// The first two keys of a range, or the last two.
    Scan(u8, u8, bool, Pairs),
    Put(u8, Vec<u8>),
    Delete(u8, u8),
}

const KEYS: u8 = 6;

fn random_calls(txn: &mut Transaction, seed: u64, marker: &str) -> Result<Vec<Call>> {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let mut calls = Vec::new();
    for _ in 0..4 {
        let key = rng.random_range(0..KEYS);
        let end = rng.random_range(0..=KEYS);
        let is_backward = rng.random();
        calls.push(match rng.random_range(0..20) {
            0..4 => Call::Get(key, txn.get([key])?),
            4..10 => {
                let pairs = txn.range([key]..[end]);
                let pairs: Result<_> =
                    if is_backward { pairs.rev().take(2).collect() } else { pairs.take(2).collect() };
                Call::Scan(key, end, is_backward, pairs?)
            }
            10..16 => txn.put([key], marker).map(|()| Call::Put(key, marker.into()))?,
            16..19 => txn.delete([key]).map(|()| Call::Delete(key, key + 1))?,
            _ => txn.delete_range([key]..[end]).map(|()| Call::Delete(key, end))?,
        });
    }
    txn.put(marker, "").map(|()| calls)
}

/// Returns the revision and the calls of one write, unless it has a conflict.
fn random_write(store: &Store, seed: u64) -> Option<(i64, Vec<Call>)> {
    let marker = format!("marker/{seed}");
    let key = (seed / 8 % u64::from(KEYS)) as u8;
    let calls = match seed % 8 {
        0 => store
            .write(Batch::new().put([key], &marker).put(&marker, ""))
            .map(|_| vec![Call::Put(key, marker.clone().into())]),
        1 => {
            store.write(Batch::new().delete([key]).put(&marker, "")).map(|_| vec![Call::Delete(key, key + 1)])
        }
        2 | 3 => {
            let mut txn = store.begin().unwrap();
            random_calls(&mut txn, seed, &marker).and_then(|calls| txn.commit().map(|_| calls))
        }
        _ => store.transaction(|txn| random_calls(txn, seed, &marker)),
    };
    let revision = store.view().unwrap().entry(&marker).unwrap().map(|entry| entry.mod_revision);
    if seed.is_multiple_of(13) {
        store.compact(store.revision().unwrap()).unwrap();
    }
    match (calls, revision) {
        (Ok(calls), Some(revision)) => Some((revision, calls)),
        (Err(Error::Conflict), None) if matches!(seed % 8, 2 | 3) => None,
        (calls, revision) => panic!("seed {seed}: {:?} at {revision:?}", calls.err()),
    }
}

#[test]
fn concurrent_writes_equal_their_serial_execution_in_the_order_of_revisions() {
    let (_dir, store) = new_store(&small().retention(Retention::None));
    let history: BTreeMap<_, _> = thread::scope(|scope| {
        let work = |thread: u64| {
            (0..sized(50, 300))
                .filter_map(|step| random_write(&store, thread * 301 + step))
                .collect::<Vec<_>>()
        };
        let threads: Vec<_> = (0..12).map(|thread| scope.spawn(move || work(thread))).collect();
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    });
    assert!(history.keys().copied().eq(2..=store.revision().unwrap()));
    let mut model = BTreeMap::<u8, Vec<u8>>::new();
    let pairs = |model: &BTreeMap<u8, Vec<u8>>, start: u8, end: u8| -> Pairs {
        model.range(start..end.max(start)).map(|(key, value)| (vec![*key], value.clone())).collect()
    };
    for (revision, calls) in history {
        for call in calls {
            match call {
                Call::Get(key, found) => assert_eq!(found.as_ref(), model.get(&key), "at {revision}"),
                Call::Scan(start, end, is_backward, found) => {
                    let mut expected = pairs(&model, start, end);
                    if is_backward {
                        expected.reverse();
                    }
                    assert_eq!(found, expected[..expected.len().min(2)], "at {revision}");
                }
                Call::Put(key, value) => _ = model.insert(key, value),
                Call::Delete(start, end) => model.retain(|key, _| !(start..end).contains(key)),
            }
        }
    }
    let stored = store.range(..[KEYS]).unwrap().map(Result::unwrap).map(|entry| (entry.key, entry.value));
    assert_eq!(stored.collect::<Pairs>(), pairs(&model, 0, KEYS));
}
