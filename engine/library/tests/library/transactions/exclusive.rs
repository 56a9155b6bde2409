//! Exclusive transactions, and closures that become exclusive. `model/transactions.rs` checks their reads.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use base::mutants::ExclusiveFault;
use graven::{Batch, Error, KeyRange, Options, Result, Retention, Store, Transaction};
use harness::fake_disk::FailingFile;
use harness::test_support::wait_until;
use rand::{Rng as _, SeedableRng as _};

use super::{increment, number};
use crate::setup::{Clock, contents, new_store, small, with_effects};

const TTL: Duration = Duration::from_secs(1000);
/// Enough keys for about ten runs.
const KEYS: u32 = 200;

fn small_buffer() -> Options {
    small().member_options(|member| member.buffer_bytes = Some(1000))
}

fn key(number: u32) -> String {
    format!("keys/{number:08}")
}

/// Puts the keys, not in their order.
fn fill(txn: &mut Transaction, value: &str) -> Result<()> {
    (0..KEYS).try_for_each(|number| txn.put(key(number * 77 % KEYS), value))
}

/// These puts reach the tree before the commit.
fn fill_in_order(txn: &mut Transaction, value: &str) -> Result<()> {
    (0..KEYS).try_for_each(|number| txn.put(key(number), value))
}

fn put_from_another_thread(store: &Store, key: &str, value: u64) {
    thread::scope(|scope| scope.spawn(|| store.put(key, value.to_be_bytes())).join().unwrap()).unwrap();
}

#[test]
fn a_closure_exceeds_a_log_entry_and_commits_at_one_revision() {
    let (dir, store) = new_store(&small());
    let value = vec![7; 1 << 20];
    let keys = (graven::MAX_WRITE_BYTES / value.len()) as u32 + 2;
    let mut attempts = 0;
    let fill = |txn: &mut Transaction| (0..keys).try_for_each(|number| txn.put(key(number), &value));
    let error = fill(&mut store.begin().unwrap()).unwrap_err();
    assert!(matches!(error, Error::TooLarge { .. }) && error.to_string().contains("Store::begin_exclusive"));

    let committed = store.transaction(with_effects(|txn| {
        attempts += 1;
        fill(txn)
    }));
    assert_eq!((committed, attempts), (Ok(()), 1));
    drop(store);
    let store = small().open(&dir).unwrap();
    let is_intact = |entry: Result<graven::OwnedEntry>| entry.is_ok_and(|entry| entry.value == value);
    assert_eq!(store.range(..).unwrap().map(is_intact).collect::<Vec<_>>(), vec![true; keys as usize]);
    assert_eq!(store.revision(), Ok(2));
}

#[test]
fn ascending_puts_commit_with_an_empty_buffer() {
    let (_dir, store) = new_store(&small_buffer().retention(Retention::None));
    store.transaction(|txn| fill_in_order(txn, &"v".repeat(6000))).unwrap();
    assert_eq!((contents(&store).len(), store.oldest_revision()), (KEYS as usize, Ok(2)));
}

#[test]
fn overwritten_values_do_not_make_a_closure_exclusive() {
    let (_dir, store) = new_store(&small().member_options(|member| member.buffer_bytes = Some(100_000)));
    let result = store.transaction(|txn| {
        txn.put("large", vec![0; 80_000])?;
        (0..10).try_for_each(|_| txn.put("overwritten", vec![0; 15_000]))?;
        // This fails on the thread of an exclusive transaction.
        store.sync()
    });
    assert_eq!(result, Ok(()));
}

/// Increments a counter in a large closure, while another thread writes `written` once. Returns the counter and the
/// attempts.
fn increment_beside_a_write(written: &str, further_reads: u32) -> (u64, u32) {
    let (_dir, store) = new_store(&small_buffer());
    let mut attempts = 0;
    let result = store.transaction(with_effects(|txn| {
        attempts += 1;
        increment(txn, "counter")?;
        (0..further_reads).try_for_each(|number| txn.get(key(number)).map(drop))?;
        if attempts == 1 {
            put_from_another_thread(&store, written, 10);
        }
        fill(txn, "")?;
        assert_eq!(store.sync(), Err(Error::WouldDeadlock));
        // The transaction has the newest view now.
        txn.get("other")
    }));
    assert_eq!(result.unwrap().is_some(), written == "other");
    (number(store.get("counter").unwrap()), attempts)
}

#[test]
fn a_closure_runs_again_only_if_its_reads_may_be_outdated_when_it_becomes_exclusive() {
    assert_eq!(increment_beside_a_write("other", 0), (1, 1));
    assert_eq!(increment_beside_a_write("counter", 0), (11, 2));
    // It has forgotten which keys it has read.
    assert_eq!(increment_beside_a_write("other", KEYS), (1, 2));

    ExclusiveFault::BecomesExclusiveUnchecked.plant();
    assert_eq!(increment_beside_a_write("counter", 0), (1, 1));
    ExclusiveFault::clear();
}

#[test]
fn a_closure_that_grows_in_its_second_attempt_or_ignores_the_conflict_runs_exclusively() {
    let (_dir, store) = new_store(&small_buffer());
    let mut attempts = 0;
    let result = store.transaction(with_effects(|txn| {
        attempts += 1;
        let count = increment(txn, "counter")?;
        if attempts == 1 {
            put_from_another_thread(&store, "counter", 10);
        } else {
            let _ = fill(txn, "");
        }
        Ok::<_, Error>(count)
    }));
    assert_eq!((result, attempts, contents(&store).len()), (Ok(11), 3, KEYS as usize + 1));
}

#[test]
fn a_closure_with_many_reads_and_few_writes_is_serializable_and_blocks_no_write_at_first() {
    let (_dir, store) = new_store(&small_buffer());
    let mut attempts = 0;
    let result = store.transaction(with_effects(|txn| {
        attempts += 1;
        let sum = (0..KEYS).map(|index| txn.get(key(index)).map(number)).sum::<Result<u64>>()?;
        if attempts == 1 {
            put_from_another_thread(&store, &key(3), 10);
        }
        txn.put("sum", sum.to_be_bytes())
    }));
    assert_eq!((result, attempts, number(store.get("sum").unwrap())), (Ok(()), 2, 10));
}

#[test]
fn concurrent_transactions_of_all_kinds_lose_no_increment() {
    let (_dir, store) = new_store(&small_buffer());
    let kinds: [fn(&Store) -> Result<()>; 4] = [
        |store| store.transaction(|txn| increment(txn, "counter").map(drop)),
        |store| store.transaction(|txn| increment(txn, "counter").and_then(|_| fill(txn, ""))),
        |store| store.transaction(|txn| fill(txn, "").and_then(|()| increment(txn, "counter").map(drop))),
        |store| {
            let mut txn = store.begin_exclusive()?;
            increment(&mut txn, "counter")?;
            txn.commit().map(drop)
        },
    ];
    thread::scope(|scope| {
        for kind in kinds.iter().chain(&kinds) {
            scope.spawn(|| (0..10).for_each(|_| kind(&store).unwrap()));
        }
    });
    assert_eq!((number(store.get("counter").unwrap()), store.revision()), (80, Ok(81)));
}

#[test]
fn only_a_large_one_bypasses_the_log() {
    let (dir, store) = new_store(&small_buffer().compression(false));
    let is_logged = |text: &str| {
        let segments = base::files::log_files(&base::files::wal(dir.path()));
        let mut segments = segments.iter().filter_map(|path| std::fs::read(path).ok());
        segments.any(|bytes| bytes.windows(text.len()).any(|window| window == text.as_bytes()))
    };
    let mut txn = store.begin_exclusive().unwrap();
    txn.put("small", "").unwrap();
    assert_eq!((txn.commit(), is_logged("small")), (Ok(2), true));
    store.transaction(|txn| fill(txn, "large")).unwrap();
    assert!(!is_logged("large"));
    assert_eq!(store.begin_exclusive().unwrap().commit(), Ok(3));
}

#[test]
fn an_error_a_panic_a_drop_and_a_full_disk_leave_nothing() {
    let (dir, store) = new_store(&small_buffer());
    store.put(key(1), "before").unwrap();
    let lease = store.grant_lease(TTL).unwrap();
    store.revoke_lease(lease).and(store.close()).unwrap();
    let file = Arc::new(FailingFile::open(&base::files::database(dir.path())));
    let store =
        small_buffer().member_options(|member| member.database = Some(file.clone())).open(&dir).unwrap();
    let before = (store.revision(), contents(&store));
    let assert_unchanged = || {
        assert_eq!((store.revision(), contents(&store)), before);
        store.sync().unwrap();
    };

    for fill in [fill, fill_in_order] {
        assert_eq!(
            store.transaction(|txn| fill(txn, "").and(Err::<(), _>(Error::Closed))),
            Err(Error::Closed)
        );
        assert_unchanged();
        let panics = || store.transaction(|txn| fill(txn, "").map(|()| panic!("in the closure")));
        assert!(catch_unwind(AssertUnwindSafe(panics)).is_err());
        assert_unchanged();
        fill(&mut store.begin_exclusive().unwrap(), "").unwrap();
        assert_unchanged();
        let with_ended_lease = store.transaction(|txn| fill(txn, "").and(txn.put_with_lease("z", "", lease)));
        assert_eq!(with_ended_lease, Err(Error::LeaseNotFound));
        assert_unchanged();
    }

    file.max_bytes.store(0, Ordering::SeqCst);
    let mut noise = vec![0; 100_000];
    rand_chacha::ChaCha8Rng::seed_from_u64(0).fill_bytes(&mut noise);
    let large = |txn: &mut Transaction| (0..KEYS).try_for_each(|number| txn.put(key(number), &noise));
    assert!(matches!(store.transaction(large), Err(Error::NoSpace { .. })));
    assert_unchanged();
    file.max_bytes.store(u64::MAX, Ordering::SeqCst);
    wait_until("there is space", || store.transaction(|txn| fill(txn, "after")).is_ok());
    assert_eq!(contents(&store).len(), KEYS as usize);
}

#[test]
fn the_owner_gets_an_error_from_each_call_that_would_wait() {
    let (dir, store) = new_store(&small_buffer().deadlock_timeout(Duration::ZERO));
    let lease = store.grant_lease(TTL).unwrap();
    store.put("old", "").unwrap();
    let check_calls = |txn: &mut Transaction| {
        // The first call changes the tree, and the second one writes a sorted file.
        fill_in_order(txn, "").unwrap();
        let mut other = store.begin().unwrap();
        other.put("k", "").unwrap();
        let mut loader = store.loader();
        let errors = [
            store.put("k", "").err(),
            store.put_with_ttl("k", "", TTL).err(),
            store.clear_range(..).err(),
            store.delete("k").err(),
            store.delete_range(..).err(),
            store.write(Batch::new().put("k", "")).err(),
            loader.put("k", "").and(loader.finish()).err(),
            other.commit().err(),
            store.transaction(|txn| txn.put("k", "")).err(),
            store.transaction(|txn| fill(txn, "")).err(),
            store.begin_exclusive().err(),
            store.grant_lease(TTL).err(),
            store.keep_alive(lease).err(),
            store.revoke_lease(lease).err(),
            store.compact(2).err(),
            store.defragment().err(),
            store.sync().err(),
            store.clone().close().err(),
        ];
        for (call, error) in errors.into_iter().enumerate() {
            assert_eq!(error, Some(Error::WouldDeadlock), "call {call}");
        }
        assert_eq!((contents(&store).len(), store.snapshot(dir.path().join("snapshot"))), (1, Ok(2)));
        assert_eq!(store.transaction(|txn| txn.count(..)), Ok(1));
        assert!(store.time_to_live(lease).is_ok());
    };
    let mut txn = store.begin_exclusive().unwrap();
    check_calls(&mut txn);
    thread::scope(|scope| scope.spawn(|| check_calls(&mut txn)).join().unwrap());
    assert_eq!((txn.commit(), store.put("k", "")), (Ok(3), Ok(4)));

    let nested = store.transaction(|_| Ok::<_, Error>(store.begin_exclusive().err()));
    assert!(matches!(nested, Ok(Some(Error::InvalidArgument { .. }))), "{nested:?}");
}

#[test]
fn other_writes_and_the_expiry_of_leases_wait() {
    let clock = Clock::default();
    let (_dir, store) = new_store(&clock.options().member_options(|member| member.buffer_bytes = Some(4000)));
    let lease = store.grant_lease(TTL).unwrap();
    store.put_with_lease("leased", "", lease).unwrap();
    let mut outdated = store.begin().unwrap();
    increment(&mut outdated, "counter").unwrap();

    let mut txn = store.begin_exclusive().unwrap();
    thread::scope(|scope| {
        let put = scope.spawn(|| store.put("counter", "later"));
        wait_until("the put is queued", || store.member().queued_requests() > 0);
        let commit = scope.spawn(|| outdated.commit());
        clock.advance(2 * TTL.as_secs());
        fill(&mut txn, "").and(increment(&mut txn, "counter")).unwrap();
        txn.put_with_lease("also leased", "", lease).unwrap();
        assert_eq!(txn.commit(), Ok(3));
        assert!(put.join().unwrap().unwrap() > 3);
        assert_eq!(commit.join().unwrap(), Err(Error::Conflict));
    });
    wait_until("the lease expires", || store.view().unwrap().count(..) == Ok(u64::from(KEYS) + 1));
}

#[test]
fn closing_on_another_thread_ends_the_transaction() {
    for fill in [fill, fill_in_order] {
        let (dir, store) = new_store(&small_buffer());
        let mut txn = store.begin_exclusive().unwrap();
        fill(&mut txn, "").unwrap();
        thread::spawn(move || store.close()).join().unwrap().unwrap();
        assert_eq!(txn.commit(), Err(Error::Closed));
        assert_eq!(contents(&small().open(&dir).unwrap()), []);
        let read_only = small().read_only(true).open(&dir).unwrap();
        assert!(matches!(read_only.begin_exclusive(), Err(Error::ReadOnly { .. })));
    }
}

#[test]
fn watchers_get_the_revision_whole_and_once_and_others_stay_up_to_date() {
    const MANY: u32 = 10_000;
    let (_dir, store) = new_store(
        &small().member_options(|member| member.buffer_bytes = Some(200_000)).retention(Retention::All),
    );
    let [mut all, mut last, mut quiet] =
        [KeyRange::from(..), KeyRange::key(key(MANY - 1)), KeyRange::key("quiet")]
            .map(|range| store.watch(range).unwrap());
    store.put(key(0), "before").unwrap();
    let twice = |txn: &mut Transaction| {
        (0..2 * MANY)
            .try_for_each(|number| increment(txn, format!("keys/{:08}", number % MANY + 1)).map(drop))
    };
    thread::scope(|scope| {
        let blocked = scope.spawn(|| last.recv().unwrap());
        store.transaction(twice).unwrap();
        assert_eq!(blocked.join().unwrap()[0].value().unwrap(), 2_u64.to_be_bytes());
    });
    store.put(key(0), "after").unwrap();

    let revisions: Vec<_> = std::iter::from_fn(|| all.try_recv().unwrap()).collect();
    assert_eq!(revisions.iter().map(Vec::len).collect::<Vec<_>>(), [1, MANY as usize, 1]);
    assert!(revisions[1].iter().all(|event| event.entry().unwrap().version == 1));
    store.compact(4).unwrap();
    assert!(matches!((last.try_recv(), quiet.try_recv(), quiet.revision()), (Ok(None), Ok(None), 4)));
}

#[test]
fn the_retention_counts_its_writes_and_deletions() {
    let (_dir, store) = new_store(&small_buffer().retention(Retention::None));
    store.transaction(|txn| fill(txn, &"v".repeat(6000))).unwrap();
    assert_eq!(store.oldest_revision(), Ok(2));
    store.transaction(|txn| (0..KEYS).try_for_each(|number| txn.delete(key(number)))).unwrap();
    assert_eq!(store.oldest_revision(), Ok(3));
}

#[test]
fn keys_in_sorted_files_are_listed_and_have_their_leases() {
    let (_dir, store) = new_store(&small_buffer());
    let lease = store.grant_lease(TTL).unwrap();
    store
        .write(Batch::new().put_with_lease("deleted", "", lease).put_with_lease("stored", "", lease))
        .unwrap();
    let mut txn = store.begin_exclusive().unwrap();
    txn.put_with_lease("sorted", "", lease).and(txn.delete("deleted")).and(fill(&mut txn, "")).unwrap();
    assert_eq!((txn.contains("sorted"), txn.contains("deleted")), (Ok(true), Ok(false)));
    assert_eq!(txn.entry("sorted").unwrap().unwrap().lease, Some(lease));
    assert_eq!(txn.keys(..).rev().map(Result::unwrap).count(), KEYS as usize + 2);
    for key in ["deleted", "sorted", "stored"] {
        txn.put_keeping_lease(key, "new").unwrap();
    }
    txn.commit().unwrap();
    assert_eq!(store.lease_keys(lease).unwrap(), [&b"sorted"[..], b"stored"]);
}

#[test]
fn an_iterator_continues_across_new_sorted_files_and_the_change_of_its_view() {
    for is_backward in [false, true] {
        let (_dir, store) = new_store(&small_buffer());
        let keys = store.keyspace("keys").unwrap();
        store.transaction(|txn| fill(txn, "old")).unwrap();
        let last = if is_backward { key(0) } else { key(KEYS - 1) };
        let visited = store.transaction(|txn| {
            let reader = txn.keyspace(&keys);
            let mut writer = txn.keyspace(&keys);
            let mut pairs = reader.range(..);
            // The iterator finds this put in the buffer or in a sorted file, depending on when it looks.
            writer.put("00000100+", "own")?;
            let mut values = Vec::new();
            while let Some(pair) = if is_backward { pairs.next_back() } else { pairs.next() } {
                let (name, value) = pair?;
                if values.is_empty() {
                    put_from_another_thread(&store, &last, 0);
                }
                writer.put(name, "new")?;
                values.push(value);
            }
            Ok::<_, Error>(values)
        });
        let visited = visited.unwrap();
        assert_eq!((visited.len(), number(visited.last().cloned())), (KEYS as usize + 1, 0));
        assert!(contents(&store).iter().all(|(_, value)| value == "new"));
    }
}

#[cfg(target_os = "linux")]
mod long {
    use std::sync::mpsc::{self, RecvTimeoutError};
    use std::time::Instant;

    use harness::test_support::{Process, child_argument, child_command};

    use super::*;

    fn anonymous_bytes() -> usize {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let line = status.lines().find(|line| line.starts_with("RssAnon:")).unwrap();
        line.split_whitespace().nth(1).unwrap().parse::<usize>().unwrap() << 10
    }

    fn random_key(number: u64) -> String {
        format!("old/{:020}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }

    /// The keys and values have three times the size of the memory.
    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn a_load_and_its_migration_stay_within_the_memory_limit() {
        const MEMORY_BYTES: usize = 8 << 20;
        const KEYS: u64 = 150_000;
        if child_argument().is_none() {
            let name = "transactions::exclusive::long::a_load_and_its_migration_stay_within_the_memory_limit";
            let test = Process::spawn(&mut child_command(name, "")).unwrap();
            return assert!(
                test.wait().unwrap().success() && test.log().contains("1 passed"),
                "{}",
                test.log()
            );
        }
        let (_dir, store) = new_store(&small().memory_bytes(MEMORY_BYTES));
        let load =
            |txn: &mut Transaction| (0..KEYS).try_for_each(|number| txn.put(random_key(number), [1; 150]));
        let migrate = |txn: &mut Transaction| {
            (0..KEYS).try_for_each(|number| {
                let old = random_key(number);
                let value = txn.get(&old)?.unwrap();
                txn.put(old.replace("old", "new"), value)?;
                txn.delete(old)?;
                increment(txn, "migrated").map(drop)
            })
        };

        let before = anonymous_bytes();
        let (running, ended) = mpsc::channel::<()>();
        let sampler = thread::spawn(move || {
            let mut peak = 0;
            while ended.recv_timeout(Duration::from_millis(5)) == Err(RecvTimeoutError::Timeout) {
                peak = anonymous_bytes().max(peak);
            }
            peak
        });
        let began = Instant::now();
        store.transaction(load).unwrap();
        println!("loaded after {:?}", began.elapsed());
        store.transaction(migrate).unwrap();
        drop(running);
        let peak = sampler.join().unwrap() - before;
        println!("migrated after {:?}, with {} MiB", began.elapsed(), peak >> 20);
        assert!(peak < 2 * MEMORY_BYTES, "{peak} bytes");
        assert_eq!(store.view().unwrap().count(KeyRange::prefix("new/")), Ok(KEYS));
        assert_eq!((number(store.get("migrated").unwrap()), store.revision()), (KEYS, Ok(3)));
    }
}
