//! Decides the contents, the segment and the padding of the next frame, and creates its write.

use std::sync::Arc;

use mutants::fault;

use super::in_flight::{Encoding, InFlight};
use super::{SegmentEnd, Wal, check_consecutive};
use crate::batch::{Batch, Entry, HardState, Position};
use crate::depth::Overlap;
use crate::encoding::{DeferredFrame, DeferredInput, FramePlan};
use crate::error::Error;
use crate::segment::frame::{self, FrameHeader};
use crate::segment::payload::Payload;
use crate::terms::runs;
use crate::write::{Frame, Timer, Write};

/// Encoding a frame of up to this length takes no longer than deferring it. It is never compressed.
const MAX_SHORT_FRAME_BYTES: u64 = 1 << 10;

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
enum Concurrency {
    Exclusive,
    Shared,
}

impl Content<'_> {
    pub(super) fn seal(before: Position) -> Self {
        Content { before, entries: &[], hard_state: None, seal: true }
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
        self.prepare_shared(&Arc::new(batch.entries.to_vec()), batch.hard_state)
    }

    /// Like [`Wal::prepare`], without a copy of the list of entries.
    #[doc(hidden)]
    pub fn prepare_shared(
        &mut self,
        entries: &Arc<Vec<Entry>>,
        hard_state: Option<HardState>,
    ) -> Result<Option<Write>, Error> {
        self.check_usable()?;
        self.collect_encoded();
        let content = self.content_of(&Batch { entries, hard_state })?;
        let header = self.next_header(&content);
        let bytes = header.frame_bytes();
        self.check_frame_size(bytes)?;
        if !self.in_flight.is_empty() {
            self.depth.record_demand();
            // Without another file descriptor, the batch waits for one that is in use.
            if !self.can_overlap(bytes) || self.tail.reserve_file(&*self.io, self.options.method).is_err() {
                return Ok(None);
            }
        }
        let (plan, previous_segment) = self.plan(header, hard_state, Concurrency::Shared)?;
        let previous = self.in_flight.back().and_then(InFlight::deferred).cloned();
        if previous.is_none() && bytes <= MAX_SHORT_FRAME_BYTES {
            return Ok(Some(self.encode_now(&plan, &content, previous_segment)));
        }
        let header = plan.header;
        let max_used_bytes = plan.max_used_bytes();
        let pads_for_overlap = plan.pads_for_overlap;
        let encoder = Arc::clone(&self.encoder);
        let entries = Arc::clone(entries);
        let input = DeferredInput { encoder, plan, entries, usage: self.tail.usage, previous };
        let frame = DeferredFrame::new(input, self.tail.take_buffer(bytes));
        self.tail.deferred_bytes += max_used_bytes;
        let encoding = Encoding::Deferred { frame: Arc::clone(&frame), max_used_bytes, pads_for_overlap };
        self.push_in_flight(header, &content, encoding, previous_segment);
        Ok(Some(self.tail.lend(Frame::Deferred(frame), Timer::start(&self.options, header.sequence))))
    }

    /// Encodes the next frame while no write is in flight.
    pub(super) fn encode_exclusive(&mut self, content: &Content<'_>) -> Result<Write, Error> {
        let header = self.next_header(content);
        self.check_frame_size(header.frame_bytes())?;
        let (plan, previous_segment) = self.plan(header, content.hard_state, Concurrency::Exclusive)?;
        Ok(self.encode_now(&plan, content, previous_segment))
    }

    /// Checks that the batch can follow the prepared ones.
    pub(super) fn content_of<'a>(&self, batch: &Batch<'a>) -> Result<Content<'a>, Error> {
        let mut before = self.in_flight.iter().rev().find_map(InFlight::last).unwrap_or(self.last);
        if let Some(first) = batch.entries.first() {
            let lowest = self.lowest_replaceable_index();
            let highest = before.index + 1;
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
        let starts_own_block = self.in_flight.back().is_none_or(InFlight::ends_at_block_boundary);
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
            // A deferred frame supplies its checksum later.
            previous: self
                .in_flight
                .back()
                .and_then(InFlight::encoded)
                .map_or(self.checksum, |frame| frame.checksum),
        }
    }

    /// Rotates first if the frame does not fit, and then also returns the end of the previous segment.
    fn plan(
        &mut self,
        mut header: FrameHeader,
        hard_state: Option<HardState>,
        concurrency: Concurrency,
    ) -> Result<(FramePlan, Option<SegmentEnd>), Error> {
        let bytes = header.frame_bytes();
        let mut previous_segment = None;
        if self.tail_closed || !self.tail.fits(bytes) {
            self.extend_next_segment(bytes)?;
            previous_segment = Some(self.rotate()?);
            header.segment = self.tail.id;
        }
        if self.replaces_log {
            header.oldest = self.tail.id;
        }
        let pads_for_overlap =
            concurrency == Concurrency::Shared && self.depth.wants_padding() && self.may_pad(bytes);
        fault!(WalFault::SharesBlocks, let pads_for_overlap = false);
        let skips_compression = self.compression.skips() && self.options.watch.cpu_shortage().is_set();
        let may_compress = bytes > MAX_SHORT_FRAME_BYTES && !skips_compression;
        Ok((FramePlan { header, hard_state, pads_for_overlap, may_compress }, previous_segment))
    }

    /// On a full disk the rest of this segment may be the only space left, so its last eighth is padded only if the
    /// next one is ready.
    fn may_pad(&self, frame_bytes: u64) -> bool {
        if self.tail.is_near_end(frame_bytes) {
            self.maintainer.is_ready()
        } else {
            !self.maintainer.shared.is_out_of_space()
        }
    }

    /// All earlier frames must be encoded.
    fn encode_now(
        &mut self,
        plan: &FramePlan,
        content: &Content<'_>,
        previous_segment: Option<SegmentEnd>,
    ) -> Write {
        let mut buffer = self.tail.take_buffer(plan.header.frame_bytes());
        let encoded = self.encoder.encode(plan, content.entries, self.tail.usage, &mut buffer);
        self.tail.usage = encoded.usage;
        self.push_in_flight(plan.header, content, Encoding::Done(encoded), previous_segment);
        self.tail.lend(Frame::Encoded(encoded, buffer), Timer::start(&self.options, plan.header.sequence))
    }

    fn push_in_flight(
        &mut self,
        header: FrameHeader,
        content: &Content<'_>,
        encoding: Encoding,
        previous_segment: Option<SegmentEnd>,
    ) {
        let overlap = match self.in_flight.front_mut() {
            None => Overlap::Exclusive,
            Some(oldest) => {
                if oldest.overlap == Overlap::Exclusive {
                    oldest.overlap = Overlap::Leading;
                }
                Overlap::Following
            }
        };
        self.in_flight.push_back(InFlight {
            header,
            hard_state: content.hard_state,
            runs: runs(content.entries).skip_while(|run| run.term == content.before.term).collect(),
            encoding,
            previous_segment,
            overlap,
            returned: false,
        });
    }
}
