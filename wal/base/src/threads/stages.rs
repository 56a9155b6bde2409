//! Measures where the writes of a store spend their time.
//!
//! A thread works for at most one [`Stage`] at a time, so no time counts twice. It knows its store's [`StageClocks`]
//! from [`StageClocks::enter`], and on any other thread the functions here only do their work.
//!
//! A stage is *busy* while one of its threads runs or is ready to, and else *waiting* while one is in a call to the
//! device. A call in which the thread has never slept has only copied or computed, so it is busy.

use std::cell::Cell;
use std::mem::{self, ManuallyDrop};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use super::lock;
use super::system::count_sleeps;

/// A call that has lasted this long counts as waiting before it returns.
const LONG_CALL: Duration = Duration::from_millis(10);
/// Counting a thread's sleeps takes two system calls, so frequent calls do it only this often.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(1);

thread_local! {
    /// It is `None` when a thread ends, so the threads of a program need no destructor for it.
    static CURRENT: Cell<ManuallyDrop<Option<Current>>> = const { Cell::new(ManuallyDrop::new(None)) };
}

/// The stages are described at `graven::Stages`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Appends and syncs.
    Log,
    /// The rest of a round of commits.
    Apply,
    /// The steps of the sweep.
    Sweep,
    /// Checkpoints, early writes and spills.
    Checkpoint,
    /// Verifying written pages.
    ReadBack,
}

/// The totals of one stage.
#[derive(Clone, Copy, Debug, Default)]
pub struct StageTotals {
    /// A thread has run, or was ready to.
    pub busy: Duration,
    /// All its threads have waited for the device.
    pub waiting: Duration,
    /// The calls of [`Stage::count`].
    pub count: u64,
}

/// The clocks of one store. Their locks are held only to read the time and to add.
#[derive(Default)]
pub struct StageClocks {
    stages: [Mutex<Clock>; 5],
    stalls: Mutex<Clock>,
}

/// Returns the thread to its previous stage when it is dropped.
#[must_use]
pub struct Entered(Option<Current>);

/// Commits wait until it is dropped.
#[must_use]
pub struct Stall {
    clocks: Option<Arc<StageClocks>>,
    _paused: Entered,
}

struct Current {
    clocks: Arc<StageClocks>,
    /// `None` during a pause.
    stage: Option<Stage>,
}

impl StageClocks {
    /// Those of the calling thread, for the thread to which it hands work.
    pub fn current() -> Option<Arc<StageClocks>> {
        let current = replace_current(None);
        let clocks = current.as_ref().map(|current| Arc::clone(&current.clocks));
        replace_current(current);
        clocks
    }

    /// Lets the calling thread work for this store, at first in no stage.
    pub fn enter(clocks: Option<Arc<StageClocks>>) -> Entered {
        Entered(switch(clocks.map(|clocks| Current { clocks, stage: None })))
    }

    /// The totals until now.
    pub fn totals(&self, stage: Stage) -> StageTotals {
        lock(self.of(stage)).read()
    }

    /// The time in which there was at least one [`Stall`].
    pub fn stalled(&self) -> Duration {
        lock(&self.stalls).read().busy
    }

    fn of(&self, stage: Stage) -> &Mutex<Clock> {
        &self.stages[stage as usize]
    }
}

impl Stage {
    /// Lets the calling thread work for this stage instead of its current one.
    pub fn enter(self) -> Entered {
        enter(Some(self))
    }

    /// Counts a finished piece of work.
    pub fn count(self) {
        if let Some(clocks) = StageClocks::current() {
            lock(clocks.of(self)).totals.count += 1;
        }
    }

    /// The calling thread works for no stage meanwhile.
    pub fn pause() -> Entered {
        enter(None)
    }

    /// Runs a call that may wait for the device, for the thread's current stage.
    pub fn call_device<T>(call: impl FnOnce() -> T) -> T {
        let _call = DeviceCall::begin(Duration::ZERO);
        call()
    }

    /// Like [`Stage::call_device`], for a call that resembles the previous ones of its stage, and may take only
    /// microseconds. It may count as they did.
    pub fn call_device_again<T>(call: impl FnOnce() -> T) -> T {
        let _call = DeviceCall::begin(SAMPLE_INTERVAL);
        call()
    }
}

impl Stall {
    /// The calling thread waits for a checkpoint or the sweep, or does their work, instead of committing.
    pub fn begin() -> Stall {
        let stall = Stall { clocks: StageClocks::current(), _paused: Stage::pause() };
        if let Some(clocks) = &stall.clocks {
            lock(&clocks.stalls).advance().working += 1;
        }
        stall
    }
}

impl Drop for Stall {
    fn drop(&mut self) {
        if let Some(clocks) = &self.clocks {
            lock(&clocks.stalls).advance().working -= 1;
        }
    }
}

impl Drop for Entered {
    fn drop(&mut self) {
        switch(self.0.take());
    }
}

impl Current {
    fn clock(&self) -> Option<&Mutex<Clock>> {
        Some(self.clocks.of(self.stage?))
    }
}

fn replace_current(new: Option<Current>) -> Option<Current> {
    ManuallyDrop::into_inner(CURRENT.replace(ManuallyDrop::new(new)))
}

fn enter(stage: Option<Stage>) -> Entered {
    Entered(switch(StageClocks::current().map(|clocks| Current { clocks, stage })))
}

/// Returns the previous state of the thread.
fn switch(new: Option<Current>) -> Option<Current> {
    let old = replace_current(None);
    if let Some(clock) = old.as_ref().and_then(Current::clock) {
        lock(clock).advance().working -= 1;
    }
    if let Some(clock) = new.as_ref().and_then(Current::clock) {
        lock(clock).advance().working += 1;
    }
    replace_current(new);
    old
}

/// It takes the thread's state, so whatever the call does belongs to the same stage.
struct DeviceCall {
    current: Option<Current>,
    /// `None` if the call is not in the sample. The inner value is `None` if the system does not count them.
    sleeps: Option<Option<libc::c_long>>,
}

impl DeviceCall {
    fn begin(sample_interval: Duration) -> DeviceCall {
        let current = replace_current(None);
        let is_sampled =
            current.as_ref().and_then(Current::clock).is_some_and(|it| lock(it).begin_call(sample_interval));
        DeviceCall { current, sleeps: is_sampled.then(count_sleeps) }
    }
}

impl Drop for DeviceCall {
    fn drop(&mut self) {
        if let Some(clock) = self.current.as_ref().and_then(Current::clock) {
            let has_slept = self.sleeps.map(|before| before.is_none() || before != count_sleeps());
            lock(clock).end_call(has_slept);
        }
        replace_current(self.current.take());
    }
}

struct Clock {
    totals: StageTotals,
    /// The time that the totals and `in_calls` have reached.
    reached: Instant,
    /// The threads outside and inside of calls to the device.
    working: u32,
    calling: u32,
    /// The time of calls that have not returned yet.
    in_calls: Duration,
    /// When the last call in the sample has begun, and whether it has slept.
    sampled_at: Instant,
    has_slept: bool,
}

impl Default for Clock {
    fn default() -> Clock {
        let now = Instant::now();
        Clock {
            totals: StageTotals::default(),
            reached: now,
            working: 0,
            calling: 0,
            in_calls: Duration::ZERO,
            sampled_at: now,
            has_slept: true,
        }
    }
}

impl Clock {
    fn advance(&mut self) -> &mut Clock {
        let now = Instant::now();
        let passed = now - mem::replace(&mut self.reached, now);
        if self.working > 0 {
            self.totals.busy += passed;
        } else if self.calling > 0 {
            self.in_calls += passed;
        }
        self
    }

    fn read(&mut self) -> StageTotals {
        if self.advance().in_calls >= LONG_CALL {
            self.totals.waiting += mem::take(&mut self.in_calls);
        }
        self.totals
    }

    /// Returns whether the call is in the sample.
    fn begin_call(&mut self, sample_interval: Duration) -> bool {
        self.advance().working -= 1;
        self.calling += 1;
        let is_due = self.reached >= self.sampled_at + sample_interval;
        if is_due {
            self.sampled_at = self.reached;
        }
        is_due
    }

    fn end_call(&mut self, has_slept: Option<bool>) {
        self.advance().calling -= 1;
        self.working += 1;
        let time = mem::take(&mut self.in_calls);
        self.has_slept = has_slept.unwrap_or(self.has_slept);
        if has_slept.unwrap_or(self.has_slept || time >= LONG_CALL) {
            self.totals.waiting += time;
        } else {
            self.totals.busy += time;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Keeps the thread running or ready.
    fn work(time: Duration) {
        let began = Instant::now();
        while began.elapsed() < time {}
    }

    #[test]
    fn a_thread_works_for_one_stage_at_a_time_and_for_none_in_a_pause_or_a_stall() {
        const TIME: Duration = Duration::from_millis(2);
        let began = Instant::now();
        let clocks = Arc::new(StageClocks::default());
        let busy = |stage| clocks.totals(stage).busy;
        let store = StageClocks::enter(Some(Arc::clone(&clocks)));
        let apply = Stage::Apply.enter();
        work(TIME);

        let pause = Stage::pause();
        let applied = busy(Stage::Apply);
        work(TIME);
        let stall = Stall::begin();
        let checkpoint = Stage::Checkpoint.enter();
        work(TIME);
        assert!(applied >= TIME && busy(Stage::Checkpoint) >= TIME && clocks.stalled() >= TIME);
        assert_eq!(busy(Stage::Apply), applied);
        drop((checkpoint, stall, pause, apply, store));

        let totals = || (busy(Stage::Apply) + busy(Stage::Checkpoint), clocks.stalled());
        let before = totals();
        let _without_store = Stage::Apply.enter();
        work(TIME);
        assert_eq!(totals(), before);
        assert!(before.0 + 2 * TIME <= began.elapsed());
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_call_to_the_device_is_waiting_only_if_it_sleeps() {
        const TIME: Duration = Duration::from_millis(2);
        let clocks = Arc::new(StageClocks::default());
        let _store = StageClocks::enter(Some(Arc::clone(&clocks)));
        let _log = Stage::Log.enter();
        let waiting_in = |call: fn(Duration)| {
            let before = clocks.totals(Stage::Log).waiting;
            Stage::call_device(|| call(TIME));
            clocks.totals(Stage::Log).waiting - before
        };
        // A page fault may sleep, and a thread that is preempted for its whole pause does not.
        assert!((0..100).any(|_| waiting_in(work).is_zero()));
        assert!((0..100).any(|_| waiting_in(std::thread::sleep) >= TIME));
    }
}
