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
    #[doc(hidden)]
    pub fn erase_offline(mut self, mut now: Instant) -> Result<bool, Error> {
        let progress = self.compress_only_compressed_values();
        let mut maintainer = Maintainer::new(CheckpointPolicy::default(), None, now);
        let mut input = MaintenanceInput::default();
        maintainer.defragment();
        while maintainer.is_defragmenting() {
            now += STEP;
            let output = maintainer.step(&mut self, input, &mut || now)?;
            if let Some(BackgroundWriteOutcome::NoSpace { error, .. }) = output.taken {
                return Err(error);
            }
            let read = output.read.map(|read| read.read(&self.reader().view(), READ_AHEAD_BYTES));
            input = MaintenanceInput {
                read: read.transpose()?,
                written: output.write.map(|write| write.run(&mut |_| ())),
                ..MaintenanceInput::default()
            };
        }
        maintainer.finish(&mut self, input.written, now)?;
        self.restore_progress(progress);
        self.checkpoint_now()?;
        Ok(!maintainer.is_erasure_incomplete())
    }
}
