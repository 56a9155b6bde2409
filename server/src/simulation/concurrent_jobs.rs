//! The workers that prepare entries on a member with spare cores.
//!
//! A worker takes a job, runs it, and reports it to raft. These are three events, so every other step and every fault
//! can come between them.

use replication::ConcurrentJob;

use super::plan::{Millis, TICK};
use super::stages::Stage;
use super::world::{Event, World};

/// How much longer than the apply stage a worker may wait, so that even a stage without delays overtakes it.
const EXTRA_DELAY: Millis = 10;

pub(super) struct StartedJob {
    job: ConcurrentJob,
    has_run: bool,
}

impl World {
    pub(super) fn start_jobs(&mut self, id: u64) {
        while let Some(job) = self.process(id).stepper.start_concurrent_job() {
            let number = self.next_number();
            self.continue_later(id, number, StartedJob { job, has_run: false });
        }
    }

    fn continue_later(&mut self, id: u64, number: u64, job: StartedJob) {
        self.process(id).jobs.insert(number, job);
        let wait =
            self.blocked_for(id, Stage::Jobs).min(TICK) + self.delay(self.settings.apply_delay + EXTRA_DELAY);
        self.after(wait, Event::Job(id, number));
    }

    /// Runs a job, or reports one that has run.
    pub(super) fn advance_job(&mut self, id: u64, number: u64) {
        let process = self.hosts.get_mut(&id).and_then(|host| host.process.as_mut());
        let Some(started) = process.and_then(|process| process.jobs.remove(&number)) else { return };
        if self.blocked_for(id, Stage::Jobs) > 0 {
            return self.continue_later(id, number, started);
        }
        let StartedJob { job, has_run } = started;
        if has_run {
            self.process(id).stepper.complete_concurrent_job();
            return self.wake(id);
        }
        job.run();
        self.count("jobs that prepare");
        self.continue_later(id, number, StartedJob { job, has_run: true });
        self.end_step(id, Ok(()));
    }

    /// Before a crash, which drops the jobs with their process.
    pub(super) fn count_interrupted_jobs(&mut self, id: u64) {
        if self.host(id).process.as_ref().is_some_and(|process| !process.jobs.is_empty()) {
            self.count("crashes during a job");
        }
    }
}
