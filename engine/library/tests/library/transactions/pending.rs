//! Transactions that meet writes which are not durable yet.

use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use base::mutants;
use base::mutants::TransactionFault;
use graven::{Error, LeaseId, Result, Store, Transaction};
use harness::test_support;

use super::{in_second_attempt, increment, number};
use crate::held_log::Log;
use crate::setup::{new_store, small, with_effects};

impl Log {
    /// Calls `body` while a transaction that sets `n` to 1 waits for the log. `body` may release it.
    fn while_pending<T>(&self, store: &Store, body: impl FnOnce() -> T) -> T {
        let before = self.writes();
        self.hold(true);
        thread::scope(|scope| {
            scope.spawn(|| assert_eq!(store.transaction(|txn| increment(txn, "n")), Ok(1)));
            test_support::wait_until("the log is written", || self.writes() > before);
            let result = body();
            self.hold(false);
            result
        })
    }
}

#[test]
fn a_conflict_writes_nothing() {
    let (_dir, store, log) = Log::with_store();
    let begin = || {
        let mut txn = store.begin().unwrap();
        txn.range(..).for_each(drop);
        txn.put("other", "").map(|()| txn).unwrap()
    };
    let (early, late): (Vec<_>, Vec<_>) = (0..100).map(|_| (begin(), begin())).unzip();
    let before = log.writes();
    // These do not wait for the write that they conflict with.
    log.while_pending(&store, || {
        early.into_iter().for_each(|txn| assert_eq!(txn.commit(), Err(Error::Conflict)))
    });
    late.into_iter().for_each(|txn| assert_eq!(txn.commit(), Err(Error::Conflict)));
    // The log may also write a commit index of its own.
    assert!(log.writes() - before <= 2, "{} writes", log.writes() - before);
    assert_eq!(store.revision(), Ok(3));
}

#[test]
fn closures_on_one_key_are_all_submitted_before_the_first_is_durable() {
    let (_dir, store, log) = Log::with_store();
    let (sender, seen) = mpsc::channel();
    let mut watcher = store.watch(..).unwrap();
    thread::scope(|scope| {
        log.while_pending(&store, || {
            for expected in 2..=32 {
                scope.spawn(|| {
                    store.transaction(|txn| increment(txn, "n").map(|n| sender.send(n).unwrap())).unwrap()
                });
                assert_eq!([(); 2].map(|()| seen.recv_timeout(test_support::TIMEOUT)), [Ok(1), Ok(expected)]);
            }
            assert_eq!(store.get("n"), Ok(None), "a reader sees a pending write");
        });
    });
    assert!(seen.try_recv().is_err(), "a closure has run a third time");
    for expected in 1..=32 {
        assert_eq!(number(watcher.recv().unwrap()[0].value().map(<[u8]>::to_vec)), expected);
    }
}

/// Runs `last` after a pending write of `n` = 2 that will be rejected. Returns its result, and the stored `n`.
fn after_rejected_write(last: impl Fn(&mut Transaction) -> Result<u64>) -> (u64, u64) {
    let (_dir, store, log) = Log::with_store();
    let (sender, seen) = mpsc::channel();
    let rejected = |txn: &mut Transaction| {
        let next = increment(txn, "n")?;
        sender.send(next).unwrap();
        txn.put_with_lease("leased", "", LeaseId::new(-7).unwrap())
    };
    let result = thread::scope(|scope| {
        log.while_pending(&store, || {
            scope.spawn(|| assert_eq!(store.transaction(rejected), Err(Error::LeaseNotFound)));
            assert_eq!([(); 2].map(|()| seen.recv_timeout(test_support::TIMEOUT)), [Ok(1), Ok(2)]);
            store.transaction(|txn| match txn.range("n"..="n").next().transpose()? {
                None => txn.put("n", [0; 8]).map(|()| 0),
                Some(_) => last(txn).inspect(|_| log.hold(false)),
            })
        })
    });
    (result.unwrap(), number(store.get("n").unwrap()))
}

/// The second attempt reads a key, and then its lease ends. Returns whether the transaction has acted on the key.
fn commits_after_end_of_lease() -> bool {
    let (_dir, store) = new_store(&small());
    let lease = store.grant_lease(Duration::from_secs(3600)).unwrap();
    store.put_with_lease("lock", "", lease).unwrap();
    let body = |txn: &mut Transaction| {
        if txn.get("lock")?.is_some() {
            store.revoke_lease(lease)?;
            txn.put("protected", "")?;
        }
        Ok(())
    };
    in_second_attempt(&store, body).unwrap();
    store.get("protected").unwrap().is_some()
}

/// Asserts that `is_correct` holds, unless the fault is planted.
fn assert_unless_planted(fault: TransactionFault, is_correct: impl Fn() -> bool) {
    assert!(is_correct());
    mutants::plant_fault(Some(fault.into()));
    assert!(!is_correct(), "{fault:?} was not found");
    mutants::plant_fault(None);
}

#[test]
fn a_closure_that_has_read_a_rejected_write_runs_again() {
    assert_unless_planted(TransactionFault::TrustsPendingWrite, || {
        after_rejected_write(|txn| increment(txn, "n")) == (2, 2)
    });
    assert_unless_planted(TransactionFault::ReturnsPendingRead, || {
        after_rejected_write(|txn| txn.get("n").map(number)) == (1, 1)
    });
}

/// Its view could have shown the end of the lease, and so only a part of its keys.
#[test]
fn a_closure_without_writes_runs_again_after_a_pending_key_with_a_lease() {
    let (_dir, store, log) = Log::with_store();
    let lease = store.grant_lease(Duration::from_secs(3600)).unwrap();
    let (sender, seen) = mpsc::channel();
    let leased = |txn: &mut Transaction| {
        sender.send(increment(txn, "n")?).unwrap();
        txn.put_with_lease("leased", "", lease)
    };
    let mut attempts = 0;
    thread::scope(|scope| {
        log.while_pending(&store, || {
            scope.spawn(|| store.transaction(leased).unwrap());
            assert_eq!([(); 2].map(|()| seen.recv_timeout(test_support::TIMEOUT)), [Ok(1), Ok(2)]);
            let read = |txn: &mut Transaction| {
                attempts += 1;
                if txn.get("leased")?.is_none() {
                    return txn.put("conflict", "");
                }
                log.hold(false);
                Ok(())
            };
            store.transaction(with_effects(read)).unwrap();
        })
    });
    assert_eq!(attempts, 3);
}

/// The queue has the end of a lease, and then a write of `n` = 2. A second attempt reads `n` and the lease's key, and
/// ends with `end`. Returns whether its last attempt has seen both that write and that key.
fn sees_ended_lease(
    has_key: impl Fn(&Transaction) -> Result<bool>,
    end: impl Fn(&mut Transaction) -> Result<()>,
) -> bool {
    let (_dir, store, log) = Log::with_store();
    let lease = store.grant_lease(Duration::from_secs(3600)).unwrap();
    store.put_with_lease("owner", "", lease).unwrap();
    let wait_for =
        |count| test_support::wait_until("it is queued", || store.member().queued_requests() == count);
    let mut last = (0, false);
    thread::scope(|scope| {
        log.while_pending(&store, || {
            scope.spawn(|| store.revoke_lease(lease).unwrap());
            wait_for(1);
            scope.spawn(|| store.transaction(|txn| increment(txn, "n")).unwrap());
            wait_for(2);
            let _ = store.transaction(with_effects(|txn| {
                last = (number(txn.get("n")?), has_key(txn)?);
                if last.0 == 0 {
                    return txn.put("conflict", "");
                }
                log.hold(false);
                end(txn)
            }));
        })
    });
    assert_eq!(last.0, 2);
    last.1
}

#[test]
fn no_result_combines_a_pending_write_with_a_key_whose_lease_has_ended_before_it() {
    let reads: [fn(&Transaction) -> Result<bool>; 3] = [
        |txn| txn.get("owner").map(|value| value.is_some()),
        |txn| txn.prefix("o").next_back().transpose().map(|pair| pair.is_some()),
        |txn| txn.count("o".."p").map(|count| count == 1),
    ];
    let ends: [fn(&mut Transaction) -> Result<()>; 3] =
        [|_| Ok(()), |_| Err(Error::EmptyKey), |txn| txn.put("k", "")];
    for (read, end) in reads.into_iter().flat_map(|read| ends.map(|end| (read, end))) {
        assert_unless_planted(TransactionFault::IgnoresEndOfLease, || !sees_ended_lease(read, end));
    }
}

#[test]
fn a_closure_runs_again_if_a_lease_ends_during_its_turn() {
    assert_unless_planted(TransactionFault::IgnoresEndOfLease, || !commits_after_end_of_lease());
}
