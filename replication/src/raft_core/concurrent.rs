//! The state machine's jobs that run beside the apply stage: preparing entries before it, and finishing batches after
//! it. `policy.rs` says which members have them. Elsewhere the apply stage's thread does that work.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use super::apply::ApplyQueue;
use crate::apply_stage::Finishing;
use crate::entry::Entry;
use crate::policy::{MIN_PREPARED_ENTRIES, MIN_UNFINISHED_ENTRIES, WritePolicy};
use crate::preparation::{MAX_PREPARED_ENTRIES, Preparation};
use crate::state_machine::ConcurrentWork;

/// Workers that prepare entries at once. One more may finish batches.
pub(crate) const MAX_PREPARING: usize = 4;
/// Limits the memory of results that wait for their entries to commit.
const MAX_PREPARATIONS: usize = 8;

#[derive(Default)]
pub(crate) struct ConcurrentJobs {
    /// `None` if the state machine has none, or runs under raft's lock.
    work: Option<Arc<dyn ConcurrentWork>>,
    /// Replaces `MIN_PREPARED_ENTRIES` and `MIN_UNFINISHED_ENTRIES` in a simulation.
    pub(crate) min_entries: Option<usize>,
    /// For entries that the apply stage has not got yet, in log order.
    preparations: VecDeque<Arc<Preparation>>,
    /// Those that no worker has taken. The apply stage may have them already.
    unstarted: VecDeque<Arc<Preparation>>,
    preparing: usize,
    pub(super) wants_finishing: bool,
    is_finishing: bool,
}

/// Prepares entries, or finishes the published batches.
pub struct ConcurrentJob {
    work: Arc<dyn ConcurrentWork>,
    /// `None` for finishing.
    preparation: Option<Arc<Preparation>>,
}

impl ConcurrentJob {
    /// Whether it finishes batches.
    pub fn is_finishing(&self) -> bool {
        self.preparation.is_none()
    }

    /// Does the work, outside raft's lock.
    pub fn run(&self) {
        match &self.preparation {
            Some(preparation) => preparation.run(&*self.work),
            None => self.work.finish(),
        }
    }
}

impl fmt::Debug for ConcurrentJob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConcurrentJob").field("is_finishing", &self.is_finishing()).finish_non_exhaustive()
    }
}

impl ConcurrentJobs {
    pub(super) fn new(work: Option<Arc<dyn ConcurrentWork>>) -> ConcurrentJobs {
        ConcurrentJobs { work, ..ConcurrentJobs::default() }
    }

    pub(super) fn min_prepared(&self) -> usize {
        self.min_entries.unwrap_or(MIN_PREPARED_ENTRIES)
    }

    pub(super) fn appended(&mut self, entries: &[Entry], policy: WritePolicy) {
        if !policy.offloads_preparing() || self.work.is_none() {
            return;
        }
        let min_count = self.min_prepared();
        let chunks = entries.chunks(MAX_PREPARED_ENTRIES).filter(|chunk| chunk.len() >= min_count);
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

    /// Who finishes the batch that publishes all entries that the apply stage has got.
    pub(super) fn plan_finishing(&self, apply: &ApplyQueue, last: u64, policy: WritePolicy) -> Finishing {
        let count = apply.started.index.saturating_sub(apply.published.index);
        if count < self.min_entries.unwrap_or(MIN_UNFINISHED_ENTRIES) as u64 {
            return Finishing::WithPublish;
        }
        // A wake-up delays the responses, so it is only for a stage that has more to do. And if finishing falls behind, the
        // stage waits for it.
        let has_more = last > apply.started.index;
        if policy.offloads_finishing() && self.work.is_some() && has_more && !self.wants_finishing {
            Finishing::OtherWorker
        } else {
            Finishing::SameThread
        }
    }
}
