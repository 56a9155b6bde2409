//! The pool under seeded schedules, in which any start of a thread may fail and any idle timeout may pass.

use std::cell::{Cell, RefCell};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use base::threads::Kind;
use base::thresholds::inherited;
use shuttle::scheduler::RandomScheduler;
use shuttle::sync::{Barrier, Mutex, mpsc};
use shuttle::{Config, Runner, thread};

#[path = "../src/threads/pool.rs"]
#[allow(unreachable_pub, reason = "the crate exports these items")]
mod pool;

// All threads of a schedule share one thread of the system.
thread_local! {
    /// It stands still, so no job may depend on the end of a backoff.
    static NOW: Cell<Instant> = Cell::new(Instant::now());
    /// While this is set, every start fails and is counted.
    static REFUSED: Cell<Option<u32>> = const { Cell::new(None) };
    /// For each pool in which a start has failed.
    static REGISTERED: RefCell<Vec<Weak<sync::Retry>>> = const { RefCell::new(Vec::new()) };
}

mod sync {
    use std::io;

    use shuttle::rand::{Rng, thread_rng};
    pub(crate) use shuttle::sync::{Condvar, Mutex, MutexGuard};
    pub(crate) use shuttle::thread::{JoinHandle, current};

    use super::{Instant, NOW, REFUSED, REGISTERED, Weak};

    pub(crate) type Retry = dyn Fn() + Send + Sync;

    pub(crate) fn register_retry(retry: Weak<Retry>) {
        REGISTERED.with_borrow_mut(|retries| retries.push(retry));
    }

    pub(crate) fn now() -> Instant {
        NOW.get()
    }

    pub(crate) struct Starter;

    impl Starter {
        pub(crate) fn current() -> Starter {
            Starter
        }

        pub(crate) fn spawn(
            &self,
            _: crate::Kind,
            run: impl FnOnce() + Send + 'static,
        ) -> io::Result<JoinHandle<()>> {
            REFUSED.set(REFUSED.get().map(|count| count + 1));
            if REFUSED.get().is_some() || thread_rng().gen_bool(0.4) {
                Err(io::ErrorKind::WouldBlock.into())
            } else {
                Ok(shuttle::thread::spawn(run))
            }
        }
    }

    /// A timeout can also coincide with a wake-up.
    pub(crate) fn wait_until_idle<'a, T>(
        condvar: &Condvar,
        guard: MutexGuard<'a, T>,
    ) -> (MutexGuard<'a, T>, bool) {
        if thread_rng().gen_bool(0.5) {
            (guard, true)
        } else {
            (condvar.wait(guard).expect("no job panics"), thread_rng().gen_bool(0.5))
        }
    }
}

fn explore(scenario: impl Fn() + Send + Sync + 'static) {
    Runner::new(RandomScheduler::new_from_seed(1, 300), Config::new()).run(scenario);
}

#[test]
fn every_job_runs_and_never_on_its_caller_if_a_thread_is_required() {
    for required in [0, 1] {
        explore(move || {
            let pool = Arc::new(pool::Pool::new(Kind::Job, 2));
            while pool.keep(required).is_err() {}
            let callers = [(); 3].map(|()| {
                let pool = Arc::clone(&pool);
                thread::spawn(move || {
                    for _ in 0..2 {
                        let (done, result) = mpsc::channel();
                        pool.run(move || done.send(thread::current().id()).unwrap());
                        assert!(result.recv().unwrap() != thread::current().id() || required == 0);
                    }
                })
            });
            callers.into_iter().for_each(|caller| caller.join().unwrap());
            pool.join();
        });
    }
}

#[test]
fn a_failed_start_is_retried_only_after_a_backoff_or_for_a_required_thread() {
    explore(|| {
        let pool = pool::Pool::new(Kind::Job, 2);
        while pool.keep(1).is_err() {}
        REFUSED.set(Some(0));
        let (release, held) = mpsc::channel::<()>();
        let (started, has_started) = mpsc::channel();
        pool.run(move || {
            started.send(()).unwrap();
            held.recv().unwrap();
        });
        has_started.recv().unwrap();
        let runs = Arc::new(Mutex::new(0_u32));
        for attempts in 1..=2 {
            for _ in 0..3 {
                let runs = Arc::clone(&runs);
                pool.run(move || *runs.lock().unwrap() += 1);
            }
            assert!(!pool.try_run(|| ()));
            assert_eq!(REFUSED.get(), Some(attempts));
            NOW.set(NOW.get() + Duration::from_millis(10));
        }
        for _ in 0..2 {
            assert!(pool.keep(2).is_err());
        }
        assert_eq!(REFUSED.take(), Some(4));
        release.send(()).unwrap();
        pool.join();
        assert_eq!(*runs.lock().unwrap(), 6);
    });
}

/// All jobs wait until each has started, and no further job arrives.
#[test]
fn retries_give_each_waiting_job_a_thread_once_threads_can_start() {
    explore(|| {
        REGISTERED.take();
        let pool = pool::Pool::new(Kind::Job, 3);
        while pool.keep(1).is_err() {}
        REFUSED.set(Some(0));
        let all_run = Arc::new(Barrier::new(3));
        for _ in 0..3 {
            let all_run = Arc::clone(&all_run);
            pool.run(move || _ = all_run.wait());
        }
        let registered = REGISTERED.take();
        assert_eq!(registered.len(), 1);
        let retry = || {
            NOW.set(NOW.get() + Duration::from_millis(10));
            registered[0].upgrade().unwrap()();
        };
        retry();
        assert_eq!(REFUSED.take(), Some(2));
        while pool.has_waiting_jobs() {
            retry();
            thread::yield_now();
        }

        REFUSED.set(Some(0));
        retry();
        assert_eq!(REFUSED.take(), Some(0), "no job waits");
        pool.join();
    });
}

#[test]
fn one_thread_keeps_the_order_and_a_join_waits_for_all_jobs() {
    explore(|| {
        let pool = pool::Pool::new(Kind::Job, 1);
        let order = Arc::new(Mutex::new(Vec::new()));
        for job in 0..4 {
            let order = Arc::clone(&order);
            pool.run(move || order.lock().unwrap().push(job));
        }
        pool.join();
        assert_eq!(*order.lock().unwrap(), [0, 1, 2, 3]);
    });
}

/// The first job waits for the second, so an accepted job without a thread is a deadlock.
#[test]
fn an_accepted_job_has_a_thread_while_holds_come_and_go() {
    explore(|| {
        let pool = pool::Pool::new(Kind::Job, 3);
        for _ in 0..2 {
            let _hold = std::iter::repeat_with(|| pool.hold()).flatten().next();
            let (second, first) = mpsc::channel();
            let (done, result) = mpsc::channel();
            pool.run(move || done.send(first.recv().is_ok()).unwrap());
            let is_accepted = pool.try_run(move || second.send(()).unwrap());
            assert_eq!(result.recv(), Ok(is_accepted));
            assert!(!pool.has_waiting_jobs());
        }
        pool.join();
    });
}

#[test]
fn a_job_may_change_the_required_threads_during_a_join() {
    explore(|| {
        let pool = Arc::new(pool::Pool::new(Kind::Job, 8));
        while pool.keep(1).is_err() {}
        let own = Arc::clone(&pool);
        pool.run(move || {
            while own.keep(8).is_err() {}
            own.keep_at_most(1);
        });
        pool.join();
    });
}
