//! Entries that a worker prepares while they are written and replicated; see [`ConcurrentWork::prepare`].

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;

use base::mutants::fault;
use entries::{ConcurrentWork, Entry, Position, Prepared};

use crate::policy::{MIN_PREPARED_ENTRIES, WritePolicy};
use crate::sync::{Mutex, MutexGuard};

/// The pages of this many entries are still in the CPU's cache when they are applied.
pub(crate) const MAX_PREPARED_ENTRIES: usize = 256;

/// Workers that prepare entries at once.
pub(crate) const MAX_PREPARING: usize = 4;
/// Limits the memory of results that wait for their entries to commit.
const MAX_PREPARATIONS: usize = 8;

/// Shared by the apply stage and a worker. The first to come prepares the entries.
pub(crate) struct Preparation {
    pub(crate) first: Position,
    count: usize,
    contents: Mutex<Contents>,
}

struct Contents {
    /// Empty once a thread has started.
    entries: Vec<Entry>,
    result: Option<Prepared>,
}

impl Preparation {
    /// The entries are consecutive, and at least one.
    pub(crate) fn new(entries: &[Entry]) -> Preparation {
        let contents = Mutex::new(Contents { entries: entries.to_vec(), result: None });
        Preparation { first: entries[0].position(), count: entries.len(), contents }
    }

    fn contents(&self) -> MutexGuard<'_, Contents> {
        self.contents.lock().expect("no thread panics under this lock")
    }

    /// Does nothing if another thread has started.
    pub(crate) fn run(&self, work: &dyn ConcurrentWork) {
        let entries = mem::take(&mut self.contents().entries);
        if !entries.is_empty() {
            let result = work.prepare(&entries);
            self.contents().result = result;
        }
    }
}

/// The next entries to apply.
pub(crate) struct PreparedRun {
    /// `None` if they were not prepared, or a worker has not finished.
    pub(crate) result: Option<Prepared>,
    pub(crate) count: usize,
}

/// Prepares the first of `entries`, or takes what a worker has prepared for them, without waiting for it. `started` is in
/// log order. Other entries are prepared only if they are at least `min_count`, and if that saves CPU time.
pub(crate) fn prepare_next(
    work: &dyn ConcurrentWork,
    entries: &[Entry],
    started: &mut VecDeque<Arc<Preparation>>,
    min_count: usize,
) -> PreparedRun {
    let next = entries[0].position();
    // Its first entry has been applied already, or was replaced by another leader's.
    let is_obsolete = |preparation: &mut Arc<Preparation>| {
        preparation.first.index <= next.index && preparation.first != next
    };
    while started.pop_front_if(is_obsolete).is_some() {}

    let is_next = |preparation: &mut Arc<Preparation>| {
        fault!(DriverFault::OffersOtherPreparation, return true);
        preparation.first == next
    };
    if let Some(preparation) = started.pop_front_if(is_next) {
        preparation.run(work);
        let result = preparation.contents().result.take();
        return PreparedRun { result, count: preparation.count };
    }

    // The run ends where the next preparation of a worker begins.
    let before_started =
        started.front().map_or(usize::MAX, |front| (front.first.index - next.index) as usize);
    let count = entries.len().min(MAX_PREPARED_ENTRIES).min(before_started);
    let prepares = count >= min_count && work.saves_cpu_time();
    let result = if prepares { work.prepare(&entries[..count]) } else { None };
    PreparedRun { result, count }
}

/// The jobs that prepare entries beside the apply stage. `policy.rs` says which members have them. Elsewhere the apply
/// stage's thread does that work.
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

#[cfg(test)]
mod tests {
    use entries::EntryKind;

    use super::*;

    struct Work {
        saves_cpu_time: bool,
    }

    impl ConcurrentWork for Work {
        fn prepare(&self, entries: &[Entry]) -> Option<Prepared> {
            Some(Box::new(entries.len()))
        }

        fn saves_cpu_time(&self) -> bool {
            self.saves_cpu_time
        }
    }

    #[test]
    fn the_apply_stage_prepares_entries_only_if_that_saves_cpu_time() {
        let entry = |index| Entry { index, term: 1, kind: EntryKind::Proposal, data: "x".into() };
        let entries: Vec<Entry> = (1..=8).map(entry).collect();
        for saves_cpu_time in [false, true] {
            let run = prepare_next(&Work { saves_cpu_time }, &entries, &mut VecDeque::new(), 4);
            assert_eq!((run.result.is_some(), run.count), (saves_cpu_time, 8));
        }
    }
}
