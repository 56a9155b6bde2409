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

use super::{FAILING_STARTS, every_call, in_own_process};

unsafe extern "C" {
    safe fn atexit(handler: extern "C" fn()) -> i32;
    safe fn pthread_key_create(key: &mut u32, destructor: extern "C" fn(*mut c_void)) -> i32;
    safe fn pthread_setspecific(key: u32, value: *const c_void) -> i32;
}

/// The directory of the test's process, for the handlers.
static DIR: OnceLock<PathBuf> = OnceLock::new();

fn make_every_call(name: &str) {
    every_call::make_every_call(&DIR.get().unwrap().join(name), &|_| ());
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
fn an_open_store_needs_no_further_thread() {
    in_own_process("call_sites::an_open_store_needs_no_further_thread", |dir| {
        let allow =
            |allows| std::fs::write(dir.join(FAILING_STARTS), if allows { "0" } else { "1" }).unwrap();
        every_call::make_every_call(&dir.join("calls"), &allow);
        assert!(base::threads::failed_starts() > 0);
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
