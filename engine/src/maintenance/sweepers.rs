//! The threads that run the steps of the sweep. They start with the first step, and end when they are idle.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, OnceLock};

use base::threads::{Kind, Pool, StageClocks, Stall, lock};

use crate::mvcc::{SweepStep, Swept};

/// A step waits for the device half of the time.
const THREADS: usize = 3;

/// On drop it finishes the steps that have begun, because the file must not be reopened while they write to it.
pub struct Sweepers {
    threads: Pool,
    results: Arc<Results>,
}

#[derive(Default)]
struct Results {
    finished: Mutex<VecDeque<Swept>>,
    running: Mutex<usize>,
    has_ended: Condvar,
    on_done: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

/// Counts a step as running until it is dropped, also by a panic.
struct RunningStep(Arc<Results>);

impl RunningStep {
    fn new(results: &Arc<Results>) -> RunningStep {
        *lock(&results.running) += 1;
        RunningStep(Arc::clone(results))
    }
}

impl Drop for RunningStep {
    fn drop(&mut self) {
        *lock(&self.0.running) -= 1;
        self.0.has_ended.notify_all();
    }
}

impl Default for Sweepers {
    fn default() -> Sweepers {
        Sweepers { threads: Pool::new(Kind::Writer, THREADS), results: Arc::default() }
    }
}

impl Sweepers {
    /// The steps that keep the threads busy while results wait for the writer.
    pub const MAX_STEPS: usize = 2 * THREADS;

    /// `wake` is called whenever [`Sweepers::finished`] has a new result. Only the first call counts.
    pub fn on_done(&self, wake: impl Fn() + Send + Sync + 'static) {
        self.results.on_done.get_or_init(|| Box::new(wake));
    }

    /// If no thread can start, the caller runs the step.
    pub fn begin(&self, step: SweepStep) {
        let results = Arc::clone(&self.results);
        let running = RunningStep::new(&results);
        let clocks = StageClocks::current();
        self.threads.run(move || {
            let _store = StageClocks::enter(clocks);
            let swept = step.run();
            lock(&results.finished).push_back(swept);
            drop(running);
            if let Some(wake) = results.on_done.get() {
                wake();
            }
        });
    }

    /// For a simulation.
    pub fn run_here(&self, step: SweepStep) {
        lock(&self.results.finished).push_back(step.run());
    }

    /// Waits until each step that has begun has its result, and has dropped its view.
    pub fn wait(&self) {
        let _stall = Stall::begin();
        let running = lock(&self.results.running);
        drop(self.results.has_ended.wait_while(running, |running| *running > 0));
    }

    /// Whether [`Sweepers::finished`] has a result.
    pub fn has_finished(&self) -> bool {
        !lock(&self.results.finished).is_empty()
    }

    /// The oldest result that was not yet returned.
    pub fn finished(&self) -> Option<Swept> {
        lock(&self.results.finished).pop_front()
    }
}

impl Drop for Sweepers {
    fn drop(&mut self) {
        self.threads.join();
    }
}
