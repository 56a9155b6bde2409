//! Which calls wait for a transaction, and how it ends if its owner does not commit.

use std::thread;

use super::*;

#[test]
fn other_writes_wait_in_their_order() {
    let dir = memory_dir();
    let member = open_on(&Disk::new(Image::default()), dir.path());
    let request = || put_request("key", b"", 0);
    let earlier = member.proposals.submit(request()).unwrap();
    let mut first = member.begin_exclusive().unwrap();
    assert_eq!(first.view().unwrap().revision(), 2);
    assert_eq!(earlier.wait().unwrap().unwrap().revision, 2);

    thread::scope(|scope| {
        let between = scope.spawn(|| put(&member, "between", b"").unwrap());
        wait_until("the put waits", || queued(&member) == 1);
        let second = scope.spawn(|| {
            let second = member.begin_exclusive().unwrap();
            second.commit_logged(request()).unwrap()
        });
        wait_until("the transaction waits", || queued(&member) == 2);
        let last = scope.spawn(|| put(&member, "last", b"").unwrap());
        wait_until("the last put waits", || queued(&member) == 3);

        put_many(&mut first, "new", 200).unwrap();
        assert_eq!((count(&member), queued(&member)), (1, 3));
        assert_eq!(first.commit().unwrap(), 3);
        assert_eq!([between, second, last].map(|thread| thread.join().unwrap()), [4, 5, 6]);
    });
}

#[test]
fn concurrent_transactions_lose_no_increment() {
    const ROUNDS: u64 = 60;
    let disk = Disk::new(Image::default());
    let dir = memory_dir();
    let member = open_on(&disk, dir.path());
    put(&member, "counter", &0_u64.to_be_bytes()).unwrap();
    let increment = |round: u64| {
        let mut transaction = member.begin_exclusive().unwrap();
        let stored = transaction.view().unwrap().get(b"counter", 0).unwrap().unwrap().copy_value().unwrap();
        let next = (u64::from_be_bytes(stored.try_into().unwrap()) + 1).to_be_bytes();
        if round.is_multiple_of(10) {
            transaction.put(b"counter", &next, 0).unwrap();
            transaction.commit().unwrap();
        } else {
            transaction.commit_logged(put_request("counter", &next, 0)).unwrap();
        }
    };
    thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| {
                for round in 0..ROUNDS {
                    increment(round);
                    put(&member, "other", b"").unwrap();
                    drop(member.begin_exclusive().unwrap());
                }
            });
        }
    });
    assert_eq!(get(&member, "counter").unwrap(), (3 * ROUNDS).to_be_bytes());
    assert_no_leak(member, &disk);
}

#[test]
fn the_expiry_of_a_lease_waits() {
    let dir = memory_dir();
    let mut options = options_on(&Disk::new(Image::default()));
    let advance = manual_clock(&mut options);
    let member = try_open(dir.path(), options).unwrap();
    let lease = member.grant_lease(Duration::from_secs(2)).unwrap();
    put_with_lease(&member, "old", b"", lease).unwrap();

    let mut transaction = member.begin_exclusive().unwrap();
    advance(3);
    member.proposals.queue().unwrap().step();
    transaction.put(b"new", b"", lease).unwrap();
    assert_eq!(count(&member), 1);
    assert_eq!(transaction.commit().unwrap(), 3);
    wait_until("the lease expires with both keys", || count(&member) == 0);
}

#[test]
fn unsynced_writes_become_durable_beside_a_transaction_that_only_reads() {
    for is_reading_due in [false, true] {
        let dir = memory_dir();
        let disk = Disk::new(Image::default());
        let mut options = Settings { syncs_writes: false, buffers_writes: true, ..options_on(&disk) };
        options.tick = Duration::from_millis(100);
        let advance = manual_clock(&mut options);
        let member = try_open(dir.path(), options).unwrap();
        member.grant_lease(Duration::from_secs(1_000_000)).unwrap();
        put(&member, "key", b"").unwrap();
        let index = member.reader().view().applied().index;

        let _transaction = member.begin_exclusive().unwrap();
        if is_reading_due {
            // A reading of the lease clock becomes due.
            advance(10_000);
            member.shared.timer.set_now();
        }
        let queue = member.proposals.queue().unwrap();
        wait_until("the log has the put", || {
            queue.with_committer(|committer| Ok(committer.durable_index())).unwrap() >= index
        });
    }
}

#[test]
fn a_panic_of_the_owner_discards_the_transaction() {
    let disk = Disk::new(Image::default());
    let dir = memory_dir();
    let member = open_on(&disk, dir.path());
    let mut transaction = member.begin_exclusive().unwrap();
    let owner = thread::spawn(move || {
        put_many(&mut transaction, "new", 200).unwrap();
        panic!("planted");
    });
    assert_eq!(put(&member, "key", b"").unwrap(), 2);
    owner.join().unwrap_err();
    assert_eq!(count(&member), 1);
    assert_no_leak(member, &disk);
}

#[test]
fn closing_discards_an_open_transaction_and_completes_the_waiting_writes() {
    for keys in [0, 200] {
        let disk = Disk::new(Image::default());
        let dir = memory_dir();
        let mut options = options_on(&disk);
        let advance = manual_clock(&mut options);
        let member = try_open(dir.path(), options).unwrap();
        member.grant_lease(Duration::from_secs(1000)).unwrap();
        let mut transaction = member.begin_exclusive().unwrap();
        put_many(&mut transaction, "new", keys).unwrap();

        // Closing also has the expired lease to revoke.
        advance(10_000);
        thread::scope(|scope| {
            let writer = scope.spawn(|| put(&member, "key", b""));
            let second = scope.spawn(|| member.begin_exclusive());
            wait_until("both wait", || queued(&member) == 2);
            member.close().unwrap();
            assert_eq!(writer.join().unwrap().unwrap(), 2);
            assert!(matches!(second.join().unwrap(), Err(Error::Closed)));
        });
        assert!(matches!(transaction.put(b"late", b"", 0), Err(Error::Closed)));
        assert!(matches!(transaction.commit(), Err(Error::Closed)));
        drop(member);

        let member = open_on(&disk, dir.path());
        assert_eq!(count(&member), 1);
        assert_no_leak(member, &disk);
    }
}

#[test]
fn a_poisoned_member_fails_the_transaction_and_the_waiting_writes() {
    let disk = Disk::new(Image::default());
    let dir = memory_dir();
    let member = open_on(&disk, dir.path());
    let mut transaction = member.begin_exclusive().unwrap();
    put_many(&mut transaction, "new", 200).unwrap();
    thread::scope(|scope| {
        let writer = scope.spawn(|| put(&member, "key", b""));
        wait_until("the put waits", || queued(&member) == 1);
        member.read_failed(engine::Error::Poisoned);
        assert!(matches!(writer.join().unwrap(), Err(Error::Io { .. })));
    });
    assert!(matches!(transaction.commit(), Err(Error::Io { .. })));
    drop(member);
    assert_eq!(count(&open_on(&disk, dir.path())), 0);
}
