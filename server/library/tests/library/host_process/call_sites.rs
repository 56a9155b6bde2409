//! No call depends on where it is made: on a small stack, in the destructors of a thread, or in an exit handler.
#![expect(
    unsafe_code,
    reason = "the standard library has neither exit handlers nor the C library's thread keys"
)]

use std::cell::RefCell;
use std::ffi::c_void;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::thread;
use std::time::Duration;

use graven::{Batch, Condition, Error, Options, Retention, Store};
use test_support::half_compressible;

use super::in_own_process;

unsafe extern "C" {
    safe fn atexit(handler: extern "C" fn()) -> i32;
    safe fn pthread_key_create(key: &mut u32, destructor: extern "C" fn(*mut c_void)) -> i32;
    safe fn pthread_setspecific(key: u32, value: *const c_void) -> i32;
}

/// The directory of the test's process, for the handlers.
static DIR: OnceLock<PathBuf> = OnceLock::new();

/// Uses every part of the library in the new directory `name`, and leaves the file `done` there.
fn make_every_call(name: &str) {
    let (dir, value) = (DIR.get().unwrap().join(name), half_compressible(8192));
    let options = Options::new().retention(Retention::Bytes(1 << 20)).file_mode(0o640);
    let store = options.clone().sync_writes(false).open(dir.join("store")).unwrap();
    let mut watcher = store.watch(..).unwrap().with_previous();
    assert!(watcher.recv_timeout(Duration::from_millis(1)).unwrap().is_none());
    let mut loader = store.loader();
    (0..200_u8).for_each(|key| loader.put([b'v', key], &value).unwrap());
    loader.finish().unwrap();
    let lease = store.grant_lease(Duration::from_secs(3600)).unwrap();
    store.put_with_lease("leased", "", lease).unwrap();
    store.keep_alive(lease).and(store.time_to_live(lease)).and(store.lease_keys(lease)).unwrap();
    store.write_if([Condition::absent("key")], Batch::new().put("key", "1").put("key", "2")).unwrap();
    store.keyspace("table").unwrap().put("key", "").unwrap();
    let direct = store.transaction(|txn| {
        txn.put("count", txn.prefix("v").count().to_string())?;
        Ok::<_, Error>(store.put("direct", ""))
    });
    assert!(matches!(direct, Ok(Err(Error::InvalidArgument { .. }))), "{direct:?}");
    let mut txn = store.begin().unwrap();
    txn.delete("key").and_then(|()| txn.commit()).unwrap();
    store.revoke_lease(lease).and(store.delete_range([b'v', 100]..[b'w'; 2])).and(store.sync()).unwrap();
    assert!(!watcher.recv().unwrap().is_empty());
    drop(watcher);
    store.compact(store.revision().unwrap()).and(store.defragment()).unwrap();
    store.snapshot(dir.join("snapshot")).unwrap();
    store.close().unwrap();

    let restored = options.restore(dir.join("snapshot"), dir.join("restored")).unwrap();
    for store in [restored, Options::new().read_only(true).open(dir.join("store")).unwrap()] {
        assert_eq!(store.get([b'v', 7]).unwrap().unwrap(), value);
        assert_eq!(store.prefix("v").unwrap().rev().filter(Result::is_ok).count(), 100);
        assert_eq!(store.view().unwrap().prefix("v").filter(Result::is_ok).count(), 100);
    }
    Store::temporary().unwrap().put("key", &value).unwrap();
    std::fs::write(dir.join("done"), "").unwrap();
}

fn assert_done(dir: &Path, name: &str) {
    assert!(dir.join(name).join("done").exists(), "{name}");
}

#[test]
fn every_call_fits_on_a_small_stack() {
    in_own_process("call_sites::every_call_fits_on_a_small_stack", |dir| {
        DIR.get_or_init(|| dir.to_owned());
        thread::Builder::new()
            .stack_size(64 << 10)
            .spawn(|| make_every_call("small"))
            .unwrap()
            .join()
            .unwrap();
    });
}

#[test]
fn every_call_works_in_destructors_and_exit_handlers() {
    struct Session;
    impl Drop for Session {
        fn drop(&mut self) {
            make_every_call("thread-local");
        }
    }
    thread_local!(static SESSION: RefCell<Option<Session>> = const { RefCell::new(None) });
    /// It runs after the standard library has dropped the thread's handle.
    extern "C" fn key_destructor(_: *mut c_void) {
        make_every_call("key");
    }
    /// A panic here aborts the process.
    extern "C" fn exit_handler() {
        make_every_call("exit");
    }

    in_own_process("call_sites::every_call_works_in_destructors_and_exit_handlers", |dir| {
        DIR.get_or_init(|| dir.to_owned());
        let run = || {
            // Destructors run in reverse order, so the library's variables are gone before this one.
            SESSION.set(Some(Session));
            make_every_call("before");
            let mut key = 0;
            assert_eq!(pthread_key_create(&mut key, key_destructor), 0);
            assert_eq!(pthread_setspecific(key, std::ptr::dangling()), 0);
        };
        thread::spawn(run).join().unwrap();
        ["thread-local", "key"].iter().for_each(|name| assert_done(dir, name));
        assert_eq!(atexit(exit_handler), 0);
    });
}
