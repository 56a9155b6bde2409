//! Records the longest durable write, maintenance step and slice of a member.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use engine::{SliceKind, TimedSlice};
use graven::Options;

use crate::measure::cpu;

/// More than the clock readings of one step.
const MAX_READINGS: usize = 16;

thread_local! {
    /// The thread's CPU time at its last clock readings.
    static READINGS: RefCell<VecDeque<(Instant, Duration)>> = const { RefCell::new(VecDeque::new()) };
}

/// What happened since the last [`Recorder::take`].
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Timings {
    pub(crate) write: Duration,
    pub(crate) step: Duration,
    pub(crate) swap: MaxSliceTime,
    pub(crate) compact: MaxSliceTime,
    pub(crate) defragment: MaxSliceTime,
}

/// The maximum times of one kind of slice. They may come from different slices.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct MaxSliceTime {
    /// Wall time.
    pub(crate) time: Duration,
    /// The thread's CPU time, which does not grow on a busy machine.
    pub(crate) cpu: Duration,
}

pub(crate) struct Recorder {
    timings: Arc<Mutex<Timings>>,
    writes: wal::SyncMonitor,
}

impl Recorder {
    /// Observes the store that is opened with the returned options.
    pub(crate) fn attach(options: Options) -> (Options, Recorder) {
        let recorder = Recorder { timings: Arc::default(), writes: wal::SyncMonitor::default() };
        let timings = Arc::clone(&recorder.timings);
        let options = options.member_options(|member| {
            member.clock = Arc::new(read_clocks);
            member.observer = Some(Arc::new(move |step| lock(&timings).record(step.took, step.slices)));
            member.log_monitor = Some(recorder.writes.clone());
        });
        (options, recorder)
    }

    pub(crate) fn take(&self) -> Timings {
        Timings { write: self.writes.take_slowest(), ..std::mem::take(&mut lock(&self.timings)) }
    }
}

impl Timings {
    fn record(&mut self, took: Duration, slices: &[TimedSlice]) {
        self.step = self.step.max(took);
        for slice in slices {
            let longest = match slice.work {
                SliceKind::Swap => &mut self.swap,
                SliceKind::Compact => &mut self.compact,
                SliceKind::Defragment => &mut self.defragment,
                SliceKind::Release => continue,
            };
            longest.time = longest.time.max(slice.ended - slice.began);
            if let (Some(began), Some(ended)) = (cpu_at(slice.began), cpu_at(slice.ended)) {
                longest.cpu = longest.cpu.max(ended.saturating_sub(began));
            }
        }
    }
}

fn lock(timings: &Mutex<Timings>) -> MutexGuard<'_, Timings> {
    timings.lock().unwrap_or_else(PoisonError::into_inner)
}

fn read_clocks() -> Instant {
    let now = Instant::now();
    READINGS.with_borrow_mut(|readings| {
        readings.truncate(MAX_READINGS - 1);
        readings.push_front((now, cpu::of_thread()));
    });
    now
}

fn cpu_at(time: Instant) -> Option<Duration> {
    READINGS
        .with_borrow(|readings| readings.iter().find(|reading| reading.0 == time).map(|reading| reading.1))
}
