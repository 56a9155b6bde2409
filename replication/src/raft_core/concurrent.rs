//! The jobs that prepare entries beside the apply stage. `policy.rs` says which members have them. Elsewhere the apply
//! stage's thread does that work.

use std::collections::VecDeque;
use std::sync::Arc;

use entries::{ConcurrentWork, Entry};

use crate::policy::{MIN_PREPARED_ENTRIES, WritePolicy};
use crate::preparation::{MAX_PREPARED_ENTRIES, Preparation};

/// Workers that prepare entries at once.
pub(crate) const MAX_PREPARING: usize = 4;
/// Limits the memory of results that wait for their entries to commit.
const MAX_PREPARATIONS: usize = 8;

#[derive(Default)]
pub(crate) struct ConcurrentJobs {
    /// `None` if the state machine has none, or runs under raft's lock.
    work: Option<Arc<dyn ConcurrentWork>>,
    /// Replaces `MIN_PREPARED_ENTRIES` in a simulation.
    pub(crate) min_entries: Option<usize>,
    /// For entries that the apply stage has not got yet, in log order.
    preparations: VecDeque<Arc<Preparation>>,
    /// Those that no worker has taken. The apply stage may have them already.
    unstarted: VecDeque<Arc<Preparation>>,
    preparing: usize,
}

/// Prepares entries.
pub struct ConcurrentJob {
    work: Arc<dyn ConcurrentWork>,
    preparation: Arc<Preparation>,
}

impl ConcurrentJob {
    /// Does the work, outside raft's lock.
    pub fn run(&self) {
        self.preparation.run(&*self.work);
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

    pub(crate) fn has_job(&self) -> bool {
        !self.unstarted.is_empty() && self.preparing < MAX_PREPARING
    }

    pub(crate) fn take_job(&mut self) -> Option<ConcurrentJob> {
        if !self.has_job() {
            return None;
        }
        let work = Arc::clone(self.work.as_ref()?);
        let preparation = self.unstarted.pop_front()?;
        self.preparing += 1;
        Some(ConcurrentJob { work, preparation })
    }

    pub(crate) fn complete_job(&mut self) {
        self.preparing -= 1;
    }
}
