//! Entries that a worker prepares while they are written and replicated; see [`ConcurrentWork::prepare`].

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;

use entries::{ConcurrentWork, Entry, Position, Prepared};
use mutants::fault;

use crate::sync::{Mutex, MutexGuard};

/// The pages of this many entries are still in the CPU's cache when they are applied.
pub(crate) const MAX_PREPARED_ENTRIES: usize = 256;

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
        Preparation { first: position(&entries[0]), count: entries.len(), contents }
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

/// Prepares the first of `entries`, or takes what a worker has prepared for them, without waiting for it. Returns the
/// result, and the number of entries that it stands for. `started` is in log order. Fewer than `min_count` other
/// entries are not prepared.
pub(crate) fn prepare_next(
    work: &dyn ConcurrentWork,
    entries: &[Entry],
    started: &mut VecDeque<Arc<Preparation>>,
    min_count: usize,
) -> (Option<Prepared>, usize) {
    let next = position(&entries[0]);
    let is_next = |preparation: &mut Arc<Preparation>| {
        fault!(DriverFault::OffersOtherPreparation, return true);
        preparation.first == next
    };
    while started.pop_front_if(|front| front.first.index <= next.index && front.first != next).is_some() {}
    if let Some(preparation) = started.pop_front_if(is_next) {
        preparation.run(work);
        let result = preparation.contents().result.take();
        return (result, preparation.count);
    }
    let before_started =
        started.front().map_or(usize::MAX, |front| (front.first.index - next.index) as usize);
    let count = entries.len().min(MAX_PREPARED_ENTRIES).min(before_started);
    (if count < min_count { None } else { work.prepare(&entries[..count]) }, count)
}

pub(crate) fn position(entry: &Entry) -> Position {
    Position { index: entry.index, term: entry.term }
}
