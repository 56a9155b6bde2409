//! Switches to the next segment, and back if its first write finds no space.

use std::path::PathBuf;
use std::time::Duration;

use base::mutants::fault;

use super::Wal;
use crate::error::Error;
use crate::io::Access;
use crate::maintenance::{Failure, Preallocated, republish};
use crate::recovery::SegmentInfo;
use crate::segment::header::SegmentHeader;
use crate::segment::sector::BLOCK;
use crate::sync::lock;
use crate::tail::Tail;

/// The end of the segment that a rotation has left.
pub(super) struct SegmentEnd {
    id: u64,
    path: PathBuf,
    position: u64,
}

impl Wal {
    /// Waits until the next segment is ready. Fails with [`Error::NoSegment`] if there is no space for it now, and with
    /// [`Error::Io`] for other reasons.
    pub fn await_segment(&mut self) -> Result<(), Error> {
        self.ensure_idle()?;
        let next = self.take_next_segment()?;
        self.maintainer.put(next);
        Ok(())
    }

    /// Rotates unless the tail segment accepts the frame, and then returns the end of the previous segment.
    pub(super) fn rotate_if_needed(&mut self, frame_bytes: u64) -> Result<Option<SegmentEnd>, Error> {
        if !self.tail_closed && self.tail.fits(frame_bytes) {
            return Ok(None);
        }
        self.extend_next_segment(frame_bytes)?;
        self.rotate(frame_bytes).map(Some)
    }

    /// Switches to the preallocated segment, and returns the end of the previous one. Writes nothing: the header goes
    /// out with the next frame.
    fn rotate(&mut self, frame_bytes: u64) -> Result<SegmentEnd, Error> {
        // The header describes the durable frames, so no other frame may follow them in the previous segment.
        assert!(self.in_flight.is_empty(), "the write that starts a segment runs alone");
        let next = self.take_segment_for(frame_bytes)?;
        let previous =
            SegmentEnd { id: self.tail.id, path: self.tail.path.clone(), position: self.tail.usage.end };
        let header = SegmentHeader {
            id: next.id,
            file_bytes: next.file_bytes,
            start: self.last,
            sequence: self.sequence + 1,
            oldest: self.segments[0].id,
            previous_end: previous.position,
            previous_checksum: self.checksum,
            hard_state: self.hard_state,
            metadata: self.metadata.clone(),
            is_written_alone: false,
            recycled: next.recycled,
        };

        let file = next.file.expect("a taken segment is open");
        self.tail.replace(next.id, next.path, file, next.file_bytes);
        self.tail.encode_header(&header);
        self.reset_compression();
        self.tail_closed = false;
        self.tail_has_space = true;
        self.segments.push_back(SegmentInfo::new(next.id, self.last));
        Ok(previous)
    }

    /// A segment is read without the earlier ones, whose last frames may be lost.
    fn reset_compression(&mut self) {
        fault!(
            WalFault::ContinuesContext,
            if self.tail_closed {
                return;
            }
        );
        lock(&self.encoder.payloads).reset();
    }

    /// Closes the tail segment after a write failed for lack of space. `README.md` in this folder says why.
    /// `previous_segment` is set if that write was the segment's first.
    pub(super) fn abandon_tail(&mut self, previous_segment: Option<SegmentEnd>) {
        self.counters.skipped_frames += 1;
        self.tail_closed = true;
        fault!(WalFault::OverwritesFailedFrame, self.tail_closed = previous_segment.is_some());
        let Some(previous) = previous_segment else { return };

        // The segment was not started, so the log ends in the previous one again.
        let unstarted = self.tail.id;
        self.tail.id = previous.id;
        self.tail.path = previous.path;
        self.tail.usage.end = previous.position;
        self.segments.pop_back();
        self.maintainer.recreate(unstarted);
    }

    /// Takes the next segment from maintenance, and waits for it if necessary. Its file is open.
    pub(super) fn take_next_segment(&mut self) -> Result<Preallocated, Error> {
        self.take_segment_for(0)
    }

    fn take_segment_for(&mut self, frame_bytes: u64) -> Result<Preallocated, Error> {
        // The watchdog for a stalled device sees this wait too.
        self.options.watch.begin((self.options.clock)());
        let taken = self.take_and_open(self.tail.id + 1, frame_bytes);
        self.options.watch.end(Duration::ZERO);
        taken.map_err(|failure| self.fail_for_next_segment(failure))
    }

    fn take_and_open(&mut self, id: u64, frame_bytes: u64) -> Result<Preallocated, Failure> {
        let (next, has_waited) = self.maintainer.take(id)?;
        self.republish_adopted(id)?;
        let next = self.open_next_segment(next, frame_bytes)?;
        if has_waited {
            self.counters.waits += 1;
        }
        Ok(next)
    }

    /// Makes the name of an earlier process's file durable, if opening the log has put that off.
    fn republish_adopted(&mut self, id: u64) -> Result<(), Failure> {
        let Some(dir) = self.adopted_in.take() else { return Ok(()) };
        let republished = republish(&*self.io, &dir, id);
        if republished.as_ref().is_err_and(Failure::is_transient) {
            // The file may have either name now.
            self.maintainer.recreate(id);
        }
        republished
    }

    /// Opens the file if it was closed. One that exceeds `ulimit -f` is shortened, unless that leaves less than the
    /// configured length or the frame. After a failure to open it, the segment stays ready.
    fn open_next_segment(
        &mut self,
        mut next: Preallocated,
        frame_bytes: u64,
    ) -> Result<Preallocated, Failure> {
        let allowed = base::files::max_file_bytes() / BLOCK as u64 * BLOCK as u64;
        let must_shorten = (self.options.segment_bytes..next.file_bytes).contains(&allowed)
            && frame_bytes <= Tail::max_frame_bytes(allowed);
        let file_bytes = if must_shorten { allowed } else { next.file_bytes };
        let opened = base::files::check_file_size(file_bytes).and_then(|()| match next.file.take() {
            Some(file) => Ok(file),
            None => self.io.open(&next.path, Access::Write, self.options.method),
        });
        match opened {
            Ok(file) => {
                next.file = Some(file);
                if must_shorten {
                    next.resize("truncate", file_bytes).inspect_err(|_| self.maintainer.recreate(next.id))?;
                }
                Ok(next)
            }
            Err(source) => {
                let failure = Failure::new("open", &next.path, source);
                self.maintainer.put(next);
                Err(failure)
            }
        }
    }
}
