//! Starts the threads of a store inside a program, so that they inherit nothing from the caller whose write needs them.
//!
//! A new thread inherits the niceness, the class and the cores of the thread that starts it, and without privileges it
//! cannot raise its priority again. So a caller that is scheduled differently asks the store's own thread, the *owner*,
//! to start it. The owner may itself be waiting for that caller, so the request has a timeout. The start then fails,
//! which only makes the store slower.

use std::cell::OnceCell;
use std::sync::{Arc, Condvar, Mutex, OnceLock, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;
use std::{io, mem};

use crate::threads::kind::Kind;
use crate::threads::start::{spawn, spawn_without_signals};
use crate::threads::system::KernelThread;
use crate::threads::{inherited, lock};

/// Other writes wait for the caller meanwhile. An owner that sleeps needs far less, unless the cores are overloaded.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(10);

thread_local! {
    /// Set on an owner.
    static OWNED: OnceCell<Arc<Owner>> = const { OnceCell::new() };
}

/// Starts threads on behalf of the thread that has called [`Starter::current`].
pub struct Starter(Option<Arc<Owner>>);

struct Owner {
    thread: KernelThread,
    requests: Mutex<Vec<Arc<Request>>>,
    wake: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

struct Request {
    kind: Kind,
    stage: Mutex<Stage>,
    is_served: Condvar,
}

enum Stage {
    Waiting(Box<dyn FnOnce() + Send>),
    Served(io::Result<JoinHandle<()>>),
    /// The caller has its result, or has given up.
    Ended,
}

impl Starter {
    /// Makes the calling thread an owner for the rest of its life. It must call [`Starter::serve`] after each wake-up.
    pub fn make_current_thread_owner() {
        let new_owner =
            || Owner { thread: KernelThread::current(), requests: Mutex::default(), wake: OnceLock::new() };
        OWNED.with(|owned| {
            owned.get_or_init(|| Arc::new(new_owner()));
        });
    }

    /// If the calling thread is no owner, as in a server, each caller of [`Starter::spawn`] starts its thread itself.
    pub fn current() -> Starter {
        // The variable is gone while the thread ends.
        let owner = OWNED.try_with(|owned| owned.get().cloned());
        Starter(owner.unwrap_or(None))
    }

    /// Sets the function that wakes the owner for a request. Only the first call counts.
    pub fn wake_with(&self, wake: impl Fn() + Send + Sync + 'static) {
        if let Some(owner) = &self.0 {
            owner.wake.get_or_init(|| Box::new(wake));
        }
    }

    /// Starts a thread that is scheduled like the owner, and that takes no asynchronous signal.
    pub fn spawn(&self, kind: Kind, run: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
        let Some(owner) = &self.0 else { return spawn(kind, run) };
        let is_owner = Starter::current().0.is_some_and(|own| Arc::ptr_eq(&own, owner));
        if is_owner || owner.thread.is_scheduled_like_caller() {
            return spawn_without_signals(kind, run);
        }
        owner.request(kind, Box::new(inherited(run)))
    }

    /// For the owner: starts the threads that callers have asked for.
    pub fn serve(&self) {
        let Some(owner) = &self.0 else { return };
        let requests = mem::take(&mut *lock(&owner.requests));
        for request in requests {
            // The lock is held during the start, so that the caller cannot give up on a thread that runs.
            let mut stage = lock(&request.stage);
            if let Stage::Waiting(run) = mem::replace(&mut *stage, Stage::Ended) {
                *stage = Stage::Served(spawn_without_signals(request.kind, run));
                request.is_served.notify_one();
            }
        }
    }
}

impl Owner {
    fn request(&self, kind: Kind, run: Box<dyn FnOnce() + Send>) -> io::Result<JoinHandle<()>> {
        let stage = Mutex::new(Stage::Waiting(run));
        let request = Arc::new(Request { kind, stage, is_served: Condvar::new() });
        lock(&self.requests).push(Arc::clone(&request));
        if let Some(wake) = self.wake.get() {
            wake();
        }

        let is_waiting = |stage: &mut Stage| matches!(stage, Stage::Waiting(_));
        let waited = request.is_served.wait_timeout_while(lock(&request.stage), REQUEST_TIMEOUT, is_waiting);
        let (mut stage, _) = waited.unwrap_or_else(PoisonError::into_inner);
        match mem::replace(&mut *stage, Stage::Ended) {
            Stage::Served(started) => started,
            Stage::Waiting(_) | Stage::Ended => Err(io::Error::new(
                io::ErrorKind::TimedOut,
                "the store's thread is too busy to start another",
            )),
        }
    }
}
