//! The only place where a thread starts.

use std::any::Any;
use std::cell::RefCell;
use std::io;
use std::marker::PhantomData;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::{Builder, JoinHandle, Scope, ScopedJoinHandle};

use crate::threads::kind::Kind;
use crate::threads::priority::{self, IS_LOWERED};
use crate::threads::system::BlockedSignals;

/// Fixed, so that a program's `RUST_MIN_STACK` cannot make it too small. Only the part that is used takes memory.
const STACK_BYTES: usize = 2 << 20;

static AT_START: OnceLock<fn()> = OnceLock::new();
static BEFORE_END: OnceLock<fn(Kind)> = OnceLock::new();
static FAILED_STARTS: AtomicU64 = AtomicU64::new(0);

/// Every thread calls `hook` before its work. Only the first hook is kept.
pub fn when_each_starts(hook: fn()) {
    AT_START.get_or_init(|| hook);
}

/// Every thread calls `hook` just before it ends. Only the first hook is kept.
pub fn before_each_ends(hook: fn(Kind)) {
    BEFORE_END.get_or_init(|| hook);
}

/// How often the system has refused this process a thread.
pub fn failed_starts() -> u64 {
    FAILED_STARTS.load(Ordering::Relaxed)
}

/// Starts a thread. A background thread can start only its own kind, because others would inherit its priority.
pub fn spawn<T: Send + 'static>(
    kind: Kind,
    run: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    // It runs inside another program. The threads that it starts inherit its mask.
    if kind == Kind::Store {
        return spawn_without_signals(kind, run);
    }
    spawn_named(kind, kind.name().to_owned(), run)
}

/// As [`spawn`], for a thread that takes no asynchronous signal.
pub(crate) fn spawn_without_signals<T: Send + 'static>(
    kind: Kind,
    run: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    let _blocked = BlockedSignals::new();
    spawn_named(kind, kind.name().to_owned(), run)
}

/// As [`spawn`], with a name such as `loop-3`.
pub fn spawn_numbered<T: Send + 'static>(
    kind: Kind,
    number: usize,
    run: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    spawn_named(kind, format!("{}-{number}", kind.name()), run)
}

fn spawn_named<T: Send + 'static>(
    kind: Kind,
    name: String,
    run: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    let Some((work, handle)) = take_reserved(&name) else {
        return start(kind, name, |builder| builder.spawn(body(kind, run)));
    };
    work.send(Box::new(move || drop(run()))).expect("a reserved thread waits for its work");
    Ok(handle)
}

/// As [`spawn`], for work that borrows. The thread takes no asynchronous signal.
pub fn spawn_scoped<'scope, T: Send + 'scope>(
    kind: Kind,
    scope: &'scope Scope<'scope, '_>,
    run: impl FnOnce() -> T + Send + 'scope,
) -> io::Result<ScopedJoinHandle<'scope, T>> {
    let _blocked = BlockedSignals::new();
    start(kind, kind.name().to_owned(), |builder| builder.spawn_scoped(scope, body(kind, run)))
}

type Work = SyncSender<Box<dyn FnOnce() + Send>>;

struct Reserved {
    name: String,
    work: Work,
    /// A `JoinHandle<()>`.
    handle: Box<dyn Any>,
}

thread_local! {
    static RESERVED: RefCell<Vec<Reserved>> = const { RefCell::new(Vec::new()) };
}

/// Starts required threads before the parts that use them exist. So a member's start fails before it has changed anything,
/// and no optional thread can take the place of a required one.
///
/// While this lives, a start by the same thread takes a reserved thread of its name, if its work returns `()`. Dropping
/// this ends the others.
#[derive(Default)]
pub struct Reserve(PhantomData<*const ()>);

impl Reserve {
    /// Starts a thread that waits for its work. A loop gets the number 0.
    pub fn add(&self, kind: Kind) -> io::Result<()> {
        let name = if kind == Kind::Loop { format!("{}-0", kind.name()) } else { kind.name().to_owned() };
        let (work, assigned): (Work, _) = sync_channel(1);
        let run = move || {
            // This fails if the reserve is dropped without work for this thread.
            if let Ok(run) = assigned.recv() {
                run();
            }
        };
        let handle = Box::new(start(kind, name.clone(), |builder| builder.spawn(body(kind, run)))?);
        RESERVED.with_borrow_mut(|all| all.push(Reserved { name, work, handle }));
        Ok(())
    }
}

impl Drop for Reserve {
    fn drop(&mut self) {
        RESERVED.take();
    }
}

fn take_reserved<T: 'static>(name: &str) -> Option<(Work, JoinHandle<T>)> {
    let is_match = |thread: &Reserved| thread.name == name && thread.handle.is::<JoinHandle<T>>();
    let taken = RESERVED.try_with(|all| {
        let mut all = all.borrow_mut();
        let at = all.iter().position(is_match)?;
        Some(all.remove(at))
    });
    let Ok(Some(reserved)) = taken else { return None };
    let handle = reserved.handle.downcast().ok()?;
    Some((reserved.work, *handle))
}

fn start<H>(kind: Kind, name: String, spawn: impl FnOnce(Builder) -> io::Result<H>) -> io::Result<H> {
    if IS_LOWERED.get() && kind != Kind::Background {
        return Err(io::Error::other(format!("a background thread cannot start {name}")));
    }
    let started = if is_failed_by_test() {
        Err(rustix::io::Errno::AGAIN.into())
    } else {
        spawn(Builder::new().name(name).stack_size(STACK_BYTES))
    };
    if started.is_err() {
        FAILED_STARTS.fetch_add(1, Ordering::Relaxed);
    }
    started
}

/// Wraps a thread's work in the steps that every thread takes.
fn body<T>(kind: Kind, run: impl FnOnce() -> T) -> impl FnOnce() -> T {
    let inherits_lower = IS_LOWERED.get();
    move || {
        if inherits_lower {
            IS_LOWERED.set(true);
        } else if kind == Kind::Background {
            IS_LOWERED.set(priority::lower());
        }
        crate::threads::set_paced(kind.is_paced());
        if let Some(hook) = AT_START.get() {
            hook();
        }
        let result = run();
        if let Some(hook) = BEFORE_END.get() {
            hook(kind);
        }
        result
    }
}

/// `GRAVEN_TEST_FAIL_THREADS` names a file. While that holds a number N, every Nth start fails.
fn is_failed_by_test() -> bool {
    static STARTS: AtomicU64 = AtomicU64::new(1);
    if !cfg!(feature = "testing") {
        return false;
    }
    let Some(path) = std::env::var_os("GRAVEN_TEST_FAIL_THREADS") else { return false };
    let Ok(text) = std::fs::read_to_string(path) else { return false };
    let Ok(period) = text.trim().parse() else { return false };
    STARTS.fetch_add(1, Ordering::Relaxed).checked_rem(period) == Some(0)
}
