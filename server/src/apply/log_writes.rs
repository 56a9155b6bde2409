//! When the log's recent writes started, for the phases of traces and slow-request warnings.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use base::threads::lock;
use state::lease::Clock;

/// Entries of older writes get the time of the oldest one kept.
const MAX_KEPT: usize = 64;

pub(super) struct LogWrites {
    clock: Clock,
    /// The last index of each write, and its start.
    starts: Mutex<VecDeque<(u64, Instant)>>,
    durable: AtomicU64,
}

impl LogWrites {
    pub(super) fn new(clock: Clock) -> LogWrites {
        LogWrites { clock, starts: Mutex::default(), durable: AtomicU64::new(0) }
    }

    pub(super) fn started(&self, last_index: u64) {
        let (now, mut starts) = ((self.clock)(), lock(&self.starts));
        while starts.pop_back_if(|(replaced, _)| *replaced >= last_index).is_some() {}
        if starts.len() == MAX_KEPT {
            starts.pop_front();
        }
        starts.push_back((last_index, now));
    }

    pub(super) fn finished(&self, index: u64) {
        self.durable.store(index, Ordering::Relaxed);
    }

    pub(super) fn is_durable(&self, index: u64) -> bool {
        index <= self.durable.load(Ordering::Relaxed)
    }

    /// The last index and the start of the write that has this entry. Forgets earlier writes.
    pub(super) fn write_of(&self, index: u64) -> Option<(u64, Instant)> {
        let mut starts = lock(&self.starts);
        while starts.pop_front_if(|(last_index, _)| *last_index < index).is_some() {}
        starts.front().copied()
    }
}
