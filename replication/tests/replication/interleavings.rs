//! Runs the crate's own `handoff.rs` under a test scheduler. In every interleaving, nothing hangs, no input is lost or
//! taken twice, and each caller's inputs stay in order.

#[path = "../../src/queue/handoff.rs"]
mod handoff;

/// Replaces `src/queue/sync.rs`.
mod sync {
    use std::sync::atomic::{AtomicBool, Ordering};

    use shuttle::sync::{Arc, Condvar};
    pub(crate) use shuttle::sync::{Mutex, MutexGuard};

    /// The planted fault: a wake-up reaches only a thread that is already parked.
    pub(crate) static LOSE_WAKE_UPS: AtomicBool = AtomicBool::new(false);

    #[derive(Default)]
    struct Token {
        is_set: Mutex<bool>,
        changed: Condvar,
    }

    #[derive(Clone, Default)]
    pub(crate) struct Thread(Arc<Token>);

    shuttle::thread_local! {
        static CURRENT: Thread = Thread::default();
    }

    pub(crate) fn current() -> Thread {
        CURRENT.with(Thread::clone)
    }

    pub(crate) fn park() {
        let Thread(token) = current();
        let mut is_set = token.is_set.lock().unwrap();
        if LOSE_WAKE_UPS.load(Ordering::Relaxed) {
            *is_set = false;
        }
        while !*is_set {
            is_set = token.changed.wait(is_set).unwrap();
        }
        *is_set = false;
    }

    impl Thread {
        pub(crate) fn unpark(&self) {
            *self.0.is_set.lock().unwrap() = true;
            self.0.changed.notify_one();
        }
    }
}

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use handoff::{Due, Handoff, Input, Request, Wake};
use shuttle::rand::{Rng, thread_rng};

const CALLERS: u64 = 3;
const EACH: u64 = 3;
const SCHEDULES: usize = 10_000;

/// The planted fault is global, so the tests run one at a time.
static SERIAL: Mutex<()> = Mutex::new(());

const WORKERS: usize = 2;

#[derive(Default)]
struct Items(Vec<(u64, u64)>);

impl Input for Items {
    /// A job is running, and its end brings a step.
    type Hold = bool;

    fn due(&self, is_held: bool) -> Due {
        if is_held || self.0.is_empty() { Due::Never } else { Due::Now }
    }
}

/// Stands for raft: inputs become a job, one at a time, and are done when it ends.
#[derive(Default)]
struct Core {
    waiting: Vec<(u64, u64)>,
    is_running: bool,
    done: Vec<(u64, u64)>,
    inline: u64,
}

struct Member {
    handoff: Handoff<Items, &'static str>,
    core: sync::Mutex<Core>,
    job_ended: shuttle::sync::Condvar,
}

impl Member {
    fn step(&self, core: &mut Core) {
        let mut taken = Items::default();
        self.handoff.take(&mut taken);
        core.waiting.append(&mut taken.0);
    }

    fn request(core: &Core) -> Request<bool> {
        let has_job = !core.is_running && !core.waiting.is_empty();
        Request { hold: core.is_running, due: if has_job { Due::Now } else { Due::Never } }
    }

    fn leave(&self, core: sync::MutexGuard<'_, Core>) {
        let wakeup = self.handoff.leave(Some(Self::request(&core)));
        drop(core);
        wakeup.send();
    }

    fn work(&self, worker: usize) {
        self.handoff.enter();
        let mut core = self.core.lock().unwrap();
        loop {
            self.step(&mut core);
            if Self::request(&core).due == Due::Now {
                let job = std::mem::take(&mut core.waiting);
                core.is_running = true;
                self.leave(core);
                self.handoff.enter();
                core = self.core.lock().unwrap();
                core.is_running = false;
                core.done.extend(job);
                self.job_ended.notify_all();
                continue;
            }
            let idle = self.handoff.become_idle(worker, Self::request(&core));
            drop(core);
            if let Some(wakeup) = idle {
                wakeup.send();
                if !self.handoff.wait(worker) {
                    return;
                }
            }
            core = self.core.lock().unwrap();
        }
    }

    /// Adds a caller's items in all three ways. Returns how many were accepted before the handoff closed.
    fn call(&self, caller: u64) -> u64 {
        for number in 0..EACH {
            let wake = [Wake::Worker, Wake::Caller, Wake::Deferred][thread_rng().gen_range(0..3)];
            let Ok(is_active) = self.handoff.put(wake, |items| items.0.push((caller, number))) else {
                return number;
            };
            if is_active || (wake == Wake::Deferred && self.handoff.enter_if_due(|items| items.0.len() == 1))
            {
                match self.core.try_lock() {
                    Ok(mut core) => {
                        self.step(&mut core);
                        core.inline += 1;
                        self.leave(core);
                    }
                    Err(_) => self.handoff.leave(None).send(),
                }
            }
        }
        EACH
    }
}

fn run_scenario(stop_early: bool, inline: &AtomicU64, rejected: &AtomicU64) {
    let member = Member { handoff: Handoff::new(), core: Default::default(), job_ended: Default::default() };
    let member = shuttle::sync::Arc::new(member);
    let spawn = |work: fn(&Member, u64) -> u64, number| {
        let member = member.clone();
        shuttle::thread::spawn(move || work(&member, number))
    };
    let work = |member: &Member, worker| {
        member.work(worker as usize);
        0
    };
    let workers: Vec<_> = (0..WORKERS as u64).map(|worker| spawn(work, worker)).collect();
    let callers: Vec<_> = (0..CALLERS).map(|caller| spawn(Member::call, caller)).collect();
    if stop_early {
        member.handoff.close("stopped");
    }
    let taken: Vec<u64> = callers.into_iter().map(|caller| caller.join().unwrap()).collect();
    // No further wake-up comes, so an input that was overlooked ends in a deadlock.
    let total = taken.iter().sum::<u64>() as usize;
    drop(member.job_ended.wait_while(member.core.lock().unwrap(), |core| core.done.len() < total).unwrap());
    member.handoff.end();
    workers.into_iter().for_each(|worker| _ = worker.join().unwrap());
    let core = member.core.lock().unwrap();
    for (caller, taken) in (0..).zip(taken) {
        let own: Vec<u64> = core.done.iter().filter(|(of, _)| *of == caller).map(|(_, n)| *n).collect();
        assert!(own.iter().copied().eq(0..taken), "caller {caller} added 0..{taken}, but {own:?} are done");
        rejected.fetch_add(EACH - taken, Ordering::Relaxed);
    }
    inline.fetch_add(core.inline, Ordering::Relaxed);
}

#[test]
fn an_earlier_deadline_wakes_the_timer() {
    let _serial = SERIAL.lock().unwrap_or_else(PoisonError::into_inner);
    let scenario = || {
        let handoff = shuttle::sync::Arc::new(Handoff::<Items, ()>::new());
        let (deadline, timed) = (Duration::from_millis(1), handoff.clone());
        let timer = shuttle::thread::spawn(move || {
            while timed.arm_timer(Duration::from_secs(1)) != deadline {
                sync::park();
            }
        });
        handoff.enter();
        handoff.leave(Some(Request { hold: false, due: Due::At(deadline) })).send();
        timer.join().unwrap();
    };
    shuttle::check_dfs(scenario, None);
}

#[test]
fn every_input_is_processed_once_and_in_order() {
    let _serial = SERIAL.lock().unwrap_or_else(PoisonError::into_inner);
    for stop_early in [false, true] {
        let counts = Arc::new((AtomicU64::new(0), AtomicU64::new(0)));
        let seen = Arc::clone(&counts);
        shuttle::check_random(move || run_scenario(stop_early, &seen.0, &seen.1), SCHEDULES);
        let (inline, rejected) = (counts.0.load(Ordering::Relaxed), counts.1.load(Ordering::Relaxed));
        assert!(inline > SCHEDULES as u64 / 100, "some steps run inline: {inline}");
        assert_eq!(rejected > 0, stop_early, "{rejected} rejected");
    }
}

#[test]
fn detects_a_lost_wake_up() {
    let _serial = SERIAL.lock().unwrap_or_else(PoisonError::into_inner);
    sync::LOSE_WAKE_UPS.store(true, Ordering::Relaxed);
    let run = || {
        shuttle::check_random(|| run_scenario(false, &AtomicU64::new(0), &AtomicU64::new(0)), SCHEDULES);
    };
    let result = catch_unwind(AssertUnwindSafe(run));
    sync::LOSE_WAKE_UPS.store(false, Ordering::Relaxed);
    assert!(result.is_err(), "no schedule deadlocked");
}
