//! Raft's outputs on their way to the log, cut and merged into batches of one write each.

use std::collections::VecDeque;
use std::iter::Peekable;
use std::sync::Arc;
use std::vec;

use base::mutants::fault;
use entries::{Entry, HardState, to_wal};

use crate::node::ready::Persist;

pub(crate) struct Batch {
    /// The first output that is not durable without this batch.
    output: u64,
    /// Shared with its write.
    pub(crate) entries: Arc<Vec<wal::Entry>>,
    hard_state: Option<HardState>,
    pub(crate) bytes: usize,
    /// It replaces entries of an earlier batch.
    truncates: bool,
}

impl Batch {
    pub(super) fn to_wal(&self) -> wal::Batch<'_> {
        wal::Batch { entries: &self.entries, hard_state: self.hard_state }
    }

    pub(super) fn last_index(&self) -> Option<u64> {
        self.entries.last().map(|entry| entry.index)
    }
}

/// The batches that are not durable yet, in order.
#[derive(Default)]
pub(super) struct Batches {
    batches: VecDeque<Batch>,
    /// This many of them are being written.
    pub(super) started: usize,
    pub(super) bytes: usize,
    /// The bytes of those that have not started.
    pub(super) queued_bytes: usize,
    last_output: u64,
    last_index: u64,
    hard_state: HardState,
    /// No batch has `hard_state` yet. Only its commit index is new, which waits for the next batch.
    pub(super) is_hard_state_new: bool,
}

impl Batches {
    /// A batch has at most `max_bytes`, or one entry. A truncation starts a new batch.
    pub(super) fn push(&mut self, output: u64, persist: Persist, max_bytes: usize) {
        self.last_output = output;
        if let Some(hard_state) = persist.hard_state {
            self.hard_state = hard_state;
            self.is_hard_state_new = true;
        }
        if persist.can_wait {
            return;
        }

        let hard_state = self.take_hard_state();
        let mut entries = persist.entries.into_iter().peekable();
        while let Some(first) = entries.next() {
            self.fill_batch(output, first, &mut entries, hard_state, max_bytes);
        }
        // The last batch follows all the entries, so it can have the whole commit index.
        if hard_state.is_some() {
            self.open_batch(output, |_| true, 0).hard_state = hard_state;
        }
    }

    /// Adds `first` to a batch, and as many entries of `rest` as continue it and fit.
    fn fill_batch(
        &mut self,
        output: u64,
        first: Entry,
        rest: &mut Peekable<vec::IntoIter<Entry>>,
        hard_state: Option<HardState>,
        max_bytes: usize,
    ) {
        let truncates = first.index <= self.last_index;
        let continues = |batch: &Batch| match batch.last_index() {
            Some(last) => last + 1 == first.index && batch.bytes + first.size() <= max_bytes,
            None => true,
        };
        let batch = self.open_batch(output, continues, rest.len() + 1);

        let mut index = first.index;
        let mut bytes = first.size();
        let list = Arc::make_mut(&mut batch.entries);
        list.push(to_wal(first));
        while let Some(entry) =
            rest.next_if(|entry| entry.index == index + 1 && batch.bytes + bytes + entry.size() <= max_bytes)
        {
            index = entry.index;
            bytes += entry.size();
            list.push(to_wal(entry));
        }

        // A crash may come between two batches. So the term and the vote must never lag behind the entries, and the
        // commit index must never be ahead of them.
        if let Some(whole) = hard_state {
            batch.hard_state = Some(HardState { commit: whole.commit.min(index), ..whole });
        }
        batch.truncates |= truncates;
        batch.bytes += bytes;
        self.bytes += bytes;
        self.queued_bytes += bytes;
        self.last_index = index;
    }

    /// The last batch if it has not started and `accepts`; otherwise a new one.
    fn open_batch(&mut self, output: u64, accepts: impl Fn(&Batch) -> bool, capacity: usize) -> &mut Batch {
        if !self.has_queued() || !self.batches.back().is_some_and(accepts) {
            let entries = Arc::new(Vec::with_capacity(capacity));
            self.batches.push_back(Batch { output, entries, hard_state: None, bytes: 0, truncates: false });
        }
        self.batches.back_mut().expect("there is one now")
    }

    pub(super) fn take_hard_state(&mut self) -> Option<HardState> {
        std::mem::take(&mut self.is_hard_state_new).then_some(self.hard_state)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    pub(super) fn has_truncation(&self) -> bool {
        self.batches.iter().any(|batch| batch.truncates)
    }

    pub(super) fn has_queued(&self) -> bool {
        self.started < self.batches.len()
    }

    pub(super) fn next(&self) -> Option<&Batch> {
        self.batches.get(self.started)
    }

    /// The batch being written, if no other is.
    pub(super) fn only_started(&self) -> Option<&Batch> {
        self.batches.front().filter(|_| self.started == 1)
    }

    pub(super) fn start_next(&mut self) {
        self.queued_bytes -= self.batches[self.started].bytes;
        self.started += 1;
    }

    /// Starts the next batch, and returns a copy for another thread.
    pub(super) fn start_copy(&mut self) -> Batch {
        let next = &self.batches[self.started];
        let copy = Batch { entries: Arc::clone(&next.entries), ..*next };
        self.start_next();
        copy
    }

    /// The oldest `count` batches are durable.
    pub(super) fn complete(&mut self, count: usize) {
        for _ in 0..count {
            let batch = self.batches.pop_front().expect("the log completes only started batches");
            self.started -= 1;
            self.bytes -= batch.bytes;
            fault!(Mutant::TruncatedWriteBelieved, self.mark_durable_up_to(batch.last_index()));
        }
    }

    /// A planted fault: treats the batches that replace entries up to `index` as durable.
    fn mark_durable_up_to(&mut self, index: Option<u64>) {
        let replaces = |batch: &Batch| batch.entries.first().is_some_and(|first| Some(first.index) <= index);
        let Some(last) = self.batches.iter().rposition(replaces) else { return };
        let after = self.batches.get(last + 1).map_or(self.last_output + 1, |batch| batch.output);
        for batch in self.batches.range_mut(..=last) {
            batch.output = after;
        }
    }

    /// The writes in flight have failed, so their batches are queued again.
    pub(super) fn restart(&mut self) {
        self.started = 0;
        self.queued_bytes = self.bytes;
    }

    /// This output and all earlier ones are durable.
    pub(super) fn durable_output(&self) -> u64 {
        self.batches.front().map_or(self.last_output, |batch| batch.output.saturating_sub(1))
    }
}
