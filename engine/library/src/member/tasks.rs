//! The thread `graven-store`: the steps of maintenance that no caller brings, auto-compaction, read-ahead and
//! scrubbing. It sleeps until one of them is due.

use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use base::threads;
use base::threads::lock;
use state::maintenance::{Worked, Worker};

use super::period::Period;
use super::propose::Proposals;
use super::queue::Queue;
use super::request::Origin;
use super::retention::{self, Retention};
use super::{Error, Member, Settings, StoredOptions};

/// The first step starts scrubbing, which a program that closes the member at once would only wait for.
const FIRST_STEP_DELAY: Duration = Duration::from_millis(100);

pub(super) struct Tasks {
    proposals: Arc<Proposals>,
    worker: Worker,
    period: Option<Period>,
    /// The options that a full disk has kept the opening from storing.
    unstored_options: Option<StoredOptions>,
    retention: Arc<retention::Compactor>,
    /// Set if the member polls.
    tick: Option<Duration>,
}

impl Tasks {
    /// Stores `changed_options`, and compacts what has become older than the retention's period since the last run.
    pub(super) fn new(
        member: &Member,
        worker: Worker,
        changed_options: Option<StoredOptions>,
        options: &Settings,
    ) -> Result<Tasks, Error> {
        let proposals = &member.proposals;
        proposals.shared.timer.set_within(FIRST_STEP_DELAY.min(options.tick));
        let timer = Arc::clone(&proposals.shared.timer);
        threads::Starter::current().wake_with(move || timer.set_now());
        let period = match options.retention {
            Some(Retention::Period(period)) => {
                Some(Period::resume(period, &proposals.shared.reader.view(), options))
            }
            _ => None,
        };
        let mut tasks = Tasks {
            proposals: Arc::clone(proposals),
            worker,
            period: period.transpose().map_err(|error| proposals.shared.read_failed(error))?,
            unstored_options: changed_options,
            retention: Arc::clone(&member.compactor),
            tick: options.polls.then_some(options.tick),
        };
        tasks.store_options(Origin::Task);
        tasks.compact_by_period(Origin::Task);
        proposals.shared.check()?;
        Ok(tasks)
    }

    /// Returns when the member is closed or poisoned. It closes the member, because the last checkpoint needs
    /// more stack than a caller may have. After a failure it leaves that to the caller.
    pub(super) fn run_until_closed(mut self) -> Option<Box<Tasks>> {
        let proposals = Arc::clone(&self.proposals);
        let queue = proposals.queue.as_ref().expect("a read-only member has no tasks");
        let run = std::panic::AssertUnwindSafe(|| self.run(queue));
        if std::panic::catch_unwind(run).is_err() {
            proposals.shared.poison_after_panic();
        }
        // Fails the requests that no thread waits for.
        queue.step();
        if proposals.shared.failure().is_some() {
            return Some(Box::new(self));
        }
        self.close();
        None
    }

    /// Closes the member. This is a method of the tasks, because their worker must outlive the last step.
    pub(super) fn close(&mut self) {
        self.store_options(Origin::Close);
        self.compact_by_period(Origin::Close);
        let Some(queue) = &self.proposals.queue else { return };
        let committer = queue.close();
        if let Err(error) = self.proposals.shared.applying(|| committer.close()) {
            self.proposals.shared.poison(error);
        }
    }

    fn run(&mut self, queue: &Queue) {
        let shared = Arc::clone(&self.proposals.shared);
        let starter = threads::Starter::current();
        let mut sleep = None;
        // Closing sets the timer, which another wait may have cleared.
        while shared.check().is_ok() {
            let is_step_due = shared.timer.wait(sleep);
            starter.serve();
            if shared.check().is_err() {
                return;
            }

            if is_step_due || self.tick.is_some() {
                queue.step();
            }
            // The next step takes the worker's result, or gives it the next job.
            if self.worker.run_one(Duration::ZERO) == Worked::Progress {
                shared.timer.set_now();
            }

            if self.period.as_ref().is_some_and(|period| period.time_to_next_check().is_zero()) {
                self.compact_by_period(Origin::Task);
            }
            let time_to_retention = self.retention.run();

            let time_to_period = self.period.as_ref().map(Period::time_to_next_check);
            let time_to_scrub = self.worker.time_to_next_scrub();
            sleep = [time_to_retention, time_to_period, time_to_scrub, self.tick].into_iter().flatten().min();
        }
    }

    /// A storage error poisons the member.
    fn store_options(&mut self, origin: Origin) {
        self.unstored_options.take_if(|options| options.store(&self.proposals, origin).is_ok());
    }

    /// A compaction that fails is repeated at the next check.
    fn compact_by_period(&mut self, origin: Origin) {
        if let Some(revision) = self.period.as_mut().and_then(|period| period.check(&self.proposals, origin))
        {
            let _ = self.retention.compact_to(revision, origin);
        }
    }
}

/// The time at which the thread `graven-store` next runs a step. It is real time, whatever the member's clock says.
#[derive(Default)]
pub(super) struct Timer {
    due: Mutex<Option<Instant>>,
    changed: Condvar,
    #[cfg(test)]
    has_sleeper: std::sync::atomic::AtomicBool,
}

impl Timer {
    /// Asks for a step after `delay` at the latest.
    pub(super) fn set_within(&self, delay: Duration) {
        let Some(at) = Instant::now().checked_add(delay) else { return };
        let mut due = lock(&self.due);
        if due.is_none_or(|due| at < due) {
            *due = Some(at);
            drop(due);
            self.changed.notify_one();
        }
    }

    pub(super) fn set_now(&self) {
        self.set_within(Duration::ZERO);
    }

    /// Sleeps until a step is due, or for `limit`. Returns whether a step is due, and then clears that request.
    pub(super) fn wait(&self, limit: Option<Duration>) -> bool {
        let end = limit.and_then(|limit| Instant::now().checked_add(limit));
        let mut due = lock(&self.due);
        loop {
            let now = Instant::now();
            if due.take_if(|due| *due <= now).is_some() {
                #[cfg(test)]
                self.has_sleeper.store(false, std::sync::atomic::Ordering::SeqCst);
                return true;
            }
            #[cfg(test)]
            self.has_sleeper
                .store(limit.is_none_or(|limit| limit.as_secs() > 3600), std::sync::atomic::Ordering::SeqCst);

            let wake_at = [*due, end].into_iter().flatten().min();
            let time_left = wake_at.map(|at| at.saturating_duration_since(now));
            due = match time_left {
                Some(Duration::ZERO) => return false,
                Some(left) => self.changed.wait_timeout(due, left).unwrap_or_else(PoisonError::into_inner).0,
                None => self.changed.wait(due).unwrap_or_else(PoisonError::into_inner),
            };
        }
    }

    /// Whether the thread waits, and has no reason to wake up within an hour.
    #[cfg(test)]
    pub(super) fn is_asleep(&self) -> bool {
        lock(&self.due).is_none() && self.has_sleeper.load(std::sync::atomic::Ordering::SeqCst)
    }
}
