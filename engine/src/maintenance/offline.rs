//! A requested defragmentation of a store that serves nobody, on the caller's thread.

use std::time::{Duration, Instant};

use super::{BackgroundWriteOutcome, CheckpointPolicy, Maintainer, MaintenanceInput, READ_AHEAD_BYTES};
use crate::error::Error;
use crate::mvcc::Store;

/// The time that each step is taken to last. Nothing waits for it.
const STEP: Duration = Duration::from_millis(10);

impl Store {
    /// Runs all of [`Maintainer::defragment`], and closes the store. The settings of compression are unknown, so the
    /// values that are compressed get new dictionaries, and the others stay plain. Returns false if the disk was too
    /// full to erase everything.
    pub fn erase_offline(mut self, mut now: Instant) -> Result<bool, Error> {
        let progress = self.compress_only_compressed_values();
        let dirty_bytes = CheckpointPolicy::dirty_bytes_for(crate::process_memory());
        let policy = CheckpointPolicy { dirty_bytes, ..CheckpointPolicy::default() };
        let mut maintainer = Maintainer::new(policy, None, now);
        let mut input = MaintenanceInput::default();
        maintainer.defragment();
        while maintainer.is_defragmenting() {
            now += STEP;
            let output = maintainer.step(&mut self, input, &mut || now)?;
            if let Some(BackgroundWriteOutcome::NoSpace { error, .. }) = output.taken {
                return Err(error);
            }

            // This thread also does the work of the background threads.
            input = MaintenanceInput::default();
            if let Some(ahead) = output.read {
                input.read = Some(ahead.read(&self.reader().view(), READ_AHEAD_BYTES)?);
            }
            if let Some(write) = output.write {
                input.written = Some(write.run(&mut |_| ()));
            }
        }

        maintainer.finish(&mut self, input.written, now)?;
        self.restore_progress(progress);
        self.checkpoint_now()?;
        Ok(!maintainer.is_erasure_incomplete())
    }
}
