//! The writes in flight: prepares frames in order, and takes their writes back in any order.
//!
//! The fields of [`Wal`] describe the durable frames, and its queue the later ones. A frame leaves the queue when it
//! and all earlier ones are written.

use std::io;
use std::mem;
use std::time::Duration;

use mutants::fault;

use super::{SegmentEnd, Wal, check_consecutive};
use crate::batch::{Batch, Entry, HardState, Position};
use crate::compression::CompressedBlock;
use crate::depth::{DepthPolicy, Overlap, WriteDepth};
use crate::error::Error;
use crate::poison::Poison;
use crate::segment::frame::{self, FrameHeader, PADDED_FRAME_BYTES};
use crate::segment::payload::Payload;
use crate::segment::sector::offset_of;
use crate::terms::runs;
use crate::write::{Encoded, Finished, Timer, Write};

/// A frame that is not yet reported as durable.
pub(super) struct InFlight {
    pub(super) header: FrameHeader,
    pub(super) hard_state: Option<HardState>,
    /// The first entry of each new term in the frame.
    runs: Vec<Position>,
    encoded: Encoded,
    /// If the frame starts a segment: the end of the previous one.
    pub(super) previous_segment: Option<SegmentEnd>,
    overlap: Overlap,
    /// Its write was taken back.
    returned: bool,
}

/// The contents of a frame.
#[derive(Clone, Copy)]
pub(super) struct Content<'a> {
    pub(super) before: Position,
    pub(super) entries: &'a [Entry],
    pub(super) hard_state: Option<HardState>,
    pub(super) seal: bool,
}

/// Whether another write may begin during a frame's write.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Concurrency {
    Exclusive,
    Shared,
}

impl Content<'_> {
    pub(super) fn seal(before: Position) -> Self {
        Content { before, entries: &[], hard_state: None, seal: true }
    }
}

impl InFlight {
    /// The log's last entry, if the frame has entries.
    fn last(&self) -> Option<Position> {
        let index = self.header.before.index + u64::from(self.header.entries);
        (self.header.entries > 0).then(|| Position { index, term: self.term_at(index) })
    }

    fn term_at(&self, index: u64) -> u64 {
        self.runs.iter().rfind(|run| run.index <= index).unwrap_or(&self.header.before).term
    }
}

impl Wal {
    /// Encodes a batch as the next frame, after all prepared ones, whose entries it may replace. The caller runs the
    /// write and passes it to [`Wal::complete`]. Until that reports the batch as durable, [`Wal::last_index`] and
    /// [`Wal::hard_state`] do not include it.
    ///
    /// Returns `None` if the batch must wait for a write in flight; call again after the next `complete`. With none in
    /// flight, it may wait for a segment and fail as [`Wal::append`] does. After an error the batch is not in the log.
    pub fn prepare(&mut self, batch: &Batch<'_>) -> Result<Option<Write>, Error> {
        self.check_usable()?;
        let content = self.content_of(batch)?;
        if !self.in_flight.is_empty() {
            let bytes = self.next_header(&content).frame_bytes();
            self.check_frame_size(bytes)?;
            self.depth.record_demand();
            // Without another file descriptor, the batch waits for one that is in use.
            if !self.can_overlap(bytes) || self.tail.reserve_file(&*self.io, self.options.method).is_err() {
                return Ok(None);
            }
        }
        self.encode(&content, Concurrency::Shared).map(Some)
    }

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

    /// Sets how many writes [`Wal::prepare`] allows in flight. The default is `WriteDepth::Fixed(1)`.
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

    /// Checks that the batch can follow the prepared ones.
    pub(super) fn content_of<'a>(&self, batch: &Batch<'a>) -> Result<Content<'a>, Error> {
        let mut before = self.in_flight.iter().rev().find_map(InFlight::last).unwrap_or(self.last);
        if let Some(first) = batch.entries.first() {
            let (lowest, highest) = (self.lowest_replaceable_index(), before.index + 1);
            if first.index < lowest || first.index > highest {
                return Err(Error::Order { found: first.index, lowest, highest });
            }
            check_consecutive(first.index, batch.entries)?;
            let index = first.index - 1;
            let newest_with_index = self
                .in_flight
                .iter()
                .rfind(|frame| frame.header.entries > 0 && frame.header.before.index < index);
            let term = newest_with_index.map_or_else(|| self.terms.at(index), |frame| frame.term_at(index));
            before = Position { index, term };
        }
        Ok(Content { before, entries: batch.entries, hard_state: batch.hard_state, seal: false })
    }

    /// Whether a frame can be written during those in flight. Recovery relies on the last two conditions.
    fn can_overlap(&self, frame_bytes: u64) -> bool {
        let starts_own_block = self.tail.is_at_block_boundary();
        fault!(WalFault::SharesBlocks, let starts_own_block = true);
        self.in_flight.len() < self.depth.depth()
            && self.out_of_space.is_none()
            && self.tail.fits(frame_bytes)
            && starts_own_block
            && self.in_flight.iter().all(|frame| frame.previous_segment.is_none())
    }

    fn next_header(&self, content: &Content<'_>) -> FrameHeader {
        let sequence = self.sequence + self.in_flight.len() as u64 + 1;
        let watermark = self.sequence;
        fault!(WalFault::OverstatesWatermark, let watermark = sequence - 1);
        FrameHeader {
            has_hard_state: content.hard_state.is_some(),
            seal: content.seal,
            is_compressed: false,
            begins_context: false,
            length: match content.seal {
                true => frame::SEAL_BYTES,
                false => Payload::plain(content.hard_state, content.entries).length(),
            },
            entries: content.entries.len() as u32,
            segment: self.tail.id,
            sequence,
            watermark,
            oldest: self.segments[0].id,
            before: content.before,
            previous: self.in_flight.back().map_or(self.checksum, |frame| frame.encoded.checksum),
        }
    }

    /// Encodes the next frame. Rotates first if it does not fit.
    pub(super) fn encode(&mut self, content: &Content<'_>, concurrency: Concurrency) -> Result<Write, Error> {
        let mut header = self.next_header(content);
        let bytes = header.frame_bytes();
        self.check_frame_size(bytes)?;
        let mut previous_segment = None;
        if self.tail_closed || !self.tail.fits(bytes) {
            self.extend_next_segment(bytes)?;
            previous_segment = Some(self.rotate()?);
            header.segment = self.tail.id;
        }
        if self.replaces_log {
            header.oldest = self.tail.id;
        }
        let encoded = self.encode_in_tail(&mut header, content, concurrency);
        let overlap = match self.in_flight.front_mut() {
            None => Overlap::Alone,
            Some(oldest) => {
                if oldest.overlap == Overlap::Alone {
                    oldest.overlap = Overlap::Leading;
                }
                Overlap::Following
            }
        };
        self.in_flight.push_back(InFlight {
            header,
            hard_state: content.hard_state,
            runs: runs(content.entries).skip_while(|run| run.term == content.before.term).collect(),
            encoded,
            previous_segment,
            overlap,
            returned: false,
        });
        Ok(self.tail.lend(encoded, Timer::start(&self.options, header.sequence)))
    }

    /// Compresses, pads and encodes a frame that fits into the tail uncompressed, and completes its header.
    fn encode_in_tail(
        &mut self,
        header: &mut FrameHeader,
        content: &Content<'_>,
        concurrency: Concurrency,
    ) -> Encoded {
        let (plain, plain_bytes) =
            (Payload::plain(content.hard_state, content.entries), header.frame_bytes());
        let mut payloads = mem::take(&mut self.payloads);
        let mut payload = payloads.encode(plain);
        let mut is_block_dropped = false;
        if let Some(CompressedBlock { begins_context, .. }) = payload.block {
            let compressed =
                FrameHeader { is_compressed: true, begins_context, length: payload.length(), ..*header };
            // Incompressible data grows by a few bytes.
            is_block_dropped = !self.tail.fits(compressed.frame_bytes());
            if is_block_dropped { payload = plain } else { *header = compressed }
        }
        self.options.watch.count_frame(plain_bytes, header.frame_bytes());
        header.length += self.padding(header.frame_bytes(), concurrency);
        let encoded = self.tail.encode(header, &payload);
        if is_block_dropped {
            payloads.reset();
        }
        self.payloads = payloads;
        encoded
    }

    /// Pads long frames, and those that another write may overlap. On a full disk the rest of this segment may be the
    /// only space left, so its last eighth is padded only for concurrent writes, and only if the next one is ready.
    fn padding(&self, frame_bytes: u64, concurrency: Concurrency) -> u32 {
        let padding = self.tail.padding(frame_bytes);
        let is_near_end = self.tail.reaches_last_eighth(frame_bytes + u64::from(padding));
        let for_length = frame_bytes >= PADDED_FRAME_BYTES && !is_near_end;
        let for_overlap = concurrency == Concurrency::Shared
            && self.depth.wants_padding()
            && if is_near_end { self.maintainer.is_ready() } else { !self.maintainer.is_out_of_space() };
        fault!(WalFault::SharesBlocks, let for_overlap = false);
        if for_length || for_overlap { padding } else { 0 }
    }

    pub(super) fn complete_finished(&mut self, write: Finished) -> Result<usize, Error> {
        let offset = write.encoded.offset;
        let frame = self.in_flight.iter_mut().find(|frame| frame.encoded == write.encoded);
        let frame = frame.expect("this log prepared the write");
        frame.returned = true;
        let (latency, overlap) = (write.latency, frame.overlap);
        let mut result = self.failed.as_ref().map_or(Ok(()), |failed| Err(failed.repeat()));
        match self.tail.take_back(write) {
            _ if result.is_err() => {}
            Ok(()) => {
                self.counters.latency.record(latency);
                self.depth.record(latency, overlap);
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
        self.tail.end = first.encoded.previous_end;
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
        let InFlight { header, hard_state, runs, encoded, previous_segment, .. } = frame;
        (self.sequence, self.checksum, self.sealed) = (header.sequence, encoded.checksum, header.seal);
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
        self.maintainer.set_used_bytes(offset_of(encoded.end));
        if let Some(bytes) = self.tail.expected_unused_bytes(self.maintainer.wanted_bytes()) {
            self.maintainer.set_unused_bytes(bytes);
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
