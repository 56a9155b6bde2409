//! Ends the background work in the middle of a write, so that the write can spill (`mvcc::logged_spills`).

use std::time::Instant;

use super::Maintainer;
use crate::error::Error;
use crate::mvcc::{BackgroundWriteDone, Write};

impl Maintainer {
    /// Moves all changes from memory to the file, and publishes nothing. The owner passes the result of the background
    /// write in progress, or has dropped a checkpoint that has not run. The next step reports that result.
    ///
    /// `pace` and the errors are as in [`Checkpoint::run`](crate::Checkpoint::run). After any spill, the owner calls
    /// [`Store::discard_incomplete_changes`](crate::Store::discard_incomplete_changes) when it has published.
    pub fn spill(
        &mut self,
        write: &mut Write<'_>,
        written: Option<Result<BackgroundWriteDone, Error>>,
        now: Instant,
        pace: &mut dyn FnMut(u64),
    ) -> Result<(), Error> {
        let store = write.store_mut();
        if let Some(written) = written {
            *self.completed_by_spill = Some(self.complete_write_unpublished(store, written, now)?);
        } else if self.is_writing {
            self.is_writing = false;
            self.schedule.dropped();
        }
        while self.is_swapping {
            self.swap_unpublished(store)?;
        }
        write.spill(pace)
    }
}
