//! The writes in flight: takes them back in any order.
//!
//! The fields of [`Wal`] describe the durable frames, and its queue the later ones. A frame leaves the queue when it
//! and all earlier ones are written.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use mutants::fault;

use super::{SegmentEnd, Wal};
use crate::batch::{HardState, Position};
use crate::depth::{DepthPolicy, Overlap, WriteDepth};
use crate::encoding::{DeferredFrame, Encoded};
use crate::error::Error;
use crate::poison::Poison;
use crate::segment::frame::FrameHeader;
use crate::segment::sector::{BLOCK_LANES, offset_of};
use crate::write::{Finished, Write};

/// A frame that is not yet reported as durable.
pub(super) struct InFlight {
    /// As planned: its length and its previous checksum may differ from the stored ones.
    pub(super) header: FrameHeader,
    pub(super) hard_state: Option<HardState>,
    /// The first entry of each new term in the frame.
    pub(super) runs: Vec<Position>,
    pub(super) encoding: Encoding,
    /// If the frame starts a segment: the end of the previous one.
    pub(super) previous_segment: Option<SegmentEnd>,
    pub(super) overlap: Overlap,
    /// Its write was taken back.
    pub(super) returned: bool,
}

/// What the log knows about the stored form of a frame. The deferred frames are always the newest ones.
pub(super) enum Encoding {
    Deferred { frame: Arc<DeferredFrame>, max_used_bytes: u64, pads_for_overlap: bool },
    Done(Encoded),
}

impl InFlight {
    /// The log's last entry, if the frame has entries.
    pub(super) fn last(&self) -> Option<Position> {
        let index = self.header.before.index + u64::from(self.header.entries);
        (self.header.entries > 0).then(|| Position { index, term: self.term_at(index) })
    }

    pub(super) fn encoded(&self) -> Option<Encoded> {
        if let Encoding::Done(encoded) = self.encoding { Some(encoded) } else { None }
    }

    pub(super) fn deferred(&self) -> Option<&Arc<DeferredFrame>> {
        if let Encoding::Deferred { frame, .. } = &self.encoding { Some(frame) } else { None }
    }

    /// Whether the next write certainly shares no block with this one.
    pub(super) fn ends_at_block_boundary(&self) -> bool {
        match self.encoding {
            Encoding::Deferred { pads_for_overlap, .. } => pads_for_overlap,
            Encoding::Done(encoded) => encoded.usage.end.is_multiple_of(BLOCK_LANES),
        }
    }

    pub(super) fn term_at(&self, index: u64) -> u64 {
        self.runs.iter().rfind(|run| run.index <= index).unwrap_or(&self.header.before).term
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
        self.in_flight.iter().map(|frame| frame.header.before.index + 1).fold(self.first_index(), u64::min)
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

    pub(super) fn complete_finished(&mut self, write: Finished) -> Result<usize, Error> {
        self.collect_encoded();
        let offset = write.encoded.offset;
        let frame = self.in_flight.iter_mut().find(|frame| frame.encoded() == Some(write.encoded));
        let frame = frame.expect("this log prepared the write");
        frame.returned = true;
        let latency = write.latency;
        let overlap = frame.overlap;
        let plain_bytes = frame.header.frame_bytes();
        let compression_time = write.encoded.compression_time;
        let mut result = self.failed.as_ref().map_or(Ok(()), |failed| Err(failed.repeat()));
        match self.tail.take_back(write) {
            _ if result.is_err() => {}
            Ok(()) => {
                self.counters.latency.record(latency);
                self.depth.record(latency, overlap);
                if self.depth.is_adaptive() {
                    self.compression.record(plain_bytes, compression_time, latency);
                }
            }
            Err(source) if is_out_of_space(&source) => self.out_of_space = Some(source),
            Err(source) => {
                let error = Error::Io { operation: "write", path: self.tail.path.clone(), offset, source };
                self.failed = Some(Poison::of(&error));
                result = Err(error);
            }
        }
        if result.is_ok() && self.out_of_space.is_none() {
            return Ok(self.advance());
        }
        if self.in_flight.iter().all(|frame| frame.returned) {
            result = result.and(self.forget_in_flight());
        }
        result.map(|()| 0)
    }

    /// After a failure, returns to the end of the durable frames. Fails if a write lacked space.
    fn forget_in_flight(&mut self) -> Result<(), Error> {
        let first = self.in_flight.drain(..).next().expect("a write has failed");
        self.tail.usage.end = first.encoded().expect("all writes have returned").previous_end;
        fault!(WalFault::ContinuesAfterFailure, self.failed = None);
        let Some(source) = self.out_of_space.take().filter(|_| self.failed.is_none()) else { return Ok(()) };
        let path = self.tail.path.clone();
        self.abandon_tail(first.previous_segment);
        Err(Error::NoSegment { operation: "write", path, source })
    }

    /// Adds the oldest frames to the durable log, as far as they are written. Returns their number.
    fn advance(&mut self) -> usize {
        fault!(WalFault::CompletesOutOfOrder, return self.advance_by(1));
        self.advance_by(self.in_flight.iter().take_while(|frame| frame.returned).count())
    }

    fn advance_by(&mut self, frames: usize) -> usize {
        for _ in 0..frames {
            let frame = self.in_flight.pop_front().expect("the frames were counted");
            self.record_durable(frame);
        }
        frames
    }

    fn record_durable(&mut self, frame: InFlight) {
        let last = frame.last();
        let encoded = frame.encoded().expect("a durable frame was encoded");
        let InFlight { header, hard_state, runs, previous_segment, .. } = frame;
        self.sequence = header.sequence;
        self.checksum = encoded.checksum;
        self.sealed = header.seal;
        self.hard_state = hard_state.or(self.hard_state);
        if let Some(last) = last {
            self.last = last;
            self.terms.truncate(header.before.index);
            self.terms.append(runs);
            self.segments.back_mut().expect("the tail segment is listed").extend(header.before, last.index);
        }
        self.counters.syncs += 1;
        self.counters.bytes += encoded.bytes as u64;
        self.counters.batches += u64::from(!header.seal);
        self.counters.entries += u64::from(header.entries);
        self.options.watch.set_durable(self.sequence);
        self.maintainer.shared.set_used_bytes(offset_of(encoded.usage.end));
        if let Some(bytes) = self.tail.expected_unused_bytes(self.maintainer.shared.wanted_bytes()) {
            self.maintainer.shared.set_unused_bytes(bytes);
        }
        // A release during the write is recorded only by a later frame.
        let recorded = self.released.partition_point(|&id| id < header.oldest);
        fault!(WalFault::ReleasesWithEarlierFrame, let recorded = self.released.len());
        if recorded > 0 {
            self.options.watch.set_oldest(header.oldest);
            self.maintainer.release(self.released.drain(..recorded));
        }
        if previous_segment.is_some() {
            self.counters.rotations += 1;
            self.grow_next_segment();
            self.maintainer.request(self.tail.id + 1);
        }
    }
}

/// Such an error does not mean that the device is faulty.
pub(super) fn is_out_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
