//! An exclusive transaction that moves through a pool of threads, and true deadlocks.

use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use graven::{Error, Options, Result, Store, Transaction};
use harness::test_support::TIMEOUT;

use crate::setup::{new_store, small, with_effects};

type Job = fn(&Store) -> Result<()>;

const PUT: Job = |store| store.put("order", "").map(drop);
/// It becomes exclusive.
const LARGE_CLOSURE: Job = |store| store.transaction(|txn| txn.put("order", [0; 2000]));

fn options() -> Options {
    small().member_options(|member| member.buffer_bytes = Some(1000))
}

/// One thread begins an exclusive transaction, passes it on, and runs `job`. Returns when that job waits.
fn run_after_a_chunk(store: &Store, job: Job) -> (Transaction, Receiver<Result<()>>) {
    let (chunk_done, chunk) = mpsc::channel();
    let (job_done, result) = mpsc::channel();
    let store = store.clone();
    thread::spawn(move || {
        let mut txn = store.begin_exclusive().unwrap();
        txn.put("row/1", "").unwrap();
        chunk_done.send(txn).unwrap();
        job_done.send(job(&store)).unwrap();
    });
    let txn = chunk.recv_timeout(TIMEOUT).unwrap();
    assert_eq!(result.recv_timeout(Duration::from_millis(30)), Err(RecvTimeoutError::Timeout));
    (txn, result)
}

#[test]
fn the_later_jobs_of_its_last_thread_wait_for_it() {
    let jobs: [Job; 5] = [
        PUT,
        LARGE_CLOSURE,
        |store| store.transaction(|txn| txn.put("order", "")),
        |store| store.transaction(|txn| txn.put_with_lease("order", "", store.grant_lease(TIMEOUT)?)),
        |store| store.begin_exclusive().and_then(|mut txn| txn.put("order", "").and(txn.commit())).map(drop),
    ];
    for job in jobs {
        let (_dir, store) = new_store(&options());
        let (mut txn, result) = run_after_a_chunk(&store, job);
        txn.put("row/2", "").unwrap();
        assert_eq!(txn.commit(), Ok(2));
        assert_eq!(result.recv_timeout(TIMEOUT), Ok(Ok(())));
        assert_eq!((store.revision(), store.contains("order")), (Ok(3), Ok(true)));
    }
}

#[test]
fn the_wait_also_ends_with_a_drop_and_with_the_store() {
    let (_dir, store) = new_store(&options().deadlock_timeout(Duration::MAX));
    let (txn, result) = run_after_a_chunk(&store, PUT);
    drop(txn);
    assert_eq!(result.recv_timeout(TIMEOUT), Ok(Ok(())));

    let (_txn, result) = run_after_a_chunk(&store, PUT);
    store.close().unwrap();
    assert_eq!(result.recv_timeout(TIMEOUT), Ok(Err(Error::Closed)));
}

#[test]
fn a_true_deadlock_is_reported_after_one_wait_for_each_use() {
    let limit = Duration::from_millis(20);
    let (_dir, store) = new_store(&options().deadlock_timeout(limit));
    let mut txn = store.begin_exclusive().unwrap();
    for _ in 0..2 {
        txn.put("row", "").unwrap();
        let started = Instant::now();
        assert_eq!(PUT(&store), Err(Error::WouldDeadlock));
        assert!(started.elapsed() >= limit);
    }
    // If each of these calls waited, they would take longer than `TIMEOUT`.
    let started = Instant::now();
    for _ in 0..=TIMEOUT.as_millis() / limit.as_millis() {
        assert_eq!(store.sync(), Err(Error::WouldDeadlock));
    }
    assert!(started.elapsed() < TIMEOUT);
    assert_eq!((txn.commit(), store.contains("order")), (Ok(2), Ok(false)));
}

#[test]
fn a_closure_does_not_wait_for_its_own_transaction() {
    let (_dir, store) = new_store(&options().deadlock_timeout(Duration::MAX));
    let (done, result) = mpsc::channel();
    thread::spawn(move || {
        // After a conflict, the second attempt is exclusive from its start.
        for has_conflict in [false, true] {
            let mut attempts = 0;
            let synced = store.transaction(with_effects(|txn| {
                attempts += 1;
                txn.get("order")?;
                if has_conflict && attempts == 1 {
                    thread::scope(|scope| scope.spawn(|| PUT(&store)).join().unwrap())?;
                }
                txn.put("large", [0; 2000])?;
                Ok::<_, Error>(store.sync())
            }));
            done.send((synced, attempts)).unwrap();
        }
    });
    for attempts in [1, 2] {
        assert_eq!(result.recv_timeout(TIMEOUT), Ok((Ok(Err(Error::WouldDeadlock)), attempts)));
    }
}
