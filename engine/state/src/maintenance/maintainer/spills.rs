//! The maintainer's part in the spills of a batch (`apply/spills.rs`). It has all the waits that they need.

use std::time::Duration;

use engine::{Store, Write};

use super::Maintainer;

/// The time between two attempts to spill on a full disk.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

impl Maintainer {
    /// Completes the background write in progress, and moves all changes from memory to the file. `on_chunk` is called
    /// whenever a part of them is written.
    pub(crate) fn spill(
        &mut self,
        write: &mut Write<'_>,
        on_chunk: &mut dyn FnMut(u64),
    ) -> Result<(), engine::Error> {
        // The log's progress is reported only between batches, so a held checkpoint would never start.
        self.held_checkpoint = None;
        let written = self.writer.wait();
        #[cfg(feature = "testing")]
        let written = written.or_else(|| Some(self.inline.take_write()?.run(&mut |_| ())));
        self.engine.spill(write, written, (self.clock)(), on_chunk)
    }

    /// For a batch that cannot continue until the disk has space.
    pub(crate) fn pause_before_next_spill(&self) {
        std::thread::sleep(RETRY_INTERVAL);
    }

    /// The most changes that may stay in memory while the disk has no space for them: half of the process's memory, but
    /// at least what writes that free space may always take.
    pub(crate) fn max_unspilled_bytes(&mut self, store: &Store) -> usize {
        let memory = self.memory_follower.as_mut().map_or(u64::MAX, |follower| follower.read_now());
        let half = usize::try_from(memory / 2).unwrap_or(usize::MAX);
        half.max(self.full_bytes.saturating_mul(2)).min(2 * store.max_dirty_bytes())
    }
}
