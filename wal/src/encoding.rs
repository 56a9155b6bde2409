//! Encodes frames: copies and compresses their entries, and computes their checksums.
//!
//! Frames are encoded in order, but without access to the log. `log/README.md` says how deferred frames keep that order.

use std::mem;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use base::mutants::fault;
use base::thresholds::crossed;

use crate::batch::{Entry, HardState};
use crate::compression::CompressedBlock;
use crate::io::AlignedBuffer;
use crate::monitor::SyncMonitor;
use crate::options::Options;
use crate::segment::frame::{self, FrameHeader};
use crate::segment::payload::{Payload, PayloadEncoder};
use crate::segment::sector::{BLOCK_LANES, LaneWriter, SECTOR, block_offset, lane_bytes, offset_of};
use crate::sync::lock;
use crate::thresholds::{BUFFER_BYTES, PADDED_FRAME_BYTES, UNPADDED_DIVISOR};

/// How much of a segment is used.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Usage {
    /// Position after the last frame.
    pub(crate) end: u64,
    /// The bytes that compression has saved. They count as used: see `segment/README.md`.
    pub(crate) saved_bytes: u64,
    /// Lane bytes of the file.
    pub(crate) capacity: u64,
}

impl Usage {
    pub(crate) fn empty(file_bytes: u64) -> Self {
        Usage { end: 0, saved_bytes: 0, capacity: lane_bytes(file_bytes) }
    }

    pub(crate) fn used_bytes(self) -> u64 {
        frame::start_at(self.end) + self.saved_bytes
    }

    /// The padding with which a frame that fits ends at a block boundary.
    pub(crate) fn padding(self, frame_bytes: u64) -> u64 {
        let end = frame::start_at(self.end) + frame_bytes;
        end.next_multiple_of(BLOCK_LANES) - end
    }

    /// Whether so many more bytes would extend into the end of the segment, which padding spares.
    pub(crate) fn is_near_end(self, bytes: u64) -> bool {
        self.used_bytes() + bytes > self.capacity - self.capacity / UNPADDED_DIVISOR.get()
    }
}

/// Describes the frame in a write's buffer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Encoded {
    /// The file offset of the write.
    pub(crate) offset: u64,
    /// The length of the write, in whole blocks.
    pub(crate) bytes: usize,
    pub(crate) checksum: u32,
    /// The position after the previous frame.
    pub(crate) previous_end: u64,
    /// The usage of the segment after this frame.
    pub(crate) usage: Usage,
    /// Set if the frame is compressed.
    pub(crate) compression_time: Option<Duration>,
}

/// What the log decides about a frame. The frame must fit into the segment uncompressed.
pub(crate) struct FramePlan {
    /// As without compression and padding.
    pub(crate) header: FrameHeader,
    pub(crate) hard_state: Option<HardState>,
    /// Another write may overlap this one, so the frame must end at a block boundary.
    pub(crate) pads_for_overlap: bool,
    pub(crate) may_compress: bool,
}

/// The state that all frames of a log share.
pub(crate) struct FrameEncoder {
    pub(crate) payloads: Mutex<PayloadEncoder>,
    monitor: SyncMonitor,
    clock: fn() -> Instant,
}

impl FramePlan {
    /// The most by which the frame increases [`Usage::used_bytes`].
    pub(crate) fn max_used_bytes(&self) -> u64 {
        let plain_bytes = self.header.frame_bytes();
        // zstd adds less than this to incompressible data, and the next header may have to skip the rest of a sector.
        let max_bytes = plain_bytes + plain_bytes / 256 + 2 * frame::HEADER as u64;
        let may_be_padded = self.pads_for_overlap || max_bytes >= PADDED_FRAME_BYTES.get();
        if may_be_padded { max_bytes + BLOCK_LANES } else { max_bytes }
    }

    /// Pads long frames too. On a full disk the rest of this segment may be the only space left, so its end is padded
    /// only for concurrent writes.
    fn padding(&self, usage: Usage, frame_bytes: u64) -> u32 {
        let padding = usage.padding(frame_bytes);
        if self.pads_for_overlap {
            return padding as u32;
        }
        if frame_bytes < PADDED_FRAME_BYTES.get() {
            return 0;
        }
        if usage.is_near_end(frame_bytes + padding) {
            crossed!(UNPADDED_DIVISOR);
            return 0;
        }
        crossed!(PADDED_FRAME_BYTES, let padding = padding + BLOCK_LANES);
        padding as u32
    }
}

impl FrameEncoder {
    pub(crate) fn new(options: &Options) -> Arc<Self> {
        Arc::new(Self { payloads: Mutex::default(), monitor: options.watch.clone(), clock: options.clock })
    }

    /// Compresses, pads and encodes a frame. `buffer` starts with the block that contains `usage.end`.
    pub(crate) fn encode(
        &self,
        plan: &FramePlan,
        entries: &[Entry],
        usage: Usage,
        buffer: &mut AlignedBuffer,
    ) -> Encoded {
        let plain = Payload::plain(plan.hard_state, entries);
        let mut header = plan.header;
        let mut payload = plain;
        let mut payloads = lock(&self.payloads);

        // 1. Compress. The encoder returns the plain payload if that is not worth it.
        let mut compression_time = None;
        if plan.may_compress && payloads.filter.is_some() {
            let started = (self.clock)();
            payload = payloads.encode(plain);
            if payload.block.is_some() {
                compression_time = Some((self.clock)().saturating_duration_since(started));
            }
        }

        // 2. Check that the result fits. Incompressible data grows by a few bytes, and only the plain frame is sure to.
        let mut is_block_dropped = false;
        if let Some(CompressedBlock { begins_context, .. }) = payload.block {
            let compressed = FrameHeader {
                is_compressed: true,
                begins_context,
                payload_bytes: payload.length(),
                ..header
            };
            if usage.used_bytes() + compressed.frame_bytes() <= usage.capacity {
                header = compressed;
            } else {
                payload = plain;
                is_block_dropped = true;
            }
        }
        self.monitor.count_frame(plan.header.frame_bytes(), header.frame_bytes());

        // 3. Pad the frame, and copy it into the buffer.
        header.payload_bytes += plan.padding(usage, header.frame_bytes());
        let encoded = copy_frame(&header, &payload, usage, buffer);
        if is_block_dropped {
            // No later block may refer to one that is not stored.
            payloads.reset();
        }
        Encoded { compression_time, ..encoded }
    }
}

/// Copies a frame into the buffer, after the previous frame's part of the first block, and stamps its sectors.
fn copy_frame(
    header: &FrameHeader,
    payload: &Payload<'_>,
    usage: Usage,
    buffer: &mut AlignedBuffer,
) -> Encoded {
    let previous_end = usage.end;
    let position = frame::start_at(previous_end);
    let end = position + header.frame_bytes();
    assert!(end <= usage.capacity, "the log checked that the frame fits");

    let offset = block_offset(previous_end);
    // The last sector is completed with zeros and its stamp.
    let needed_bytes = (offset_of(end) - offset) as usize + SECTOR;
    if needed_bytes > buffer.len() {
        crossed!(BUFFER_BYTES, *buffer = AlignedBuffer::new(needed_bytes));
        buffer.resize(needed_bytes);
    }
    let mut lanes = LaneWriter::new(buffer.as_mut(), header.segment, offset, previous_end);
    lanes.zero_until(position);
    let checksum = header.write(&mut lanes, position, payload);
    let bytes = lanes.finish(previous_end);
    assert!(lane_bytes(offset + bytes as u64) <= usage.capacity, "a write does not lengthen its segment");

    let usage = Usage { end, saved_bytes: usage.saved_bytes + payload.saved_bytes(), ..usage };
    Encoded { offset, bytes, checksum, previous_end, usage, compression_time: None }
}

/// A frame that its own write encodes, or a later one.
pub(crate) struct DeferredFrame {
    /// Taken by the thread that encodes it.
    input: Mutex<Option<DeferredInput>>,
    buffer: Mutex<AlignedBuffer>,
    encoded: OnceLock<Encoded>,
}

pub(crate) struct DeferredInput {
    pub(crate) encoder: Arc<FrameEncoder>,
    pub(crate) plan: FramePlan,
    pub(crate) entries: Arc<Vec<Entry>>,
    /// After the frames that the log knows to be encoded.
    pub(crate) usage: Usage,
    /// The previous frame, if it is not among those. Its results replace `usage` and the header's previous checksum.
    pub(crate) previous: Option<Arc<DeferredFrame>>,
}

impl DeferredFrame {
    pub(crate) fn new(input: DeferredInput, buffer: AlignedBuffer) -> Arc<Self> {
        Arc::new(Self {
            input: Mutex::new(Some(input)),
            buffer: Mutex::new(buffer),
            encoded: OnceLock::new(),
        })
    }

    /// Encodes this frame and the earlier ones, or waits for a thread that is doing so.
    pub(crate) fn encode(&self) -> Encoded {
        *self.encoded.get_or_init(|| {
            let input = lock(&self.input).take().expect("no thread has panicked while it encoded the frame");
            let DeferredInput { encoder, mut plan, entries, mut usage, previous } = input;
            fault!(DriverFault::EncodesFramesOutOfOrder, let previous = previous.filter(|it| it.encoded().is_some()));
            if let Some(previous) = previous {
                let previous = previous.encode();
                usage = previous.usage;
                plan.header.previous_checksum = previous.checksum;
            }
            encoder.encode(&plan, &entries, usage, &mut lock(&self.buffer))
        })
    }

    /// Does not wait.
    pub(crate) fn encoded(&self) -> Option<Encoded> {
        self.encoded.get().copied()
    }

    /// For the frame's own write, after `encode`.
    pub(crate) fn take_buffer(&self) -> AlignedBuffer {
        mem::take(&mut lock(&self.buffer))
    }
}
