//! The only place where a thread starts.
//!
//! Background threads get a lower priority. It is relative, so `nice` on the process moves all of its threads.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::io;
use std::marker::PhantomData;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Mutex, OnceLock, Weak};
use std::thread::{Builder, JoinHandle, Scope, ScopedJoinHandle};

use crate::threads::kind::Kind;
use crate::threads::system::BlockedSignals;
use crate::threads::{inherited, lock};

/// Fixed, so that a program's `RUST_MIN_STACK` cannot make it too small. Only the part that is used takes memory.
const STACK_BYTES: usize = 2 << 20;

static AT_START: OnceLock<fn()> = OnceLock::new();
static BEFORE_END: OnceLock<fn(Kind)> = OnceLock::new();
static FAILED_STARTS: AtomicU64 = AtomicU64::new(0);
static MAY_LOWER_PRIORITY: OnceLock<fn() -> bool> = OnceLock::new();

/// Starts the threads for the waiting jobs of one pool, which owns this function.
pub(crate) type Retry = dyn Fn() + Send + Sync;

/// For each pool in which a start has ever failed.
static RETRIES: Mutex<Vec<Weak<Retry>>> = Mutex::new(Vec::new());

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

/// Tries again to start threads for the jobs that wait after a failed start. A program whose pools may grow calls it
/// every few seconds, from a thread that is awake anyway. All threads of such a pool are busy and no further one can
/// start, so it has no thread for a timer.
pub fn retry_starts() {
    let retries = lock(&RETRIES).clone();
    for retry in retries.iter().filter_map(Weak::upgrade) {
        retry();
    }
}

pub(crate) fn register_retry(retry: Weak<Retry>) {
    let mut retries = lock(&RETRIES);
    retries.retain(|known| known.strong_count() > 0);
    retries.push(retry);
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
    let run = inherited(run);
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
    start(kind, kind.name().to_owned(), |builder| builder.spawn_scoped(scope, body(kind, inherited(run))))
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
            IS_LOWERED.set(lower_priority());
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

thread_local! {
    /// A new thread inherits the priority, and cannot raise it again.
    static IS_LOWERED: Cell<bool> = const { Cell::new(false) };
}

/// Priorities change only after this call, and only while `is_allowed` says so: a system call filter may kill a process
/// for `setpriority`. Only the first function is kept.
pub fn lower_priorities_if(is_allowed: fn() -> bool) {
    MAY_LOWER_PRIORITY.get_or_init(|| is_allowed);
}

/// Returns whether the calling thread's priority was lowered.
fn lower_priority() -> bool {
    MAY_LOWER_PRIORITY.get().is_some_and(|is_allowed| is_allowed()) && add_niceness()
}

#[cfg(target_os = "linux")]
fn add_niceness() -> bool {
    use rustix::process::{getpriority_process, setpriority_process};

    /// Beside a busy thread of the process's priority, this leaves a tenth of a core.
    const NICENESS: i32 = 10;
    const MAX_NICENESS: i32 = 19;

    let Ok(own) = getpriority_process(None) else { return false };
    setpriority_process(None, (own + NICENESS).min(MAX_NICENESS)).is_ok()
}

/// Other systems would lower the whole process.
#[cfg(not(target_os = "linux"))]
fn add_niceness() -> bool {
    false
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use rustix::process::{getpriority_process, setpriority_process};

    use crate::threads::{Kind, spawn};

    fn niceness_of(kind: Kind) -> Option<i32> {
        Some(spawn(kind, || getpriority_process(None).unwrap()).ok()?.join().unwrap())
    }

    #[test]
    fn only_background_threads_are_lowered_once_and_relative_to_the_process() {
        super::lower_priorities_if(|| true);
        let process = std::thread::spawn(|| {
            let own = (getpriority_process(None).unwrap() + 2).min(19);
            setpriority_process(None, own).unwrap();
            let lowered = Some((own + 10).min(19));
            assert_eq!([Kind::Background, Kind::Job].map(niceness_of), [lowered, Some(own)]);
            let nested = spawn(Kind::Background, || [Kind::Background, Kind::Job].map(niceness_of));
            assert_eq!(nested.unwrap().join().unwrap(), [lowered, None]);
        });
        process.join().unwrap();
    }
}
