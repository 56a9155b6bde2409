//! The writes in flight: takes them back in any order.
//!
//! The fields of [`Wal`] describe the durable frames, and its queue the later ones. A frame leaves the queue when it
//! and all earlier ones are written.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use base::mutants::fault;

use super::Wal;
use super::rotate::SegmentEnd;
use crate::batch::{HardState, Position};
use crate::depth::{DepthPolicy, Overlap, WriteDepth};
use crate::encoding::{DeferredFrame, Encoded};
use crate::error::Error;
use crate::segment::frame::FrameHeader;
use crate::segment::sector::{BLOCK_LANES, offset_of};
use crate::write::{Finished, Write};

/// A frame that is not yet reported as durable.
pub(super) struct InFlight {
    /// As planned: its length and its previous checksum may differ from the stored ones.
    pub(super) header: FrameHeader,
    pub(super) hard_state: Option<HardState>,
    /// The first entry of each new term in the frame.
    pub(super) new_terms: Vec<Position>,
    pub(super) encoding: Encoding,
    /// If the frame starts a segment: the end of the previous one.
    pub(super) previous_segment: Option<SegmentEnd>,
    pub(super) overlap: Overlap,
    /// Its write was taken back.
    pub(super) has_returned: bool,
}

/// What the log knows about the stored form of a frame. The deferred frames are always the newest ones.
pub(super) enum Encoding {
    Deferred { frame: Arc<DeferredFrame>, max_used_bytes: u64, pads_for_overlap: bool },
    Done(Encoded),
}

impl InFlight {
    /// The log's last entry, if the frame has entries.
    pub(super) fn last(&self) -> Option<Position> {
        if self.header.entry_count == 0 {
            return None;
        }
        let index = self.header.before.index + u64::from(self.header.entry_count);
        Some(Position { index, term: self.term_at(index) })
    }

    pub(super) fn encoded(&self) -> Option<Encoded> {
        match self.encoding {
            Encoding::Deferred { .. } => None,
            Encoding::Done(encoded) => Some(encoded),
        }
    }

    pub(super) fn deferred(&self) -> Option<&Arc<DeferredFrame>> {
        match &self.encoding {
            Encoding::Deferred { frame, .. } => Some(frame),
            Encoding::Done(_) => None,
        }
    }

    pub(super) fn starts_segment(&self) -> bool {
        self.previous_segment.is_some()
    }

    /// Whether the next write certainly shares no block with this one.
    pub(super) fn ends_at_block_boundary(&self) -> bool {
        match self.encoding {
            Encoding::Deferred { pads_for_overlap, .. } => pads_for_overlap,
            Encoding::Done(encoded) => encoded.usage.end.is_multiple_of(BLOCK_LANES),
        }
    }

    pub(super) fn term_at(&self, index: u64) -> u64 {
        self.new_terms.iter().rfind(|first| first.index <= index).unwrap_or(&self.header.before).term
    }
}

impl Wal {
    /// Takes back a write that has run, in any order. Returns how many prepared batches, oldest first, have become
    /// durable through this call: 0 while an earlier one is in flight.
    ///
    /// Once a write has failed for lack of space, no more batches become durable, and the call that takes back the last
    /// write fails with [`Error::NoSegment`]. The log then forgets all batches that it has not reported as durable, and
    /// the caller may prepare them again. If the process exits before that, recovery may find some of them, as after a
    /// crash. Any other failure poisons the log.
    ///
    /// # Panics
    ///
    /// If another log prepared the write.
    pub fn complete(&mut self, write: Write) -> Result<usize, Error> {
        self.complete_finished(write.finish())
    }

    /// The number of prepared batches that are not yet reported as durable. It is 0 exactly if all writes were taken
    /// back.
    pub fn writes_in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// How many writes may be in flight at present: 1 to [`MAX_WRITES_IN_FLIGHT`](crate::MAX_WRITES_IN_FLIGHT).
    pub fn write_depth(&self) -> usize {
        self.depth.depth()
    }

    /// Sets how many writes [`Wal::prepare`] allows in flight. The default is `WriteDepth::Fixed(1)`. With an adaptive
    /// depth, the log of a member without a free core also skips compression while the device is faster than that.
    pub fn set_write_depth(&mut self, depth: WriteDepth) {
        self.depth = DepthPolicy::new(depth);
    }

    /// The median latency of the last few writes, or zero if there were none.
    pub fn write_latency(&self) -> Duration {
        self.depth.typical_latency()
    }

    /// The log's first index once the frames in flight are durable: one may replace entries that were since released.
    pub(super) fn lowest_replaceable_index(&self) -> u64 {
        let first_indexes = self.in_flight.iter().map(|frame| frame.header.before.index + 1);
        first_indexes.fold(self.first_index(), u64::min)
    }

    /// Takes the results of the frames that writes have encoded meanwhile.
    pub(super) fn collect_encoded(&mut self) {
        for in_flight in &mut self.in_flight {
            let Encoding::Deferred { frame, max_used_bytes, .. } = &in_flight.encoding else { continue };
            let Some(encoded) = frame.encoded() else { break };
            self.tail.usage = encoded.usage;
            self.tail.deferred_bytes -= max_used_bytes;
            in_flight.encoding = Encoding::Done(encoded);
        }
    }

    /// [`Wal::complete`] for a write that has ended.
    pub(super) fn complete_finished(&mut self, write: Finished) -> Result<usize, Error> {
        self.collect_encoded();
        let result = self.take_back(write);
        if result.is_ok() && self.out_of_space.is_none() {
            return Ok(self.advance());
        }

        // This write or an earlier one has failed. The log can go back only once no write uses its segment any more.
        let mut forgotten = Ok(());
        if self.in_flight.iter().all(|frame| frame.has_returned) {
            forgotten = self.forget_in_flight();
        }
        result?;
        forgotten?;
        Ok(0)
    }

    /// Takes back the file and the buffer of a write, and notes its result. Fails if the log is poisoned, by this write
    /// or earlier.
    fn take_back(&mut self, write: Finished) -> Result<(), Error> {
        let encoded = write.encoded;
        let latency = write.latency;
        let frame = self.in_flight.iter_mut().find(|frame| frame.encoded() == Some(encoded));
        let frame = frame.expect("this log prepared the write");
        frame.has_returned = true;
        let overlap = frame.overlap;
        let plain_bytes = frame.header.frame_bytes();

        let written = self.tail.take_back(write);
        self.check_not_poisoned()?;
        match written {
            Ok(()) => {
                self.counters.latency.record(latency);
                self.depth.record(latency, overlap);
                if self.depth.is_adaptive() {
                    self.compression.record(plain_bytes, encoded.compression_time, latency);
                }
            }
            Err(source) if is_out_of_space(&source) => self.out_of_space = Some(source),
            Err(source) => {
                let path = self.tail.path.clone();
                let error = Error::Io { operation: "write", path, offset: encoded.offset, source };
                return Err(self.poison_with(error));
            }
        }
        Ok(())
    }

    /// After a failure, returns to the end of the durable frames. Fails if a write lacked space.
    fn forget_in_flight(&mut self) -> Result<(), Error> {
        let oldest = self.in_flight.pop_front().expect("a write has failed");
        self.in_flight.clear();
        self.tail.usage.end = oldest.encoded().expect("all writes have returned").previous_end;
        fault!(WalFault::ContinuesAfterFailure, self.poison = None);

        let Some(source) = self.out_of_space.take() else { return Ok(()) };
        if self.poison.is_some() {
            // A poisoned log changes no more files.
            return Ok(());
        }
        let path = self.tail.path.clone();
        self.abandon_tail(oldest.previous_segment);
        Err(Error::NoSegment { operation: "write", path, source })
    }

    /// Adds the oldest frames to the durable log, as far as they are written. Returns their number.
    fn advance(&mut self) -> usize {
        // A written frame after an unwritten one must wait: after a crash, recovery would discard both.
        let written_frames = self.in_flight.iter().take_while(|frame| frame.has_returned).count();
        fault!(WalFault::CompletesOutOfOrder, let written_frames = 1);
        for _ in 0..written_frames {
            let frame = self.in_flight.pop_front().expect("the frames were counted");
            self.record_durable(frame);
        }
        written_frames
    }

    fn record_durable(&mut self, frame: InFlight) {
        let header = frame.header;
        let encoded = frame.encoded().expect("a durable frame was encoded");
        let starts_segment = frame.starts_segment();
        assert_eq!(header.sequence, self.sequence + 1, "frames become durable in order");
        assert_eq!(header.segment, self.tail.id, "all writes in flight are in the tail segment");

        self.sequence = header.sequence;
        self.checksum = encoded.checksum;
        self.sealed = header.is_seal;
        if frame.hard_state.is_some() {
            self.hard_state = frame.hard_state;
        }
        if let Some(last) = frame.last() {
            self.last = last;
            self.terms.truncate(header.before.index);
            self.terms.append(frame.new_terms);
            self.segments.back_mut().expect("the tail segment is listed").extend(header.before, last.index);
        }

        self.report_progress(&header, &encoded);
        self.retire_released(header.oldest);
        if starts_segment {
            self.counters.rotations += 1;
            self.grow_next_segment();
            // Recovery takes the next file as proof that this frame was durable, so it is not requested earlier.
            self.maintainer.request(self.tail.id + 1);
        }
    }

    /// Tells the counters, the monitor and maintenance about a durable frame.
    fn report_progress(&mut self, header: &FrameHeader, encoded: &Encoded) {
        self.counters.syncs += 1;
        self.counters.bytes += encoded.bytes as u64;
        self.counters.entries += u64::from(header.entry_count);
        if !header.is_seal {
            self.counters.batches += 1;
        }
        self.options.watch.set_durable(self.sequence);

        let allocator = &self.maintainer.state;
        allocator.set_used_bytes(offset_of(encoded.usage.end));
        if let Some(bytes) = self.tail.expected_unused_bytes(allocator.wanted_bytes()) {
            allocator.set_unused_bytes(bytes);
        }
    }

    /// Passes the released segments to maintenance, as far as a durable frame says that they are before `oldest`.
    fn retire_released(&mut self, oldest: u64) {
        // A release during the write is recorded only by a later frame.
        let recorded = self.released.partition_point(|&id| id < oldest);
        fault!(WalFault::ReleasesWithEarlierFrame, let recorded = self.released.len());
        if recorded > 0 {
            // The scrub must know of the release before the files change, or it would report corruption.
            self.options.watch.set_oldest(oldest);
            self.maintainer.release(self.released.drain(..recorded));
        }
    }
}

/// Such an error does not mean that the device is faulty.
pub(super) fn is_out_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
