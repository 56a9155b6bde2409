//! Keys that expire: puts with a TTL, and puts that keep a lease. `closed.rs` has the time across openings,
//! `hidden.rs` the keys whose deletion is overdue, `renewals.rs` the calls that wait, and `writes.rs`
//! the other ways to put a key with a TTL.

pub(crate) mod clocks;
mod closed;
mod hidden;
mod renewals;
mod writes;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use graven::{Error, KeyRange, LeaseId, Options, Store};
use harness::fake_disk::{Hooked, Operation};
use harness::test_support::wait_until;

use crate::held_log::Log;
use crate::setup::{Clock, new_store, small};

const HOUR: Duration = Duration::from_secs(3600);

fn lease_of(store: &Store, key: &str) -> Option<LeaseId> {
    store.view().unwrap().entry(key).unwrap().unwrap().lease
}

#[test]
fn a_key_expires_after_the_ttl_of_its_last_put() {
    let clock = Clock::default();
    let (_dir, store) = new_store(&clock.options());
    let cache = store.keyspace("cache").unwrap();
    assert_eq!(store.put_with_ttl("longer", "old", HOUR), Ok(2));
    assert_eq!(store.put_with_ttl("longer", "new", 9 * HOUR), Ok(3));
    cache.put_with_ttl("shorter", "old", 9 * HOUR).unwrap();
    cache.put_with_ttl("shorter", "new", HOUR).unwrap();
    cache.put_keeping_lease("shorter", "newer").unwrap();
    store.put_with_ttl("permanent", "old", HOUR).unwrap();
    store.put("permanent", "new").unwrap();
    store.put_keeping_lease("created", "").unwrap();

    clock.advance(2 * HOUR.as_secs());
    wait_until("the short leases expire", || store.leases().unwrap().len() == 1);
    let keys = store.range(..).unwrap().map(|entry| entry.unwrap().key);
    assert!(keys.eq([&b"created"[..], b"longer", b"permanent"]));
}

#[test]
fn a_rejected_put_with_a_ttl_grants_no_lease() {
    let (_dir, store) = new_store(&small());
    assert_eq!(store.put_with_ttl("", "", HOUR), Err(Error::EmptyKey));
    assert!(matches!(store.put_with_ttl("k", "", Duration::MAX), Err(Error::InvalidArgument { .. })));
    let in_closure = store.transaction(|_| store.put_with_ttl("k", "", HOUR));
    assert!(matches!(in_closure, Err(Error::InvalidArgument { .. })));
    store.put("commits what is queued", "").unwrap();
    assert_eq!(store.leases(), Ok(vec![]));
}

#[test]
fn the_lease_of_a_key_ends_with_it() {
    let options = small().sync_writes(false);
    let (dir, store) = new_store(&options);
    let own = store.grant_lease(HOUR).unwrap();
    store.put_with_lease("key", "", own).unwrap();
    store.put_with_ttl("key", "", HOUR).unwrap();
    drop(store);

    let store = options.open(&dir).unwrap();
    for _ in 0..100 {
        store.put_with_ttl("key", "", HOUR).unwrap();
        assert_eq!(store.leases().unwrap().len(), 2);
    }

    for number in 0..20_u8 {
        store.put_with_ttl([number], "", HOUR).unwrap();
    }
    let detachments: [fn(&Store) -> graven::Result<()>; 3] = [
        |store| store.put("key", "").map(drop),
        |store| store.delete_range(KeyRange::prefix("k")).map(drop),
        |store| store.transaction(|txn| txn.delete("key")),
    ];
    for detach in detachments.iter().cycle().take(600) {
        store.put_with_ttl("key", "", HOUR).unwrap();
        detach(&store).unwrap();
        assert_eq!(store.leases().unwrap().len(), 21);
        assert!(store.member().leases().len() <= 23);
    }
    assert_eq!(store.view().unwrap().count(..), Ok(20));
    assert_eq!(store.keep_alive(own), Ok(HOUR), "a lease of the program stays without keys");
}

#[test]
fn threads_that_overwrite_one_key_leave_one_lease() {
    let (_dir, store) = new_store(&small());
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                for _ in 0..100 {
                    store.put_with_ttl("key", "", HOUR).unwrap();
                    assert!(store.get("key").unwrap().is_some());
                }
            });
        }
    });
    assert_eq!(store.revision(), Ok(401));
    wait_until("one lease is left", || store.member().leases().len() == 1);
}

#[test]
fn a_put_with_a_ttl_spares_a_lease_that_another_key_has() {
    let (_dir, store) = new_store(&small());
    store.put_with_ttl("key", "", HOUR).unwrap();
    let lease = lease_of(&store, "key").unwrap();
    store.put_with_lease("other", "", lease).unwrap();
    store.put_with_ttl("key", "", HOUR).unwrap();
    assert_eq!(store.lease_keys(lease), Ok(vec![b"other".to_vec()]));
}

/// Returns the fewest syncs of several calls, because the store's own thread may commit a part of one.
fn syncs_of(options: Options, write: impl Fn(&Store)) -> u64 {
    let syncs = Arc::new(AtomicU64::new(0));
    let counted = Arc::clone(&syncs);
    let io = Hooked::new(move |operation| {
        if operation == Operation::WriteDurable {
            counted.fetch_add(1, Ordering::SeqCst);
        }
        Ok(())
    });
    let (_dir, store) = new_store(&options.member_options(|options| {
        options.wal_io = Arc::new(io);
        options.tick = HOUR;
    }));
    write(&store);
    let count_syncs = |_| {
        syncs.store(0, Ordering::SeqCst);
        write(&store);
        syncs.load(Ordering::SeqCst)
    };
    (0..5).map(count_syncs).min().unwrap()
}

#[test]
fn a_put_with_a_ttl_costs_one_sync_and_leases_follow_sync_writes() {
    let overwrite = |store: &Store| {
        store.put_with_ttl("key", "", HOUR).unwrap();
    };
    let use_lease = |store: &Store| {
        let lease = store.grant_lease(HOUR).unwrap();
        store.put_with_lease("key", "", lease).unwrap();
        store.keep_alive(lease).unwrap();
        store.revoke_lease(lease).unwrap();
    };
    for (options, syncs) in [(small(), [1, 4]), (small().sync_writes(false), [0, 0])] {
        assert_eq!([syncs_of(options.clone(), overwrite), syncs_of(options, use_lease)], syncs);
    }
}

#[test]
fn a_transaction_sees_and_keeps_a_lease() {
    let (_dir, store) = new_store(&small());
    let limits = store.keyspace("limits").unwrap();
    limits.put_with_ttl("ada", [1], HOUR).unwrap();
    let lease = lease_of(&store, "limits/ada");
    let count = |txn: &mut graven::Transaction| {
        let mut limits = txn.keyspace(&limits);
        let entry = limits.entry("ada")?.unwrap();
        assert_eq!(entry.lease, lease);
        limits.put_keeping_lease("ada", [entry.value[0] + 1])
    };
    store.transaction(|txn| count(txn).and_then(|()| count(txn))).unwrap();
    assert_eq!(limits.get("ada"), Ok(Some(vec![3])));
    assert_eq!(store.lease_keys(lease.unwrap()), Ok(vec![b"limits/ada".to_vec()]));
}

#[test]
fn the_end_of_a_kept_lease_is_a_conflict() {
    let (_dir, store) = new_store(&small());
    store.put_with_ttl("key", "old", HOUR).unwrap();
    let mut txn = store.begin().unwrap();
    txn.put_keeping_lease("key", "new").unwrap();
    store.revoke_lease(lease_of(&store, "key").unwrap()).unwrap();
    assert_eq!(txn.commit(), Err(Error::Conflict));

    // The revocation is queued, so the commit's view still has the key.
    let (_dir, store, log) = Log::with_store();
    store.put_with_ttl("key", "old", HOUR).unwrap();
    let lease = lease_of(&store, "key").unwrap();
    let mut txn = store.begin().unwrap();
    txn.put_keeping_lease("key", "new").unwrap();
    assert_eq!(commit_behind(&store, &log, txn, || store.revoke_lease(lease)), Err(Error::Conflict));
    assert_eq!(store.get("key"), Ok(None));
}

#[test]
fn a_pending_write_that_changes_only_the_lease_is_a_conflict() {
    let (_dir, store, log) = Log::with_store();
    store.put("key", "same").unwrap();
    let lease = store.grant_lease(HOUR).unwrap();
    let mut attaching = store.begin().unwrap();
    attaching.put_with_lease("key", "same", lease).unwrap();
    let mut keeping = store.begin().unwrap();
    keeping.put_keeping_lease("key", "new").unwrap();
    assert_eq!(commit_behind(&store, &log, keeping, || attaching.commit()), Err(Error::Conflict));
    assert_eq!(lease_of(&store, "key"), Some(lease));
}

/// Queues the commit of `txn` while the sync of an earlier write is held.
fn commit_behind(
    store: &Store,
    log: &Log,
    txn: graven::Transaction,
    earlier: impl FnOnce() -> graven::Result<i64> + Send,
) -> graven::Result<i64> {
    let before = log.writes();
    let (sender, result) = mpsc::channel();
    log.hold(true);
    thread::scope(|scope| {
        scope.spawn(|| earlier().unwrap());
        wait_until("the log is written", || log.writes() > before);
        scope.spawn(|| sender.send(txn.commit()).unwrap());
        wait_until("the commit is queued", || store.member().queued_requests() == 1);
        log.hold(false);
    });
    result.recv().unwrap()
}

fn written_bytes() -> u64 {
    let counters = std::fs::read_to_string("/proc/self/io").unwrap();
    counters.lines().find_map(|line| line.strip_prefix("write_bytes: ")).unwrap().parse().unwrap()
}

/// It runs in a process of its own, because it measures the writes of the process.
#[test]
#[cfg(all(target_os = "linux", not(feature = "portable")))]
fn a_run_that_only_reads_writes_a_few_pages() {
    let Some(dir) = harness::test_support::child_argument() else {
        let dir = tempfile::tempdir().unwrap();
        let name = "expiry::a_run_that_only_reads_writes_a_few_pages";
        let output = harness::test_support::child_command(name, dir.path()).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        return;
    };

    // The page cache may keep the long writes of this run in units of up to 2 MiB.
    let store = Store::open(&dir).unwrap();
    let mut loader = store.loader();
    for number in 0..3000_u32 {
        loader.put_with_ttl(number.to_be_bytes(), [0; 100], HOUR).unwrap();
    }
    loader.finish().unwrap();
    store.close().unwrap();

    for run in 0..6 {
        let before = written_bytes();
        let store = Options::new().open(&dir).unwrap();
        assert_eq!(store.contains([0; 4]), Ok(true));
        store.close().unwrap();
        let written = written_bytes() - before;
        assert!(written < 64 << 10, "run {run} has written {written} bytes");
    }
}

mod long {
    use super::*;

    fn anonymous_bytes() -> u64 {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let field = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
        field.trim().trim_end_matches(" kB").parse::<u64>().unwrap() << 10
    }

    /// It runs in a process of its own, because it measures the memory of the process.
    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn a_million_keys_have_their_own_ttls() {
        let Some(dir) = harness::test_support::child_argument() else {
            let dir = tempfile::tempdir().unwrap();
            let name = "expiry::long::a_million_keys_have_their_own_ttls";
            let output = harness::test_support::child_command(name, dir.path()).output().unwrap();
            println!("{}", String::from_utf8_lossy(&output.stdout));
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
            return;
        };

        let keys: u64 = harness::test_size::variable("GRAVEN_EXPIRING_KEYS").unwrap_or(1_000_000);
        let options = Options::new().sync_writes(false).memory_bytes(16 << 20);
        let store = options.open(&dir).unwrap();
        let bytes_before = anonymous_bytes();
        let mut longest = Duration::ZERO;
        let began = Instant::now();
        for number in 0..keys {
            let put_began = Instant::now();
            store
                .put_with_ttl(number.to_be_bytes(), [0; 32], HOUR + Duration::from_secs(number % 1000))
                .unwrap();
            longest = longest.max(put_began.elapsed());
        }
        let took = began.elapsed();
        let bytes = anonymous_bytes().saturating_sub(bytes_before);
        println!(
            "{keys} keys in {took:?}: {} MiB, {} bytes each; longest put: {longest:?}",
            bytes >> 20,
            bytes / keys
        );
        assert!(bytes < 48 << 20);

        let began = Instant::now();
        store.close().unwrap();
        let closing = began.elapsed();
        let store = options.open(&dir).unwrap();
        println!("closing: {closing:?}; opening: {:?}", began.elapsed() - closing);
        store.close().unwrap();

        let written_before = written_bytes();
        let store = options.open(&dir).unwrap();
        assert!(store.contains(0_u64.to_be_bytes()).unwrap());
        store.close().unwrap();
        let written = written_bytes() - written_before;
        println!("a run that only reads has written {} KiB", written >> 10);
        assert!(written < 64 << 10);

        let store = options.open(&dir).unwrap();
        assert_eq!(store.view().unwrap().count(..), Ok(keys));
        assert_eq!(store.leases().unwrap().len() as u64, keys);

        assert_eq!(store.clear_range(..), Ok(keys));
        let began = Instant::now();
        wait_until("no lease is left", || store.member().leases().is_empty());
        println!("the leases have ended {:?} after their keys", began.elapsed());
    }
}
