//! Appends one batch at a time, and retries it in the next segment if the disk is full.

use super::Wal;
use super::in_flight::is_out_of_space;
use super::prepare::Content;
use crate::batch::Batch;
use crate::error::Error;

/// An append tries at most this many segments: the current one, the preallocated one, and one allocated for it.
const MAX_SEGMENT_ATTEMPTS: u32 = 3;

impl Wal {
    /// Makes a batch durable with one write. When this returns `Ok`, the batch survives a power cut. An empty batch
    /// writes nothing.
    ///
    /// After a fatal error ([`Error::is_fatal`]), the batch may or may not be durable, and the log accepts nothing
    /// more. After any other error the batch is not part of the log, with one exception: if its write failed for lack
    /// of space ([`Error::NoSegment`] from a `write`) and the process exits before the next append, recovery may find
    /// it, as after a crash during an append.
    pub fn append(&mut self, batch: &Batch<'_>) -> Result<(), Error> {
        self.check_idle()?;
        if batch.entries.is_empty() && batch.hard_state.is_none() {
            return Ok(());
        }
        self.write(&self.content_of(batch)?)
    }

    /// Starts an append, and returns while the device is still writing if the system supports that. The batch is
    /// durable and part of the log once [`Wal::finish`] returns `Ok`; until then the accessors report the previous
    /// state. One append is in flight at a time: any other operation finishes it first.
    ///
    /// After an error nothing was started. Finish on the same thread: the kernel may cancel the writes of a thread that
    /// exits.
    pub fn begin(&mut self, batch: &Batch<'_>) -> Result<(), Error> {
        self.check_idle()?;
        if batch.entries.is_empty() && batch.hard_state.is_none() {
            return Ok(());
        }
        let mut write = self.encode_exclusive(&self.content_of(batch)?)?;
        if !write.start() {
            write.wait();
        }
        self.begun = Some((write, batch.entries.to_vec()));
        Ok(())
    }

    /// Whether the append that [`Wal::begin`] started is still in flight. Does not block. The write's latency is
    /// measured up to the first call that finds it complete, so the caller should poll regularly while it does other
    /// work.
    pub fn is_writing(&mut self) -> bool {
        self.begun.as_mut().is_some_and(|(write, _)| !write.has_ended())
    }

    /// Waits for the append in flight, if any, and returns the result as [`Wal::append`] would.
    pub fn finish(&mut self) -> Result<(), Error> {
        self.check_usable()
    }

    /// Writes a frame that confirms that all earlier frames are durable, unless the last frame is already a seal. After
    /// that, recovery cannot mistake lost sectors of the last batch for a torn write. Call it when the log is idle, and
    /// before closing. It also records a pending release.
    pub fn seal(&mut self) -> Result<(), Error> {
        self.check_idle()?;
        if self.sealed && self.released.is_empty() {
            return Ok(());
        }
        self.write(&Content::seal(self.last))
    }

    /// Seals and closes. After [`Wal::grow_segments`], it first waits until unneeded files are removed.
    pub fn close(mut self) -> Result<(), Error> {
        self.seal()?;
        if self.grown_segment_bytes.is_some() {
            self.maintainer.finish();
        }
        Ok(())
    }

    /// Finishes the append that [`Wal::begin`] started, and fails if the log is poisoned.
    pub(super) fn check_usable(&mut self) -> Result<(), Error> {
        let Some((write, entries)) = self.begun.take() else {
            return self.failed.as_ref().map_or(Ok(()), |failed| Err(failed.repeat()));
        };
        let write = write.finish();
        if !write.result.as_ref().is_err_and(is_out_of_space) {
            return self.complete_finished(write).map(drop);
        }
        let header = self.in_flight[0].header;
        let hard_state = self.in_flight[0].hard_state;
        match self.complete_finished(write) {
            Err(Error::NoSegment { .. }) => {
                self.write(&Content { before: header.before, entries: &entries, hard_state, seal: false })
            }
            completed => completed.map(drop),
        }
    }

    /// Like `check_usable`, for operations that need the log to themselves.
    pub(super) fn check_idle(&mut self) -> Result<(), Error> {
        self.check_usable()?;
        assert!(self.in_flight.is_empty(), "the caller has completed its prepared writes");
        Ok(())
    }

    pub(super) fn write(&mut self, content: &Content<'_>) -> Result<(), Error> {
        let mut segments = 1;
        loop {
            let write = self.encode_exclusive(content)?;
            match self.complete(write) {
                Err(Error::NoSegment { .. }) if segments < MAX_SEGMENT_ATTEMPTS => segments += 1,
                completed => return completed.map(drop),
            }
        }
    }
}
