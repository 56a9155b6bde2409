//! Decides the contents and the padding of the next frame, and creates its write.

use std::sync::Arc;

use base::mutants::fault;
use base::thresholds::crossed;

use super::in_flight::{Encoding, InFlight};
use super::rotate::SegmentEnd;
use super::{Wal, check_consecutive};
use crate::batch::{Batch, Entry, HardState, Position};
use crate::depth::{MAX_WRITES_IN_FLIGHT, Overlap};
use crate::encoding::{DeferredFrame, DeferredInput, FramePlan};
use crate::error::Error;
use crate::segment::frame::{self, FrameHeader};
use crate::segment::payload::Payload;
use crate::terms::runs;
use crate::thresholds::{MAX_SHORT_FRAME_BYTES, MIN_COMPRESSION_PERCENT};
use crate::write::{OutgoingFrame, Timer, Write};

/// The contents of a frame.
#[derive(Clone, Copy)]
pub(super) struct Content<'a> {
    /// The entry that `entries` follow.
    before: Position,
    entries: &'a [Entry],
    pub(super) hard_state: Option<HardState>,
    is_seal: bool,
}

/// Whether another write may begin during a frame's write.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Concurrency {
    Exclusive,
    MayOverlap,
}

impl<'a> Content<'a> {
    pub(super) fn batch(before: Position, entries: &'a [Entry], hard_state: Option<HardState>) -> Self {
        Content { before, entries, hard_state, is_seal: false }
    }

    pub(super) fn seal(before: Position) -> Self {
        Content { before, entries: &[], hard_state: None, is_seal: true }
    }

    /// Without compression, and without padding to a block boundary.
    fn payload_bytes(&self) -> u32 {
        if self.is_seal { frame::SEAL_BYTES } else { Payload::plain(self.hard_state, self.entries).length() }
    }
}

impl Wal {
    /// Makes a batch the next frame, after all prepared ones, whose entries it may replace. The caller runs the
    /// write and passes it to [`Wal::complete`]. Until that reports the batch as durable, [`Wal::last_index`] and
    /// [`Wal::hard_state`] do not include it.
    ///
    /// Returns `None` if the batch must wait for a write in flight; call again after the next `complete`. With none in
    /// flight, it may wait for a segment and fail as [`Wal::append`] does. After an error the batch is not in the log.
    pub fn prepare(&mut self, batch: &Batch<'_>) -> Result<Option<Write>, Error> {
        self.ensure_usable()?;
        if self.in_flight.is_empty() {
            self.check_no_other_writer()?;
        } else if !self.continues_without_pause() {
            return Ok(None);
        }
        self.prepare_frame(&Arc::new(batch.entries.to_vec()), batch.hard_state)
    }

    /// Like [`Wal::prepare`], without a copy of the list of entries, and without waiting for a read. So it also
    /// returns `None` after a pause: call [`Wal::append`] when no write is in flight, which checks the files first.
    pub fn prepare_shared(
        &mut self,
        entries: &Arc<Vec<Entry>>,
        hard_state: Option<HardState>,
    ) -> Result<Option<Write>, Error> {
        self.ensure_usable()?;
        if !self.continues_without_pause() {
            return Ok(None);
        }
        self.prepare_frame(entries, hard_state)
    }

    fn prepare_frame(
        &mut self,
        entries: &Arc<Vec<Entry>>,
        hard_state: Option<HardState>,
    ) -> Result<Option<Write>, Error> {
        self.collect_encoded();
        let content = self.content_of(&Batch { entries, hard_state })?;
        let header = self.next_header(&content)?;
        let frame_bytes = header.frame_bytes();

        if !self.in_flight.is_empty() {
            self.depth.record_demand();
            if !self.can_overlap(frame_bytes) {
                return Ok(None);
            }
            // Without another file descriptor, the batch waits for one that is in use.
            if self.tail.reserve_file(&*self.io, self.options.method).is_err() {
                return Ok(None);
            }
        }

        let previous_segment = self.rotate_if_needed(frame_bytes)?;
        let plan = self.plan(header, hard_state, Concurrency::MayOverlap);
        // Frames are encoded in order, so a frame after a deferred one is deferred too.
        let write = if frame_bytes <= MAX_SHORT_FRAME_BYTES.get() && self.newest_deferred().is_none() {
            self.encode_now(&plan, &content, previous_segment)
        } else {
            crossed!(MAX_SHORT_FRAME_BYTES, let plan = FramePlan { hard_state: None, ..plan });
            self.defer_encoding(plan, &content, Arc::clone(entries), previous_segment)
        };
        Ok(Some(write))
    }

    /// Checks that the batch can follow the prepared ones.
    pub(super) fn content_of<'a>(&self, batch: &Batch<'a>) -> Result<Content<'a>, Error> {
        let last = self.in_flight.iter().rev().find_map(InFlight::last).unwrap_or(self.last);
        let Some(first) = batch.entries.first() else {
            return Ok(Content::batch(last, batch.entries, batch.hard_state));
        };
        let lowest = self.lowest_replaceable_index();
        let highest = last.index + 1;
        if first.index < lowest || first.index > highest {
            return Err(Error::Order { found: first.index, lowest, highest });
        }
        check_consecutive(first.index, batch.entries)?;

        let index = first.index - 1;
        let before = Position { index, term: self.prepared_term_at(index) };
        Ok(Content::batch(before, batch.entries, batch.hard_state))
    }

    /// The term at an index once the frames in flight are durable.
    fn prepared_term_at(&self, index: u64) -> u64 {
        let writes_index =
            |frame: &&InFlight| frame.header.entry_count > 0 && frame.header.before.index < index;
        match self.in_flight.iter().rfind(writes_index) {
            Some(newest) => newest.term_at(index),
            None => self.terms.at(index),
        }
    }

    /// The header of the next frame, as it is in the tail segment without compression and padding. Fails if no segment
    /// can hold the frame.
    pub(super) fn next_header(&self, content: &Content<'_>) -> Result<FrameHeader, Error> {
        let sequence = self.sequence + self.in_flight.len() as u64 + 1;
        let watermark = self.sequence;
        fault!(WalFault::OverstatesWatermark, let watermark = sequence - 1);
        let previous_checksum = match self.in_flight.back().and_then(InFlight::encoded) {
            Some(previous) => previous.checksum,
            // If the previous frame is deferred, `DeferredFrame::encode` replaces this value.
            None => self.checksum,
        };
        let header = FrameHeader {
            has_hard_state: content.hard_state.is_some(),
            is_seal: content.is_seal,
            is_compressed: false,
            begins_context: false,
            payload_bytes: content.payload_bytes(),
            entry_count: content.entries.len() as u32,
            segment: self.tail.id,
            sequence,
            watermark,
            oldest: self.segments[0].id,
            before: content.before,
            previous_checksum,
        };
        self.check_frame_size(header.frame_bytes())?;
        Ok(header)
    }

    /// Whether a frame can be written during those in flight.
    fn can_overlap(&self, frame_bytes: u64) -> bool {
        if self.in_flight.len() >= self.depth.depth() || self.out_of_space.is_some() {
            return false;
        }
        // Recovery relies on these rules: no two writes in flight share a block, and the write that starts a segment
        // runs alone.
        let starts_own_block = self.in_flight.back().is_none_or(InFlight::ends_at_block_boundary);
        fault!(WalFault::SharesBlocks, let starts_own_block = true);
        starts_own_block
            && self.tail.fits(frame_bytes)
            && !self.in_flight.iter().any(InFlight::starts_segment)
    }

    /// Decides the padding and the compression of a frame that fits into the tail segment.
    pub(super) fn plan(
        &self,
        mut header: FrameHeader,
        hard_state: Option<HardState>,
        concurrency: Concurrency,
    ) -> FramePlan {
        // The log may have rotated since the header was made.
        header.segment = self.tail.id;
        if self.replaces_log {
            header.oldest = self.tail.id;
        }

        let frame_bytes = header.frame_bytes();
        let pads_for_overlap =
            concurrency == Concurrency::MayOverlap && self.depth.wants_padding() && self.may_pad(frame_bytes);
        fault!(WalFault::SharesBlocks, let pads_for_overlap = false);
        let skips_compression = self.compression.skips() && self.options.watch.cpu_shortage().is_set();
        if skips_compression {
            crossed!(MIN_COMPRESSION_PERCENT);
        }
        let may_compress = frame_bytes > MAX_SHORT_FRAME_BYTES.get() && !skips_compression;
        FramePlan { header, hard_state, pads_for_overlap, may_compress }
    }

    /// On a full disk the rest of this segment may be the only space left, so its end is padded only if the
    /// next one is ready.
    fn may_pad(&self, frame_bytes: u64) -> bool {
        if self.tail.is_near_end(frame_bytes) {
            self.maintainer.is_ready()
        } else {
            !self.maintainer.state.is_out_of_space()
        }
    }

    /// Encodes a frame, queues it as in flight, and returns its write. All earlier frames must be encoded.
    pub(super) fn encode_now(
        &mut self,
        plan: &FramePlan,
        content: &Content<'_>,
        previous_segment: Option<SegmentEnd>,
    ) -> Write {
        let mut buffer = self.tail.take_buffer(plan.header.frame_bytes());
        let encoded = self.encoder.encode(plan, content.entries, self.tail.usage, &mut buffer);
        self.tail.usage = encoded.usage;
        self.push_in_flight(plan.header, content, Encoding::Done(encoded), previous_segment);

        let timer = Timer::start(&self.options, plan.header.sequence);
        self.tail.new_write(OutgoingFrame::Encoded(encoded, buffer), timer)
    }

    /// Like `encode_now`, but the write encodes the frame. Until then, the frame counts with its greatest length.
    fn defer_encoding(
        &mut self,
        plan: FramePlan,
        content: &Content<'_>,
        entries: Arc<Vec<Entry>>,
        previous_segment: Option<SegmentEnd>,
    ) -> Write {
        let header = plan.header;
        let max_used_bytes = plan.max_used_bytes();
        let pads_for_overlap = plan.pads_for_overlap;
        let input = DeferredInput {
            encoder: Arc::clone(&self.encoder),
            plan,
            entries,
            usage: self.tail.usage,
            previous: self.newest_deferred().cloned(),
        };
        let frame = DeferredFrame::new(input, self.tail.take_buffer(header.frame_bytes()));
        self.tail.deferred_bytes += max_used_bytes;
        let encoding = Encoding::Deferred { frame: Arc::clone(&frame), max_used_bytes, pads_for_overlap };
        self.push_in_flight(header, content, encoding, previous_segment);

        let timer = Timer::start(&self.options, header.sequence);
        self.tail.new_write(OutgoingFrame::Deferred(frame), timer)
    }

    /// The newest frame in flight, if it is deferred.
    fn newest_deferred(&self) -> Option<&Arc<DeferredFrame>> {
        self.in_flight.back()?.deferred()
    }

    fn push_in_flight(
        &mut self,
        header: FrameHeader,
        content: &Content<'_>,
        encoding: Encoding,
        previous_segment: Option<SegmentEnd>,
    ) {
        // Recovery looks no further back for a torn frame.
        assert!(self.in_flight.len() < MAX_WRITES_IN_FLIGHT, "the depth limits the writes in flight");
        let overlap = match self.in_flight.front_mut() {
            None => Overlap::Exclusive,
            Some(oldest) => {
                if oldest.overlap == Overlap::Exclusive {
                    oldest.overlap = Overlap::Leading;
                }
                Overlap::Following
            }
        };
        let new_terms = runs(content.entries).skip_while(|run| run.term == content.before.term).collect();
        self.in_flight.push_back(InFlight {
            header,
            hard_state: content.hard_state,
            new_terms,
            encoding,
            previous_segment,
            overlap,
            has_returned: false,
        });
    }
}
