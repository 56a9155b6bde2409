//! A write never rests on unverified bytes: a bit flips in the file after its page was verified.

use std::fs;
use std::ops::ControlFlow;
use std::os::unix::fs::FileExt as _;

use engine::{PageCounts, count_pages};
use graven::{Batch, Condition, Error, Options, Result, Store, Transaction};
use harness::test_support::memory_dir;
use tempfile::TempDir;

const KEYS: u32 = 1200;
const ACCOUNT: &str = "k0600-account";
/// These bytes are only in the account's record.
const IN_VALUE: &[u8] = b"balance=1";
/// These are also in its leaf.
const IN_KEY: &[u8] = b"-account";

fn key(number: u32) -> String {
    format!("k{number:04}")
}

/// A store whose pages are all in the file, and have just been verified.
fn verified_store() -> (TempDir, Store) {
    verified_store_after(|_| Ok(()))
}

fn verified_store_after(maintain: fn(&Store) -> Result<()>) -> (TempDir, Store) {
    let dir = memory_dir();
    let store = Store::open(&dir).unwrap();
    let mut batch = Batch::new();
    for number in 0..KEYS {
        batch.put(key(number), [b'.'; 300]);
        if number == 600 {
            batch.put(ACCOUNT, "balance=1000");
        }
    }
    store.write(&batch).and(maintain(&store)).and(store.close()).unwrap();

    let options = Options::new().member_options(|member| member.scrub_interval = None);
    let store = options.open(&dir).unwrap();
    // Another thread reads, so that this one has nothing to verify.
    on_other_thread(|| store.range(..).unwrap().for_each(|entry| drop(entry.unwrap())));
    (dir, store)
}

/// From now on, this thread's reads accept earlier verifications.
fn spend_allowance() {
    engine::add_repeated_bytes(1 << 60);
}

fn on_other_thread<T: Send>(call: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| scope.spawn(call).join().unwrap())
}

/// Flips the last bit of `bytes` in the file while `call` runs, which must fail and write nothing.
#[track_caller]
fn assert_corrupt(name: &str, bytes: &[u8], call: impl FnOnce(&Store) -> Result<()>) {
    assert_corrupt_in(verified_store(), name, bytes, call);
}

#[track_caller]
fn assert_corrupt_in(
    (dir, store): (TempDir, Store),
    name: &str,
    bytes: &[u8],
    call: impl FnOnce(&Store) -> Result<()>,
) {
    let revision = store.revision().unwrap();
    let path = dir.path().join("member/db");
    let contents = fs::read(&path).unwrap();
    let starts = contents.windows(bytes.len()).enumerate().filter(|(_, window)| *window == bytes);
    let offsets = Vec::from_iter(starts.map(|(start, _)| start + bytes.len() - 1));
    assert!(!offsets.is_empty(), "{name}");
    let file = fs::File::options().write(true).open(&path).unwrap();
    let write = |bit: u8| {
        offsets.iter().for_each(|at| file.write_all_at(&[contents[*at] ^ bit], *at as u64).unwrap())
    };

    write(1);
    let result = call(&store);
    write(0);
    assert!(matches!(result, Err(Error::Corrupt { .. })), "{name}: {result:?}");
    drop(store);
    assert_eq!(Store::open(&dir).unwrap().revision(), Ok(revision), "{name}");
}

#[test]
fn every_read_of_a_transaction_fails_on_a_corrupt_page() {
    type Read = fn(&mut Transaction) -> Result<()>;
    let reads: [(&[u8], Read); 10] = [
        (IN_VALUE, |txn| txn.get(ACCOUNT).map(drop)),
        (IN_VALUE, |txn| txn.entry(ACCOUNT).map(drop)),
        (IN_VALUE, |txn| txn.range(..).try_for_each(|pair| pair.map(drop))),
        (IN_VALUE, |txn| txn.range(..).rev().try_for_each(|pair| pair.map(drop))),
        (IN_VALUE, |txn| txn.scan(.., |_, _| ControlFlow::<()>::Continue(())).map(drop)),
        (IN_VALUE, |txn| txn.delete(key(600)).and(txn.range(key(600)..).next().unwrap().map(drop))),
        (IN_KEY, |txn| txn.contains(ACCOUNT).map(drop)),
        (IN_KEY, |txn| txn.keys(..).try_for_each(|key| key.map(drop))),
        (IN_KEY, |txn| txn.count(ACCOUNT..).map(drop)),
        (IN_KEY, |txn| txn.put_keeping_lease(ACCOUNT, "")),
    ];
    for (number, (bytes, read)) in reads.into_iter().enumerate() {
        assert_corrupt(&format!("read {number}"), bytes, |store| match number % 3 {
            0 => store.transaction(read),
            1 => read(&mut store.begin()?),
            _ => read(&mut store.begin_exclusive()?),
        });
    }
    assert_corrupt("exclusive", IN_VALUE, |store| store.begin_exclusive()?.get(ACCOUNT).map(drop));
}

#[test]
fn a_transaction_verifies_a_page_once_until_that_expires() {
    let (_dir, store) = verified_store();
    let txn = store.begin().unwrap();
    let pages = || count_pages(|| _ = txn.contains(ACCOUNT).unwrap());
    assert!(pages().index > 0);
    assert_eq!(pages(), PageCounts::default());
    store.member().reader().expire_verifications();
    assert!(pages().index > 0);
}

#[test]
fn a_get_reads_only_the_pages_of_its_value() {
    for len in [100, 4096, 10_000] {
        let options = Options::new().compression(false);
        // Pages cannot be evicted from a tmpfs.
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let (store, mut batch) = (options.open(&dir).unwrap(), Batch::new());
        (0..(2 << 20) / len).for_each(|number| _ = batch.put(key(number as u32), vec![1; len]));
        store.write(&batch).and(store.close()).unwrap();

        // A busy thread would verify the extent for its later reads, unless reads have missed the cache.
        for is_busy in [false, true] {
            let options = if is_busy { options.clone().total_memory_bytes(1 << 20) } else { options.clone() };
            let database = fs::File::open(base::files::database(dir.path())).unwrap();
            rustix::fs::fadvise(database, 0, None, rustix::fs::Advice::DontNeed).unwrap();
            let store = options.read_only(true).open(&dir).unwrap();
            let pages = on_other_thread(|| {
                is_busy.then(spend_allowance);
                store.get(key(0)).unwrap().unwrap();
                count_pages(|| assert_eq!(store.get(key(200)).unwrap().unwrap().len(), len))
            });
            assert!(
                (1..=len.div_ceil(4096) as u64 + 1).contains(&pages.values),
                "{len}, {is_busy}: {pages:?}"
            );
        }
    }
}

type Read = fn(&Store) -> Result<()>;

const READS: [(&[u8], Read); 12] = [
    (IN_VALUE, |store| store.get(ACCOUNT).map(drop)),
    (IN_VALUE, |store| store.view()?.get(ACCOUNT).map(drop)),
    (IN_VALUE, |store| store.view()?.get_many(&[ACCOUNT]).map(drop)),
    (IN_VALUE, |store| store.range(..)?.try_for_each(|entry| entry.map(drop))),
    (IN_VALUE, |store| store.range(..)?.rev().try_for_each(|entry| entry.map(drop))),
    (IN_VALUE, |store| store.view()?.range(..).try_for_each(|entry| entry.map(drop))),
    (IN_VALUE, |store| store.view()?.range(..).rev().try_for_each(|entry| entry.map(drop))),
    (IN_VALUE, |store| store.view()?.scan(.., |_| ControlFlow::<()>::Continue(())).map(drop)),
    (IN_KEY, |store| store.contains(ACCOUNT).map(drop)),
    (IN_KEY, |store| store.view()?.contains(ACCOUNT).map(drop)),
    (IN_KEY, |store| store.keys(..)?.try_for_each(|key| key.map(drop))),
    (IN_KEY, |store| store.view()?.count(ACCOUNT..).map(drop)),
];

#[test]
fn every_read_of_a_corrupt_page_fails_before_any_thread_can_write() {
    let in_base = || verified_store_after(|store| store.put("last", "").and(store.defragment()));
    for (number, (bytes, read)) in READS.into_iter().enumerate() {
        for (layer, store) in [("young", verified_store()), ("base", in_base())] {
            assert_corrupt_in(store, &format!("read {number}, {layer}"), bytes, |store| {
                let failed = on_other_thread(|| read(store)).expect_err(&format!("read {number}, {layer}"));
                assert_eq!(store.put("zz", ""), Err(failed.clone()));
                Err(failed)
            });
        }
    }
}

#[test]
fn no_write_follows_a_corrupt_read_among_many() {
    assert_corrupt("gets", IN_VALUE, |store| {
        let view = store.view()?;
        let keys = (0..200).map(key).chain([ACCOUNT.to_owned()]).chain((0..200).map(key));
        let values = keys.map(|key| view.get(key)).collect::<Result<Vec<_>>>()?;
        store.put("zz", values[200].unwrap()).map(drop)
    });
}

#[test]
fn a_busy_thread_finds_a_corrupt_read_at_its_next_write() {
    spend_allowance();
    type Write = fn(&Store) -> Result<()>;
    let writes: [Write; 6] = [
        |store| store.put("zz", "").map(drop),
        |store| store.delete(key(0)).map(drop),
        |store| store.write(Batch::new().put("zz", "")).map(drop),
        |store| store.transaction(|txn| txn.put("zz", "")),
        |store| store.begin_exclusive().and_then(|mut txn| txn.put("zz", "").and(txn.commit())).map(drop),
        |store| {
            let mut loader = store.loader();
            loader.put("zz", "").and(loader.finish()).map(drop)
        },
    ];
    for (number, (bytes, read)) in READS.into_iter().enumerate() {
        assert_corrupt(&format!("read {number}"), bytes, |store| {
            read(store)?;
            // Neither these reads nor a write to another store make the thread forget it.
            (0..20).try_for_each(|_| store.get(key(0)).map(drop))?;
            Store::temporary()?.put("other", "")?;
            writes[number % writes.len()](store)
        });
    }
}

#[test]
fn a_rename_fails_also_if_another_thread_writes_it() {
    spend_allowance();
    assert_corrupt("rename", IN_VALUE, |store| {
        let view = store.view()?;
        let entry = view.entry(ACCOUNT)?.unwrap();
        let conditions = [Condition::mod_revision(ACCOUNT, entry.mod_revision), Condition::absent("zz")];
        on_other_thread(|| store.write_if(conditions, Batch::new().put("zz", entry.value))).map(drop)
    });
}

#[test]
fn a_copy_of_many_keys_verifies_all_its_reads() {
    /// Reads the account first, and then many keys far from it.
    fn copy(store: &Store, mut put: impl FnMut(String, Vec<u8>) -> Result<()>) -> Result<()> {
        let keys = std::iter::once(ACCOUNT.to_owned()).chain((0..200).map(key));
        keys.into_iter().try_for_each(|key| put(format!("zz/{key}"), store.get(&key)?.unwrap()))
    }
    spend_allowance();
    assert_corrupt("batch", IN_VALUE, |store| {
        let mut batch = Batch::new();
        copy(store, |key, value| Ok(_ = batch.put(key, value)))?;
        store.write(&batch).map(drop)
    });
    assert_corrupt("transaction", IN_VALUE, |store| {
        store.transaction(|txn| copy(store, |key, value| txn.put(key, value)))
    });
    assert_corrupt("loader", IN_VALUE, |store| {
        let mut loader = store.loader();
        copy(store, |key, value| loader.put(key, value)).and(loader.finish().map(drop))
    });
}

#[test]
fn reads_of_a_busy_thread_verify_nothing_more_and_a_write_only_the_last_ones() {
    spend_allowance();
    let (_dir, store) = verified_store();
    let all = count_pages(|| store.begin().unwrap().range(..).for_each(drop));
    let mut value_pages = Vec::new();
    // The verifications expire every five seconds, which happens in at most one of these rounds.
    for _ in 0..3 {
        let reads = || (0..KEYS).for_each(|number| drop(store.get(key(number))));
        value_pages.push(count_pages(reads).values);
    }
    assert!(value_pages.contains(&0), "{value_pages:?}");
    let write = count_pages(|| _ = store.put("zz", "").unwrap());
    assert!((1..all.values / 2).contains(&write.values), "{write:?} of {all:?}");
}

#[test]
fn a_watcher_that_catches_up_fails_on_a_corrupt_page() {
    assert_corrupt("watcher", IN_VALUE, |store| store.watch_after(.., 1)?.try_recv().map(drop));
}

#[test]
fn large_reads_spend_the_allowance_and_a_write_verifies_only_16_mib_of_them() {
    let options = Options::new().compression(false);
    let (dir, store) = crate::setup::new_store(&options);
    (0..24).for_each(|number| _ = store.put(key(number), vec![1; 1 << 20]).unwrap());
    store.close().unwrap();
    let store = options.open(&dir).unwrap();
    let view = store.view().unwrap();
    let mut repeated_mib = Vec::new();
    // The verifications expire in at most one of these rounds.
    for _ in 0..3 {
        assert_eq!(view.range(..).count(), 24);
        repeated_mib.push(engine::take_repeated_bytes() >> 20);
        let write = count_pages(|| _ = store.put("zz", "").unwrap());
        assert_eq!(write.values >> 8, 16, "{write:?}");
    }
    assert!(repeated_mib[0] < 4 && repeated_mib.contains(&24), "{repeated_mib:?}");
}
