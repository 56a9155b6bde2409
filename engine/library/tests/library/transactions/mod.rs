//! Transactions: their results and limits. `model/transactions.rs` checks their reads and conflicts.

pub(crate) mod ascending;
mod contention;
mod costs;
mod exclusive;
mod pending;
mod pool;
mod real_thresholds;

use std::collections::BTreeMap;
use std::thread;

use graven::{Batch, Error, MAX_BATCH_OPERATIONS, MAX_WRITE_BYTES, Result, Store, Transaction};

use crate::setup::{contents, new_store, small, with_effects};

fn number(value: Option<Vec<u8>>) -> u64 {
    value.map_or(0, |bytes| u64::from_be_bytes(bytes.try_into().unwrap()))
}

/// Returns the new number.
fn increment(txn: &mut Transaction, key: impl AsRef<[u8]>) -> Result<u64> {
    let next = number(txn.get(&key)?) + 1;
    txn.put(key, next.to_be_bytes()).map(|()| next)
}

/// Runs `body` in the second attempt of a closure, which has the turn.
fn in_second_attempt<T>(store: &Store, mut body: impl FnMut(&mut Transaction) -> Result<T>) -> Result<T> {
    let mut is_first = true;
    let result = store.transaction(with_effects(|txn| {
        if !std::mem::take(&mut is_first) {
            return body(txn).map(Some);
        }
        increment(txn, "attempts")?;
        thread::scope(|scope| scope.spawn(|| store.put("attempts", [0; 8])).join().unwrap()).map(|_| None)
    }));
    result.map(|value| value.expect("the first attempt has a conflict"))
}

#[test]
fn a_closure_that_fails_or_panics_writes_nothing_and_blocks_nobody() {
    let (_dir, store) = new_store(&small());
    let failing = |txn: &mut Transaction| txn.put("k", "v").and(Err::<(), _>(Error::LeaseNotFound));
    assert_eq!(store.transaction(failing), Err(Error::LeaseNotFound));
    assert_eq!(in_second_attempt(&store, failing), Err(Error::LeaseNotFound));
    let panicking = || in_second_attempt(&store, |txn| txn.put("k", "v").map(|()| panic!("on purpose")));
    assert!(thread::scope(|scope| scope.spawn(panicking).join()).is_err());
    assert_eq!(store.get("k"), Ok(None));
    assert_eq!(store.transaction(|txn| increment(txn, "k")), Ok(1));
    store.put("k", "v").unwrap();
}

#[test]
fn a_write_to_the_store_within_a_closure_is_an_error() {
    let (_dir, store) = new_store(&small());
    let (_other_dir, other) = new_store(&small());
    let body = |_: &mut Transaction| {
        let nested = store.transaction(|txn| txn.put("k", "v"));
        for error in [store.put("k", "v").err(), store.write(Batch::new().delete("k")).err(), nested.err()] {
            assert!(matches!(error, Some(Error::InvalidArgument { .. })), "{error:?}");
        }
        other.put("k", "v")
    };
    assert_eq!((store.transaction(body), in_second_attempt(&store, body)), (Ok(2), Ok(3)));
    assert_eq!(store.get("k"), Ok(None));
}

#[test]
fn an_open_transaction_blocks_no_write_and_fails_after_closing() {
    let (dir, store) = new_store(&small());
    store.transaction(|txn| txn.put("committed", "v")).unwrap();
    let mut txn = store.begin().unwrap();
    txn.put("open", "v").unwrap();
    store.put("direct", "v").unwrap();
    store.close().unwrap();
    assert_eq!((txn.range(..).next(), txn.commit()), (Some(Err(Error::Closed)), Err(Error::Closed)));
    let keys: Vec<_> = contents(&small().open(&dir).unwrap()).into_iter().map(|(key, _)| key).collect();
    assert_eq!(keys, ["committed", "direct"]);
}

#[test]
fn a_count_has_a_conflict_only_if_it_would_differ() {
    let (_dir, store) = new_store(&small());
    type Own = fn(&mut Transaction) -> Result<()>;
    // The other write replaces the key `b` by `x`, which keeps the number of stored keys.
    let cases: [(Own, bool); 4] = [
        (|txn| txn.put("a", ""), false),
        (|txn| txn.put("b", ""), true),
        (|txn| txn.delete("x"), true),
        (|txn| txn.delete_range("b".."d"), true),
    ];
    for (number, (own, has_conflict)) in cases.into_iter().enumerate() {
        for counts_first in [false, true] {
            store.write(Batch::new().delete_range(..).put("a", "").put("b", "").put("c", "")).unwrap();
            let mut txn = store.begin().unwrap();
            if counts_first {
                txn.count("a".."z").unwrap();
            }
            own(&mut txn).and(txn.count("a".."z")).unwrap();
            store.write(Batch::new().put("a", "new").delete("b").put("x", "")).unwrap();
            assert_eq!(txn.commit().err(), has_conflict.then_some(Error::Conflict), "case {number}");
        }
    }
}

#[test]
fn a_long_scan_sees_the_writes_ahead_of_it_and_counts_as_read_up_to_its_last_key() {
    const KEYS: u32 = 600;
    for (buffer_bytes, is_backward) in [(1 << 20, false), (1 << 20, true), (2000, false), (2000, true)] {
        let options = small().member_options(|member| member.buffer_bytes = Some(buffer_bytes));
        let (_dir, store) = new_store(&options);
        let rows = store.keyspace("rows").unwrap();
        let key = |position: u32| if is_backward { !position } else { position }.to_be_bytes();
        let mut batch = Batch::new();
        (0..KEYS).for_each(|position| _ = batch.put(rows.key(key(2 * position)), "stored"));
        store.write(&batch).unwrap();

        for (changed, outcome) in [(2 * 299 + 1, None), (2 * 299 - 1, Some(Error::Conflict))] {
            let mut txn = store.begin().unwrap();
            let mut scan = txn.range(rows.key_range(..));
            assert!(if is_backward { scan.nth_back(299) } else { scan.nth(299) }.is_some());
            txn.put("result", "").unwrap();
            store.put(rows.key(key(changed)), "").unwrap();
            assert_eq!(txn.commit().err(), outcome);
            rows.delete(key(changed)).unwrap();
        }

        let scan_and_write = |txn: &mut Transaction| {
            let mut expected = BTreeMap::from_iter((0..KEYS).map(|position| (2 * position, "stored")));
            let mut within = txn.keyspace(&rows);
            let mut scan = within.range(..);
            while let Some((position, value)) = expected.pop_first() {
                let pair = if is_backward { scan.next_back() } else { scan.next() }.transpose()?;
                assert_eq!(pair, Some((key(position).to_vec(), value.into())));
                within.put(key(position), "passed")?;
                match position % 200 {
                    10 => {
                        within.put(key(position + 1), "own").map(|()| expected.insert(position + 1, "own"))?
                    }
                    70 => within.delete(key(position + 60)).map(|()| expected.remove(&(position + 60)))?,
                    80 => within
                        .put(key(position + 100), "own")
                        .map(|()| expected.insert(position + 100, "own"))?,
                    _ => None,
                };
            }
            assert_eq!(scan.next(), None);
            Ok::<_, Error>(())
        };
        store.transaction(scan_and_write).unwrap();
    }
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn too_many_operations_are_rejected_only_after_begin() {
        let (_dir, store) = new_store(&small());
        let many = |txn: &mut Transaction| {
            (0..=MAX_BATCH_OPERATIONS as u32).try_for_each(|key| txn.delete(key.to_be_bytes()))
        };
        assert!(matches!(many(&mut store.begin().unwrap()), Err(Error::TooManyOperations { .. })));
        assert_eq!(store.transaction(many), Ok(()));
        assert_eq!((store.revision(), contents(&store)), (Ok(1), vec![]));
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn a_transaction_past_a_limit_changes_nothing_even_if_the_error_is_ignored() {
        type Case<'a> = (&'a dyn Fn(&mut Transaction) -> Result<()>, fn(&Error) -> bool);
        let (_dir, store) = new_store(&small());
        let half = vec![0; MAX_WRITE_BYTES / 2];
        let is_too_large = |error: &Error| matches!(error, Error::TooLarge { limit: MAX_WRITE_BYTES, .. });
        let cases: [Case<'_>; 4] = [
            (&|txn| txn.put("a", &half).and_then(|()| txn.put("b", &half)), is_too_large),
            (
                &|txn| txn.put("a", &half).and_then(|()| txn.delete_range(&half[..]..&[0, 1][..])),
                is_too_large,
            ),
            (&|txn| txn.put("", "v"), |error| *error == Error::EmptyKey),
            (&|txn| txn.delete(""), |error| *error == Error::EmptyKey),
        ];
        for (write, is_expected) in cases {
            let mut txn = store.begin().unwrap();
            txn.put("first", "v").unwrap();
            let error = write(&mut txn).unwrap_err();
            assert!(is_expected(&error), "{error:?}");
            assert_eq!((txn.get("first"), txn.commit()), (Err(error.clone()), Err(error.clone())));
            // A closure has no limit on its size.
            if error == Error::EmptyKey {
                assert_eq!(
                    store.transaction(|txn| txn.put("first", "v").map(|()| _ = write(txn))),
                    Err(error)
                );
            }
        }
        assert_eq!((store.revision(), contents(&store)), (Ok(1), vec![]));

        // Only the last write of a key counts.
        let mut txn = store.begin().unwrap();
        (0..3).try_for_each(|_| txn.put("a", &half)).and(txn.commit()).unwrap();
    }
}
