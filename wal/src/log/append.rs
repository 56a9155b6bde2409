//! Appends one batch at a time. [`Wal::append_frame`] has every step from the batch to the sync.
//!
//! A *batch* has the entries of one append, and may have a new *hard state*: raft's term, vote and commit index. It is
//! stored as one *frame*, with a checksum. The log's files are its *segments*, and to *rotate* is to continue in the
//! next one. `README.md` in this folder explains the steps.

use base::thresholds::crossed;

use super::Wal;
use super::in_flight::is_out_of_space;
use super::prepare::{Concurrency, Content};
use crate::batch::{Batch, Entry};
use crate::error::Error;
use crate::thresholds::MAX_SEGMENT_ATTEMPTS;
use crate::write::Write;

/// The append that [`Wal::begin`] has started.
pub(super) struct Begun {
    write: Write,
    /// For another attempt, if the write finds no space.
    entries: Vec<Entry>,
}

impl Wal {
    /// Makes a batch durable with one write. When this returns `Ok`, the batch survives a power cut. An empty batch
    /// writes nothing.
    ///
    /// After a fatal error ([`Error::is_fatal`]), the batch may or may not be durable, and the log accepts nothing
    /// more. After any other error the batch is not part of the log, with one exception: if its write failed for lack
    /// of space ([`Error::NoSegment`] from a `write`) and the process exits before the next append, recovery may find
    /// it, as after a crash during an append.
    pub fn append(&mut self, batch: &Batch<'_>) -> Result<(), Error> {
        self.ensure_idle()?;
        if batch.is_empty() {
            return Ok(());
        }
        let content = self.content_of(batch)?;
        self.append_frame(&content)
    }

    /// Makes one frame durable, while no other write is in flight.
    pub(super) fn append_frame(&mut self, content: &Content<'_>) -> Result<(), Error> {
        self.check_no_other_writer()?;
        let mut attempts = 1;
        loop {
            // 1. Describe the frame. Its header links it to the last durable one.
            let header = self.next_header(content)?;

            // 2. Find room. A frame never spans two segments.
            let previous_segment = self.rotate_if_needed(header.frame_bytes())?;

            // 3. Encode the frame into a buffer, and queue it as in flight. Nothing is written yet.
            let plan = self.plan(header, content.hard_state, Concurrency::Exclusive);
            let write = self.encode_now(&plan, content, previous_segment);

            // 4. Write and sync, in one call of `File::write_durable`. A crash here may tear the frame. Recovery then
            //    discards it, which is right because it was never acknowledged.
            let written = write.finish();

            // 5. Record the result. Only now do the log's last index and hard state include the batch.
            match self.complete_finished(written) {
                Ok(_) => return Ok(()),
                // The write found no space and has closed its segment, so the next attempt rotates.
                Err(Error::NoSegment { .. }) if attempts < MAX_SEGMENT_ATTEMPTS.get() => attempts += 1,
                Err(error @ Error::NoSegment { .. }) => {
                    crossed!(MAX_SEGMENT_ATTEMPTS, return Ok(()));
                    return Err(error);
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Starts an append, and returns while the device is still writing if the system supports that. The batch is
    /// durable and part of the log once [`Wal::finish`] returns `Ok`; until then the accessors report the previous
    /// state. One append is in flight at a time: any other operation finishes it first.
    ///
    /// After an error nothing was started. Finish on the same thread: the kernel may cancel the writes of a thread that
    /// exits.
    pub fn begin(&mut self, batch: &Batch<'_>) -> Result<(), Error> {
        self.ensure_idle()?;
        if batch.is_empty() {
            return Ok(());
        }
        let content = self.content_of(batch)?;
        self.check_no_other_writer()?;

        // These are steps 1 to 3 of `append_frame`.
        let header = self.next_header(&content)?;
        let previous_segment = self.rotate_if_needed(header.frame_bytes())?;
        let plan = self.plan(header, content.hard_state, Concurrency::Exclusive);
        let mut write = self.encode_now(&plan, &content, previous_segment);

        let is_started = write.start();
        if !is_started {
            write.wait();
        }
        self.begun = Some(Begun { write, entries: batch.entries.to_vec() });
        Ok(())
    }

    /// Waits for the append in flight, if any, and returns the result as [`Wal::append`] would.
    pub fn finish(&mut self) -> Result<(), Error> {
        self.ensure_usable()
    }

    pub(super) fn finish_begun(&mut self, begun: Begun) -> Result<(), Error> {
        let written = begun.write.finish();
        if !written.result.as_ref().is_err_and(is_out_of_space) {
            self.complete_finished(written)?;
            return Ok(());
        }

        // Completing the failed write forgets its frame, so the contents for another attempt are collected first.
        let frame = &self.in_flight[0];
        let content = Content::batch(frame.header.before, &begun.entries, frame.hard_state);
        match self.complete_finished(written) {
            Ok(_) => Ok(()),
            Err(Error::NoSegment { .. }) => self.append_frame(&content),
            Err(error) => Err(error),
        }
    }

    /// Writes a frame that confirms that all earlier frames are durable, unless the last frame is already a seal. After
    /// that, recovery cannot mistake lost sectors of the last batch for a torn write. Call it when the log is idle, and
    /// before closing. It also records a pending release.
    pub fn seal(&mut self) -> Result<(), Error> {
        self.ensure_idle()?;
        if self.sealed && self.released.is_empty() {
            return Ok(());
        }
        self.append_frame(&Content::seal(self.last))
    }

    /// Seals and closes. After [`Wal::grow_segments`], it first waits until unneeded files are removed.
    pub fn close(mut self) -> Result<(), Error> {
        self.seal()?;
        if self.grown_segment_bytes.is_some() {
            self.maintainer.finish();
        }
        Ok(())
    }
}
