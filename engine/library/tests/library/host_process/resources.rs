//! What stores take from their process and their machine: address space, descriptors, memory, disk space and modes.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use graven::{Batch, Error, Options, Retention, Store};
use harness::test_support::{incompressible, memory_dir, wait_until};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::in_own_process;
use crate::setup::{Clock, new_store, small};

const MIB: u64 = 1 << 20;

fn address_space() -> u64 {
    let pages: u64 =
        fs::read_to_string("/proc/self/statm").unwrap().split(' ').next().unwrap().parse().unwrap();
    pages * rustix::param::page_size() as u64
}

fn descriptors() -> u64 {
    fs::read_dir("/proc/self/fd").unwrap().count() as u64
}

fn limit(resource: Resource, value: u64) {
    setrlimit(resource, Rlimit { current: Some(value), ..getrlimit(resource) }).unwrap();
}

/// The gate runs a fifth of it: fewer stores, under limits that are as much lower.
#[test]
fn a_thousand_stores_fit_into_a_small_process() {
    in_own_process("resources::a_thousand_stores_fit_into_a_small_process", |dir| {
        let before = address_space();
        let count = 200 * crate::workload::scale().min(5);
        limit(Resource::As, before + (1024 + 14 * count) * MIB);
        limit(Resource::Nofile, 4 * count + 90);
        let options = Options::new();
        let stores = Vec::from_iter((0..count).map(|number| {
            let store = options.open(dir.join(number.to_string())).unwrap();
            store.put("number", number.to_be_bytes()).unwrap();
            store
        }));
        println!("{} KiB of address space for each store", (address_space() - before) / count / 1024);
        Vec::<u8>::new().try_reserve_exact(1 << 30).unwrap();
        for (number, store) in (0_u64..).zip(&stores) {
            assert_eq!(store.get("number").unwrap().unwrap(), number.to_be_bytes());
        }
        // Closing would double the time of the test.
        std::mem::forget(stores);
    });
}

#[test]
fn a_store_grows_beside_views_and_its_address_space_follows() {
    in_own_process("resources::a_store_grows_beside_views_and_its_address_space_follows", |dir| {
        let store = Store::open(dir).unwrap();
        let noise = incompressible(2 * MIB as usize);
        let value = |key: u8| &noise[key.into()..][..MIB as usize];
        let before = address_space();
        let views = Vec::from_iter((0..24).map(|key| {
            store.put([key], value(key)).unwrap();
            store.member().checkpoint().unwrap();
            store.view().unwrap()
        }));
        let taken = address_space() - before;
        assert!((24 * MIB..400 * MIB).contains(&taken), "{taken} bytes");
        for (key, view) in (0..).zip(&views) {
            assert!(
                view.get([key]).unwrap().as_deref() == Some(value(key))
                    && view.count(..) == Ok(u64::from(key) + 1)
            );
        }
    });
}

#[test]
fn an_idle_store_has_four_descriptors() {
    in_own_process("resources::an_idle_store_has_four_descriptors", |_| {
        // On a disk, where I/O is direct and large groups use io_uring.
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        // On an overlay, as in a container, the log's directory stays open too.
        let is_overlay = |dir: &std::path::Path| rustix::fs::statfs(dir).unwrap().f_type == 0x794c_7630;
        let limit =
            descriptors() + 4 + u64::from(is_overlay(dir.path()) || is_overlay(&std::env::temp_dir()));
        let value = incompressible(20_000);
        let opens: [&dyn Fn() -> graven::Result<Store>; 4] = [
            &|| Store::open(&dir),
            &|| Options::new().sync_writes(false).open(&dir),
            &|| Options::new().read_only(true).open(&dir),
            &Store::temporary,
        ];
        for (number, open) in opens.iter().enumerate() {
            let store = open().unwrap();
            wait_until("the opened store is idle", || descriptors() <= limit);
            for key in 0..8 {
                let written = store.write(Batch::new().put([key], &value));
                assert!(matches!(written, Ok(_) | Err(Error::ReadOnly { .. })), "{number}: {written:?}");
            }
            wait_until("the written store is idle", || descriptors() <= limit);
        }
    });
}

#[test]
fn the_memory_is_read_again_after_the_opening() {
    for options in [small(), small().memory_bytes(64 << 20)] {
        let reads = Arc::new(AtomicU64::new(0));
        let counted = Arc::clone(&reads);
        let read_memory = Arc::new(move || (1 << 30) + counted.fetch_add(1, Ordering::SeqCst));
        let (_dir, store) = new_store(&options.member_options(|member| member.read_memory = read_memory));
        store.put("key", "").unwrap();
        assert!(reads.load(Ordering::SeqCst) > 1);
    }
}

/// The distinct modes of the directories and of the files, from `path` down.
fn modes(path: &Path, found: &mut [Vec<u32>; 2]) {
    // The log renames its files in the background.
    let Ok(metadata) = fs::metadata(path) else { return };
    let known = &mut found[usize::from(metadata.is_file())];
    let mode = metadata.permissions().mode() & 0o777;
    // A new segment is private until its mode is set, and empty.
    if !known.contains(&mode) && (metadata.is_dir() || metadata.len() > 0) {
        known.push(mode);
    }
    fs::read_dir(path).into_iter().flatten().for_each(|entry| modes(&entry.unwrap().path(), found));
}

#[test]
fn files_and_new_directories_get_the_mode_of_the_options() {
    let top = memory_dir();
    let modes_of = |name: &str| {
        let mut found = Default::default();
        modes(&top.path().join(name), &mut found);
        found
    };
    let top_mode = fs::metadata(&top).unwrap().permissions();
    for (name, options, expected) in [
        ("private", Options::new(), [0o700, 0o600]),
        ("shared", Options::new().file_mode(0o660).sync_writes(false), [0o770, 0o660]),
        ("apart", Options::new().file_mode(0o644).wal_dir(top.path().join("apart/log")), [0o755, 0o644]),
    ] {
        let store = options.open(top.path().join(name).join("store")).unwrap();
        (0..10).for_each(|key| _ = store.put([key], incompressible(50_000)).unwrap());
        store.snapshot(top.path().join(name).join("snapshot")).unwrap();
        assert_eq!(modes_of(name), expected.map(|mode| vec![mode]), "{name}");
    }
    let options = Options::new().file_mode(0o640);
    drop(options.restore(top.path().join("private/snapshot"), top.path().join("restored/store")).unwrap());
    drop(options.open(top.path().join("private/store")).unwrap());
    assert_eq!([modes_of("restored"), modes_of("private/store/member")], [[[0o750], [0o640]]; 2]);
    assert_eq!(fs::metadata(&top).unwrap().permissions(), top_mode);

    for mode in [0o400, 0o755, 0o4600, 640] {
        let error = Options::new().file_mode(mode).open(top.path().join("rejected")).unwrap_err();
        assert!(
            matches!(error, Error::InvalidArgument { .. }) && !top.path().join("rejected").exists(),
            "{error}"
        );
    }
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn an_idle_store_gives_back_the_space_of_expired_leases() {
        for (retention, leases) in [(Retention::None, 1), (Retention::Bytes(MIB), 40)] {
            let clock = Clock::default();
            let value = incompressible(512 << 10);
            let (_dir, store) = new_store(&clock.options().retention(retention));
            let leases =
                Vec::from_iter((0..leases).map(|_| store.grant_lease(Duration::from_secs(3600)).unwrap()));
            for (key, lease) in (0..40).zip(leases.iter().cycle()) {
                store.put_with_lease([key], &value, *lease).unwrap();
            }
            store.member().checkpoint().unwrap();
            assert!(store.database_bytes().unwrap() > 20 * MIB);
            clock.advance(3600);
            wait_until("the file has shrunk", || {
                clock.advance(1);
                store.database_bytes().unwrap() < 8 * MIB
            });
        }
    }
}
