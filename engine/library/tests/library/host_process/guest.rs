//! The store is a good guest in a program that runs out of descriptors, has its own priorities and signals, runs as
//! root, or confines itself. `daemon.rs` combines these at random.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use graven::{Error, Options, Store};
use harness::test_support::{child_argument, incompressible, memory_dir, poll, wait_until};

use super::system::{self, Demotion, DescriptorLimit, SERVICE};

/// Runs `body` in a child process with an empty directory on a disk, where I/O is direct.
fn in_program(test: &str, body: impl FnOnce(&Path)) {
    if let Some(dir) = child_argument() {
        system::begin_program();
        return body(Path::new(&dir));
    }
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    system::run_child(&format!("guest::{test}"), dir.path().to_str().unwrap());
}

/// The store checks its directory in almost every round.
fn options() -> Options {
    Options::new().memory_bytes(4 << 20).member_options(|member| member.tick = Duration::from_millis(1))
}

/// Needs several new segments, a checkpoint, and the removal of segments.
fn exercise(store: &Store) {
    let value = incompressible(100_000);
    for key in 0..12 {
        store.put([key], &value).unwrap();
    }
    store.compact(store.revision().unwrap()).unwrap();
    store.defragment().unwrap();
    store.put("last", "").unwrap();
    assert_eq!(store.get([7]).unwrap().unwrap(), value);
}

/// The C libraries have different texts for it.
fn too_many_files() -> String {
    io::Error::from_raw_os_error(libc::EMFILE).to_string()
}

#[test]
fn a_lack_of_descriptors_is_named_and_passes() {
    in_program("a_lack_of_descriptors_is_named_and_passes", |dir| {
        for (name, options) in [("synced", options()), ("unsynced", options().sync_writes(false))] {
            let store = options.open(dir.join(name)).unwrap();
            let limit = DescriptorLimit::lower_to(0);
            let revision = store.put("small", "fits").unwrap();
            let errors =
                [store.put("upload", incompressible(300_000)).unwrap_err(), store.defragment().unwrap_err()];
            for error in errors {
                let names_cause = error.to_string().contains(&too_many_files());
                assert!(matches!(error, Error::Unavailable { .. }) && names_cause, "{name}: {error:?}");
            }
            assert!(store.member().create_unlinked_file().is_err());
            assert_eq!((store.revision(), store.get("upload")), (Ok(revision), Ok(None)));

            drop(limit);
            exercise(&store);
            let limit = DescriptorLimit::lower_to(0);
            store.close().unwrap();
            drop(limit);
            assert_eq!(options.open(dir.join(name)).unwrap().get("small").unwrap().unwrap(), b"fits");
        }
    });
}

#[test]
fn an_exclusive_write_names_a_lack_of_descriptors() {
    in_program("an_exclusive_write_names_a_lack_of_descriptors", |dir| {
        let store = options().open(dir).unwrap();
        // A transaction of the library would need a descriptor for its own file first.
        let write = |key: u8| {
            let mut writer = store.member().begin_exclusive()?;
            writer.put(&[key], b"value", 0)?;
            writer.commit()
        };
        let limit = DescriptorLimit::lower_to(0);
        // The log may have a segment ready for the first commit.
        let (key, error) = (0..3).find_map(|key| Some((key, write(key).err()?))).unwrap();
        assert!(error.to_string().contains(&too_many_files()), "{error:?}");
        assert_eq!(store.get([key]), Ok(None));

        drop(limit);
        write(key).unwrap();
        exercise(&store);
    });
}

#[test]
fn an_opening_without_enough_descriptors_names_that_cause() {
    in_program("an_opening_without_enough_descriptors_names_that_cause", |dir| {
        for (name, options) in [("plain", options()), ("apart", options().wal_dir(dir.join("log")))] {
            // The first rounds try to create the store, and the later ones to open it again.
            for limit in (0..20).chain(0..20) {
                let lowered = DescriptorLimit::lower_to(limit);
                let opened = options.open(dir.join(name));
                drop(lowered);
                match opened {
                    Ok(store) => _ = store.put("key", "value").unwrap(),
                    Err(error) => {
                        assert!(error.to_string().contains(&too_many_files()), "{limit}: {error:?}")
                    }
                }
            }
            assert_eq!(options.open(dir.join(name)).unwrap().get("key").unwrap().unwrap(), b"value");
        }
    });
}

#[test]
fn the_database_needs_no_descriptor_for_an_unaligned_write() {
    in_program("the_database_needs_no_descriptor_for_an_unaligned_write", |dir| {
        let file: Arc<dyn engine::File> =
            Arc::new(engine::OsFile::open(&dir.join("db")).unwrap().with_one_descriptor());
        let limit = DescriptorLimit::lower_to(0);
        file.write_at(1, b"odd").unwrap();
        drop(limit);
        assert_eq!(fs::read(dir.join("db")).unwrap(), b"\0odd");
    });
}

#[test]
fn threads_are_scheduled_like_the_opener() {
    in_program("threads_are_scheduled_like_the_opener", |dir| {
        Demotion::Niceness(1).apply();
        let demotions =
            [Demotion::Niceness(5), Demotion::BatchClass, Demotion::OneCore, Demotion::LowIoPriority];
        for (number, demotion) in demotions.into_iter().enumerate() {
            // With its long tick, the store's own thread starts none by itself during the import.
            let options = options().member_options(|member| member.tick = Duration::from_secs(3600));
            let store = options.open(dir.join(number.to_string())).unwrap();
            let value = incompressible(200_000);
            let import = || {
                demotion.apply();
                for key in 0..10 {
                    store.put([key], &value).unwrap();
                }
            };
            let mut names = BTreeSet::new();
            wait_until("the writer and the log's thread have started", || {
                thread::scope(|scope| scope.spawn(import).join().unwrap());
                names.extend(system::check_started_threads());
                names.contains("graven-writer") && names.contains("wal-maintenance")
            });
        }
    });
}

#[test]
fn no_thread_takes_a_signal_that_the_program_waits_for() {
    in_program("no_thread_takes_a_signal_that_the_program_waits_for", |dir| {
        let store = options().open(dir.join("store")).unwrap();
        exercise(&store);
        store.snapshot(dir.join("snapshot")).unwrap();
        let _restored = Store::restore(dir.join("snapshot"), dir.join("restored")).unwrap();
        assert!(!system::SIGNALS.into_iter().any(system::is_blocked), "the caller's mask has changed");
        for signal in system::SIGNALS {
            system::send_and_wait(signal);
        }
        let names = system::check_started_threads();
        for name in ["graven-store", "graven-job"] {
            assert!(names.iter().any(|started| started == name), "{names:?}");
        }
    });
}

#[test]
fn the_files_of_root_get_the_owner_of_the_directory() {
    if !system::is_root_or_skip() {
        return;
    }
    let top = memory_dir();
    let snapshot = top.path().join("snapshot");
    let log = top.path().join("new/log");
    for (name, options) in [("plain", options()), ("apart", options().wal_dir(&log))] {
        let dir = top.path().join(name);
        fs::create_dir(&dir).unwrap();
        system::give_to_service(&dir);
        // Root creates the store, and then opens it again.
        for _ in 0..2 {
            let store = options.clone().sync_writes(false).open(&dir).unwrap();
            exercise(&store);
            store.snapshot(&snapshot).unwrap();
            store.close().unwrap();
            system::assert_owned_by_service(&dir);
        }
    }
    system::assert_owned_by_service(&top.path().join("new"));
    assert_eq!(fs::metadata(&top).unwrap().uid(), 0);

    let restored = top.path().join("restored");
    fs::create_dir(&restored).unwrap();
    system::give_to_service(&restored);
    Store::restore(&snapshot, &restored).unwrap().close().unwrap();
    system::assert_owned_by_service(&restored);

    // Root's files are not given away through links.
    let member = restored.join("member");
    std::os::unix::fs::symlink(&snapshot, member.join(".store-id")).unwrap();
    fs::hard_link(&snapshot, member.join("wal/LOCK")).unwrap();
    Store::open(&restored).unwrap().close().unwrap();
    assert_eq!(fs::metadata(&snapshot).unwrap().uid(), 0);
}

#[test]
#[cfg(target_os = "linux")]
fn root_without_capabilities_keeps_a_new_store_and_leaves_another_users_alone() {
    use std::os::unix::fs::PermissionsExt as _;

    const ONLY_CHOWN: u32 = 1;

    if !system::is_root_or_skip() {
        return;
    }
    for capabilities in [0, ONLY_CHOWN] {
        let top = memory_dir();
        let [new, existing] = ["new", "existing"].map(|name| top.path().join(name));
        for dir in [&new, &existing] {
            fs::create_dir(dir).unwrap();
            fs::set_permissions(dir, fs::Permissions::from_mode(0o777)).unwrap();
            system::give_to_service(dir);
        }
        options().open(&existing).unwrap().close().unwrap();
        let opened = std::process::Command::new("chmod").args(["-R", "o+rwX"]).arg(&existing).status();
        assert!(opened.unwrap().success());

        let as_limited_root = || {
            system::keep_capabilities(capabilities);
            let refused = options().open(&existing).err();
            assert!(matches!(refused, Some(Error::Unusable { .. })), "{refused:?}");
            options().read_only(true).open(&existing).unwrap();
            (0..2).for_each(|_| exercise(&options().open(&new).unwrap()));
        };
        std::thread::scope(|scope| scope.spawn(as_limited_root).join().unwrap());
        system::assert_owned_by_service(&existing);
    }
}

#[test]
fn a_store_goes_on_after_chroot_and_setuid() {
    if !system::is_root_or_skip() {
        return;
    }
    in_program("a_store_goes_on_after_chroot_and_setuid", |dir| {
        system::give_to_service(dir);
        // Each write of a transaction leaves its buffer.
        let store = options()
            .sync_writes(false)
            .member_options(|member| member.buffer_bytes = Some(0))
            .open(dir)
            .unwrap();
        let write_exclusively = |key: &str| {
            let mut txn = store.begin_exclusive().unwrap();
            txn.put(key, "written").unwrap();
            assert_eq!(txn.get(key).unwrap().unwrap(), b"written");
            txn.commit().unwrap();
        };
        system::change_root(dir);
        exercise(&store);
        write_exclusively("as root");
        let error = store.snapshot("/member/db").unwrap_err();
        assert!(matches!(error, Error::InvalidArgument { .. }), "{error}");

        system::become_service();
        exercise(&store);
        write_exclusively("as service");
        let file = store.member().create_unlinked_file().unwrap();
        file.write_all_at(b"written", 0).unwrap();
        assert_eq!(file.metadata().unwrap().nlink(), 0);
        store.close().unwrap();

        let store = options().open("/").unwrap();
        for key in ["as root", "as service"] {
            assert_eq!(store.get(key).unwrap().unwrap(), b"written");
        }
        exercise(&store);
    });
}

#[test]
fn a_deleted_directory_poisons_the_store_after_chroot() {
    if !system::is_root_or_skip() {
        return;
    }
    in_program("a_deleted_directory_poisons_the_store_after_chroot", |dir| {
        let store = options().open(dir.join("store")).unwrap();
        let log = wal::Directory::open(&dir.join("store/member/wal")).unwrap();
        system::change_root(dir);
        exercise(&store);
        log.check().unwrap();
        // The store may be creating its next segment.
        poll(|| fs::remove_dir_all("/store").ok()).unwrap();
        let error = store.put("key", "value").unwrap_err();
        assert!(matches!(error, Error::Io { .. }) && error.to_string().contains("deleted"), "{error}");
        assert_eq!(store.get("last"), Err(error));
        log.check().unwrap_err();
    });
}

#[test]
fn a_lost_permission_is_named_and_passes() {
    if !system::is_root_or_skip() {
        return;
    }
    in_program("a_lost_permission_is_named_and_passes", |dir| {
        let store = options().open(dir).unwrap();
        system::set_effective_user(SERVICE);
        File::open(dir.join("member/db")).unwrap_err();
        store.put("small", "fits").unwrap();
        let error = store.put("upload", incompressible(300_000)).unwrap_err();
        assert!(matches!(error, Error::Unavailable { kind: ErrorKind::PermissionDenied, .. }), "{error:?}");
        assert_eq!(store.get("small").unwrap().unwrap(), b"fits");
        system::set_effective_user(0);
        exercise(&store);
    });
}
