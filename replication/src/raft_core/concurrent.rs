//! The state machine's jobs that run beside the apply stage: preparing entries before it, and finishing batches after
//! it. Only a member with spare cores has them. Elsewhere the apply stage's thread does that work.

use std::collections::VecDeque;
use std::sync::Arc;

use super::RaftCore;
use crate::apply_stage::Finishing;
use crate::entry::Entry;
use crate::preparation::{MAX_PREPARED_ENTRIES, MIN_PREPARED_ENTRIES, Preparation};
use crate::state_machine::{ConcurrentWork, ReplicatedState};

/// Workers that prepare entries at once. One more may finish batches.
pub(crate) const MAX_PREPARING: usize = 4;
/// Limits the memory of results that wait for their entries to commit.
const MAX_PREPARATIONS: usize = 8;
/// A smaller batch is finished faster than another thread is woken.
const MIN_UNFINISHED_ENTRIES: u64 = 16;

#[derive(Default)]
pub(crate) struct ConcurrentJobs {
    /// `None` unless other workers do it.
    work: Option<Arc<dyn ConcurrentWork>>,
    /// For entries that the apply stage has not got yet, in log order.
    preparations: VecDeque<Arc<Preparation>>,
    /// Those that no worker has taken. The apply stage may have them already.
    unstarted: VecDeque<Arc<Preparation>>,
    preparing: usize,
    pub(super) wants_finishing: bool,
    is_finishing: bool,
}

pub(crate) struct ConcurrentJob {
    work: Arc<dyn ConcurrentWork>,
    /// `None` for finishing.
    preparation: Option<Arc<Preparation>>,
}

impl ConcurrentJob {
    pub(crate) fn is_finishing(&self) -> bool {
        self.preparation.is_none()
    }

    pub(crate) fn run(&self) {
        match &self.preparation {
            Some(preparation) => preparation.run(&*self.work),
            None => self.work.finish(),
        }
    }
}

impl ConcurrentJobs {
    pub(super) fn appended(&mut self, entries: &[Entry]) {
        if self.work.is_none() {
            return;
        }
        let chunks = entries.chunks(MAX_PREPARED_ENTRIES).filter(|chunk| chunk.len() >= MIN_PREPARED_ENTRIES);
        for chunk in chunks.take(MAX_PREPARATIONS - self.preparations.len()) {
            let preparation = Arc::new(Preparation::new(chunk));
            self.unstarted.push_back(Arc::clone(&preparation));
            self.preparations.push_back(preparation);
        }
    }

    /// For a change of leader, after which entries may be replaced.
    pub(super) fn forget_preparations(&mut self) {
        self.preparations.clear();
        self.unstarted.clear();
    }

    /// Moves the preparations that start at `index` or before to a batch of the apply stage.
    pub(super) fn lend_up_to(&mut self, index: u64, lent: &mut VecDeque<Arc<Preparation>>) {
        while let Some(next) = self.preparations.pop_front_if(|next| next.first.index <= index) {
            lent.push_back(next);
        }
    }

    /// The apply stage has passed the start of these preparations.
    pub(super) fn skip_up_to(&mut self, index: u64) {
        while self.unstarted.pop_front_if(|next| next.first.index <= index).is_some() {}
    }

    fn can_finish(&self) -> bool {
        self.wants_finishing && !self.is_finishing
    }

    pub(crate) fn has_job(&self) -> bool {
        self.can_finish() || (!self.unstarted.is_empty() && self.preparing < MAX_PREPARING)
    }

    /// Finishing comes first, because callers wait for it.
    pub(crate) fn take_job(&mut self) -> Option<ConcurrentJob> {
        let work = Arc::clone(self.work.as_ref().filter(|_| self.has_job())?);
        if self.can_finish() {
            self.wants_finishing = false;
            self.is_finishing = true;
            return Some(ConcurrentJob { work, preparation: None });
        }
        self.preparing += 1;
        Some(ConcurrentJob { work, preparation: self.unstarted.pop_front() })
    }

    pub(crate) fn complete(&mut self, job: &ConcurrentJob) {
        match job.preparation {
            Some(_) => self.preparing -= 1,
            None => self.is_finishing = false,
        }
    }

    /// Whether a worker may be sending responses.
    pub(crate) fn is_finishing(&self) -> bool {
        self.is_finishing
    }

    pub(super) fn is_finished(&self) -> bool {
        !self.wants_finishing && !self.is_finishing
    }
}

impl<S: ReplicatedState> RaftCore<S> {
    /// For a driver with spare cores. Call it before the first step.
    pub(crate) fn enable_concurrent_jobs(&mut self) {
        self.concurrent.work = self.state.concurrent_work();
    }

    /// Who finishes the batch that publishes all entries that the apply stage has got.
    pub(super) fn plan_finishing(&self) -> Finishing {
        let (started, jobs) = (self.apply.started.index, &self.concurrent);
        if started.saturating_sub(self.applied.index) < MIN_UNFINISHED_ENTRIES {
            return Finishing::WithPublish;
        }
        // A wake-up delays the responses, so it is only for a stage that has more to do. And if finishing falls behind, the
        // stage waits for it.
        let has_more = self.node.last_index() > started;
        if jobs.work.is_some() && has_more && !jobs.wants_finishing {
            Finishing::OtherWorker
        } else {
            Finishing::SameThread
        }
    }
}
