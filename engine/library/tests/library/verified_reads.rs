//! A write never rests on unverified bytes: a bit flips in the file after its page was verified.

use std::fs;
use std::ops::ControlFlow;
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use engine::{PageCounts, count_pages};
use graven::{Batch, Error, Options, Result, Store, Transaction, ViewEntry};
use harness::test_support::memory_dir;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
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
    store.range(..).unwrap().for_each(|entry| drop(entry.unwrap()));
    (dir, store)
}

fn move_to_base(store: &Store) -> Result<()> {
    store.put("last", "").and(store.defragment())
}

/// Enough reads for all tables in memory.
fn read_much(store: &Store) {
    let view = store.view().unwrap();
    for number in 0..KEYS {
        assert!(view.get(key(number)).unwrap().is_some() && view.range(key(number)..).next().is_some());
    }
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

        for total_memory_bytes in [1 << 30, 1 << 20] {
            let database = fs::File::open(base::files::database(dir.path())).unwrap();
            rustix::fs::fadvise(database, 0, None, rustix::fs::Advice::DontNeed).unwrap();
            let store =
                options.clone().total_memory_bytes(total_memory_bytes).read_only(true).open(&dir).unwrap();
            store.get(key(0)).unwrap().unwrap();
            let pages = count_pages(|| assert_eq!(store.get(key(200)).unwrap().unwrap().len(), len));
            let expected = 1..=len.div_ceil(4096) as u64 + 1;
            assert!(expected.contains(&pages.values), "{len} in {total_memory_bytes}: {pages:?}");
        }
    }
}

type Read = fn(&Store) -> Result<()>;

const READS: [(&[u8], Read); 13] = [
    (IN_VALUE, |store| store.get(ACCOUNT).map(drop)),
    (IN_VALUE, |store| store.view()?.get(ACCOUNT).map(drop)),
    (IN_VALUE, |store| store.view()?.get_many(&[ACCOUNT]).map(drop)),
    (IN_VALUE, |store| store.range(..)?.try_for_each(|entry| entry.map(drop))),
    (IN_VALUE, |store| store.range(..)?.rev().try_for_each(|entry| entry.map(drop))),
    (IN_VALUE, |store| store.view()?.range(..).try_for_each(|entry| entry.map(drop))),
    (IN_VALUE, |store| store.view()?.range(..).rev().try_for_each(|entry| entry.map(drop))),
    (IN_VALUE, |store| store.view()?.scan(.., |_| ControlFlow::<()>::Continue(())).map(drop)),
    (IN_KEY, |store| store.contains(ACCOUNT).map(drop)),
    (IN_KEY, |store| store.keyspaces().map(drop)),
    (IN_KEY, |store| store.view()?.contains(ACCOUNT).map(drop)),
    (IN_KEY, |store| store.keys(..)?.try_for_each(|key| key.map(drop))),
    (IN_KEY, |store| store.view()?.count(ACCOUNT..).map(drop)),
];

#[test]
fn every_read_of_a_corrupt_page_fails_before_any_thread_can_write() {
    let after_many_reads = |(dir, store)| {
        read_much(&store);
        (dir, store)
    };
    for (number, (bytes, read)) in READS.into_iter().enumerate() {
        for (layer, store) in [
            ("young", verified_store()),
            ("base", verified_store_after(move_to_base)),
            ("young with tables", after_many_reads(verified_store())),
            ("base with tables", after_many_reads(verified_store_after(move_to_base))),
        ] {
            assert_corrupt_in(store, &format!("read {number}, {layer}"), bytes, |store| {
                let failed = on_other_thread(|| read(store)).expect_err(&format!("read {number}, {layer}"));
                assert_eq!(store.put("zz", ""), Err(failed.clone()));
                Err(failed)
            });
        }
    }
}

#[test]
fn the_keys_of_a_lease_are_verified() {
    let (dir, store) = verified_store_after(|store| {
        let lease = store.grant_lease(Duration::from_secs(3600))?;
        store.put_with_lease("a-leased-key", "", lease).map(drop)
    });
    let lease = store.leases().unwrap()[0];
    assert_eq!(store.lease_keys(lease).unwrap(), [b"a-leased-key"]);
    assert_corrupt_in((dir, store), "lease", b"leased-key", |store| store.lease_keys(lease).map(drop));
}

#[test]
fn no_write_follows_a_corrupt_read_among_many() {
    assert_corrupt("gets", IN_VALUE, |store| {
        let view = store.view()?;
        let keys = (0..200).map(key).chain([ACCOUNT.to_owned()]).chain((0..200).map(key));
        let values = keys.map(|key| view.get(key)).collect::<Result<Vec<_>>>()?;
        store.put("zz", values[200].as_ref().unwrap()).map(drop)
    });
}

/// Some keys are in each layer, and some of the base are replaced or deleted.
fn layered_store() -> (TempDir, Store) {
    verified_store_after(|store| {
        move_to_base(store)?;
        let mut batch = Batch::new();
        for number in (0..KEYS).step_by(3) {
            batch.put(key(number), number.to_string());
            batch.put(key(number) + "+", "new");
            batch.delete(key(number) + "-");
        }
        store.write(batch.delete(ACCOUNT)).map(drop)
    })
}

#[test]
fn after_any_flipped_bit_a_read_fails_or_is_right() {
    let seed = 7;
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    for has_tables in [false, true] {
        let (dir, store) = layered_store();
        if has_tables {
            read_much(&store);
        }
        let view = store.view().unwrap();
        let path = dir.path().join("member/db");
        let contents = fs::read(&path).unwrap();
        let file = fs::File::options().write(true).open(&path).unwrap();
        // `None` after an error.
        let read = |key: &String, kind: usize| {
            let scan = |entries: &mut dyn Iterator<Item = _>| {
                entries.take(8).collect::<Result<Vec<ViewEntry<'_>>>>().map(|entries| format!("{entries:?}"))
            };
            let result = match kind {
                0 => view.entry(key).map(|entry| format!("{entry:?}")),
                1 => view.get_many(&[key]).map(|values| format!("{values:?}")),
                2 => view.contains(key).map(|found| found.to_string()),
                3 => scan(&mut view.range(key..)),
                _ => scan(&mut view.range(..key).rev()),
            };
            result.ok()
        };

        let mut failed_reads = 0;
        for number in [0, 300, 600, 999] {
            let keys = [key(number), key(number) + "+", key(number + 1), ACCOUNT.to_owned()];
            // The heads, records and entries of these keys are around their last digits.
            let digits = &keys[0].as_bytes()[2..];
            let places = contents.windows(digits.len()).enumerate().filter(|(_, bytes)| *bytes == digits);
            let places = Vec::from_iter(places.map(|(at, _)| at));
            for _ in 0..3000 {
                let (key, kind) = (keys.choose(&mut rng).unwrap(), rng.random_range(0..5));
                // This also verifies the pages, so the next read could rely on that.
                let expected = read(key, kind).unwrap();
                let near = *places.choose(&mut rng).unwrap();
                let in_header = near / 4096 * 4096 + rng.random_range(0..600);
                let at =
                    if rng.random() { near.saturating_sub(8) + rng.random_range(0..40) } else { in_header };
                file.write_all_at(&[contents[at] ^ 1 << rng.random_range(0..8)], at as u64).unwrap();
                let found = read(key, kind);
                file.write_all_at(&[contents[at]], at as u64).unwrap();
                failed_reads += usize::from(found.is_none());
                assert!(
                    found.is_none_or(|found| found == expected),
                    "seed {seed}, byte {at}, read {kind} of {key}"
                );
            }
        }
        assert!(failed_reads > 500, "{failed_reads}");
    }
}

#[test]
fn a_write_repeats_no_read() {
    let (_dir, store) = verified_store();
    store.put("zz", "").unwrap();
    let write = || count_pages(|| _ = store.put("zz", "").unwrap());
    let before = write();
    read_much(&store);
    assert_eq!(write(), before);
}

#[test]
fn a_watcher_that_catches_up_fails_on_a_corrupt_page() {
    assert_corrupt("watcher", IN_VALUE, |store| store.watch_after(.., 1)?.try_recv().map(drop));
}
