//! The model's steps that release, replace or resize segments.

use rand::RngExt;
use wal::{Erasure, HardState, Position};

use super::reads::Readers;
use super::{Lengths, Run, Space, succeeds};
use crate::support::Model;

impl Run {
    pub(super) fn release(&mut self) {
        self.release_up_to(self.wal.last_index() + 1);
    }

    /// Releases the entries before a random index, which is at most `limit`.
    pub(super) fn release_up_to(&mut self, limit: u64) {
        let index = self.rng.random_range(self.released_before.min(limit)..=limit);
        self.released_before = self.released_before.max(index);
        self.wal.release_before(index).unwrap();
    }

    pub(super) fn change_segments(&mut self) {
        let can_overwrite = !self.space.fails_writes();
        match self.rng.random_range(0..16) {
            0 if can_overwrite && self.plan.replaces => self.reset(),
            1 if can_overwrite => self.erase(),
            2 => self.erase_in_steps(),
            3 => {
                self.released_before = self.wal.last_index() + 1;
                succeeds(self.space, self.wal.release_all());
            }
            4 | 5 if self.plan.lengths == Lengths::Growing => {
                self.released_before = self.wal.last_index() + 1;
                if succeeds(self.space, self.wal.shrink()) {
                    assert_eq!(self.wal.stats().segments, 1);
                }
            }
            6 | 7 => self.wal.trim_spares(),
            8 => self.wal.close_idle_descriptors(),
            9 => _ = succeeds(self.space, self.wal.await_recycling()),
            10 => _ = succeeds(self.space, self.wal.await_segment()),
            _ => _ = succeeds(self.space, self.wal.seal()),
        }
    }

    /// As after a snapshot, which may be before or after the log's end.
    fn reset(&mut self) {
        self.term += 1;
        let index = self.rng.random_range(self.wal.first_index() - 1..self.wal.last_index() + 100);
        let start = Position { index, term: self.term };
        let count = self.rng.random_range(0..3);
        let entries = self.random_entries(index + 1, count);
        let hard_state = HardState { term: self.term, vote: 0, commit: index };
        if succeeds(self.space, self.wal.reset(start, &entries, hard_state)) {
            self.start = start;
            self.model = Model { entries, hard_state: Some(hard_state) };
            self.rejected.clear();
            self.released_before = index + 1;
            self.readers = Readers::new(&self.dir, &self.io, &self.wal, &self.options);
        }
    }

    /// Keeps at most one entry, which fits into any segment.
    fn erase(&mut self) {
        let lowest = self.wal.first_index().max(self.released_before) - 1;
        let stored = self.wal.last_index().saturating_sub(self.rng.random_range(0..2)).max(lowest);
        let later = self.entries_after(stored).to_vec();
        self.released_before = stored + 1;
        let erasure = self.wal.erase(stored, &later).unwrap();
        self.check_erasure(&erasure, stored);

        // It may raise the commit index.
        let before = self.model.hard_state.unwrap_or_default();
        if self.wal.hard_state() == Some(HardState { commit: before.commit.max(stored), ..before }) {
            self.model.hard_state = self.wal.hard_state();
        }
    }

    /// As a running member does, which appends meanwhile.
    fn erase_in_steps(&mut self) {
        self.wal.begin_erasure();
        for _ in 0..4 {
            let stored = self.wal.last_index();
            self.released_before = stored + 1;
            match self.wal.continue_erasure(stored + 1).unwrap() {
                Erasure::Pending if self.wal.is_erasure_blocked(stored + 1) => return,
                Erasure::Pending => self.append(),
                Erasure::Failed(why) => return assert_ne!(self.space, Space::Enough, "{why}"),
                Erasure::Done => return,
            }
        }
    }

    fn check_erasure(&self, erasure: &Erasure, stored: u64) {
        match erasure {
            Erasure::Done => assert_eq!(self.wal.first_index(), stored + 1),
            Erasure::Failed(why) => assert_ne!(self.space, Space::Enough, "{why}"),
            Erasure::Pending => panic!("`erase` waits"),
        }
    }
}
