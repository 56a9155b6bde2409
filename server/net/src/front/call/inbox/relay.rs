//! Loops wake each other, so that a serial stage makes at most four system calls for a batch (`threads::WakeBatch`).
//!
//! Each loop wakes some of the marked ones when it is unparked, before it runs any task. Only a loop that was parked
//! counts as woken, so none waits for a busy or blocked one. All take from one set, so a loop that gets no core delays
//! no particular other.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use base::mutants::fault;

use super::{AtomicU64, Parking};

/// The loops that the stage wakes at the end of a batch, and those that each loop wakes.
const FIRST_WAKES: usize = 2;
const FURTHER_WAKES: usize = 4;
const WORD_BITS: usize = u64::BITS as usize;

pub(crate) struct Relay {
    loops: Box<[Arc<Parking>]>,
    marked: Box<[AtomicU64]>,
}

impl Relay {
    pub(crate) fn new(loops: &[Arc<Parking>]) -> Relay {
        Relay { loops: loops.into(), marked: loops.chunks(WORD_BITS).map(|_| AtomicU64::new(0)).collect() }
    }

    /// `start` must follow.
    pub(crate) fn mark(&self, index: usize) {
        self.marked[index / WORD_BITS].fetch_or(1 << (index % WORD_BITS), SeqCst);
    }

    /// On a loop's thread, after it has started or was unparked.
    pub(crate) fn after_unpark(&self, index: usize) {
        self.loops[index].after_unpark();
        self.wake(FURTHER_WAKES);
    }

    fn wake(&self, mut count: usize) {
        for (word, loops) in self.marked.iter().zip(self.loops.chunks(WORD_BITS)) {
            while count > 0
                && let Ok(bits) = word.fetch_update(SeqCst, SeqCst, |bits| Some(bits & bits.checked_sub(1)?))
            {
                let is_woken = loops[bits.trailing_zeros() as usize].wake_if_parked();
                fault!(LoopFault::ReliesOnRunningLoop, let is_woken = true);
                count -= usize::from(is_woken);
            }
        }
    }
}

impl base::threads::WakeRelay for Relay {
    fn start(&self) {
        self.wake(FIRST_WAKES);
    }
}
