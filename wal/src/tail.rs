//! The end of the log: the open segment, and a buffer with its last, partial block.

use std::path::PathBuf;

use mutants::fault;

use crate::batch::{Entry, HardState};
use crate::io::{AlignedBuffer, AsyncWrite, File};
use crate::segment::frame::{self, FrameHeader, PayloadArena};
use crate::segment::header::SegmentHeader;
use crate::segment::lanes::{ForeignSectors, Lanes, PART_BYTES};
use crate::segment::sector::{BLOCK, LANE, LaneWriter, SECTOR, lane_bytes, offset_of};

/// The initial buffer size. A larger batch grows the buffer permanently.
const BUFFER_BYTES: usize = 256 << 10;

/// Where the next frame goes.
pub(crate) struct Tail {
    pub(crate) id: u64,
    pub(crate) path: PathBuf,
    pub(crate) file: Box<dyn File>,
    /// Starts with the block at `base`, where the next write begins. A write in flight owns it.
    buffer: AlignedBuffer,
    write: Option<Write>,
    base: u64,
    /// Position after the last frame.
    pub(crate) end: u64,
    /// Lane bytes of the file.
    capacity: u64,
}

/// The state of a write that `begin_durable` started.
enum Write {
    InFlight(Box<dyn AsyncWrite>),
    /// The file could only write synchronously.
    Completed(std::io::Result<usize>),
}

/// A frame in the buffer, ready to be written.
#[derive(Clone, Copy)]
pub(crate) struct Encoded {
    /// File offset and length of the write.
    pub(crate) offset: u64,
    pub(crate) bytes: usize,
    pub(crate) checksum: u32,
    end: u64,
}

impl Tail {
    pub(crate) fn new(id: u64, path: PathBuf, file: Box<dyn File>, file_bytes: u64) -> Self {
        let buffer = AlignedBuffer::new(BUFFER_BYTES.min(file_bytes as usize));
        Self { id, path, file, buffer, write: None, base: 0, end: 0, capacity: lane_bytes(file_bytes) }
    }

    /// Continues after existing frames. `restore` fills the buffer with their last, partial block and returns its
    /// offset.
    pub(crate) fn resume(&mut self, end: u64, restore: impl FnOnce(&mut AlignedBuffer) -> u64) {
        self.base = restore(&mut self.buffer);
        self.end = end;
    }

    /// Switches to another file, and keeps the buffer.
    pub(crate) fn replace(&mut self, id: u64, path: PathBuf, file: Box<dyn File>, file_bytes: u64) {
        (self.id, self.path, self.file) = (id, path, file);
        (self.base, self.end, self.capacity) = (0, 0, lane_bytes(file_bytes));
    }

    pub(crate) fn fits(&self, frame_bytes: u64) -> bool {
        frame::start_at(self.end) + frame_bytes <= self.capacity
    }

    /// The padding for a frame that fits. Frames in the last eighth of a segment are not padded: on a full disk that
    /// may be the only space left.
    pub(crate) fn padding(&self, frame_bytes: u64) -> u32 {
        let start = frame::start_at(self.end);
        let padding = frame::padding(start, start + frame_bytes);
        let end = start + frame_bytes + u64::from(padding);
        if end <= self.capacity / 8 * 7 { padding } else { 0 }
    }

    /// Lane bytes after the last frame.
    pub(crate) fn remaining(&self) -> u64 {
        self.capacity.saturating_sub(frame::start_at(self.end))
    }

    pub(crate) fn max_frame_bytes(file_bytes: u64) -> u64 {
        lane_bytes(file_bytes) - LANE as u64
    }

    /// Encodes the segment header into the buffer; it is written with the next frame.
    pub(crate) fn begin(&mut self, header: &SegmentHeader) -> Encoded {
        debug_assert_eq!((self.base, self.end), (0, 0));
        let mut lanes = LaneWriter::new(self.buffer.as_mut(), self.id, 0, 0);
        lanes.put(&header.encode());
        let bytes = lanes.finish(0);
        self.end = LANE as u64;
        Encoded { offset: 0, bytes, checksum: header.previous_checksum, end: self.end }
    }

    pub(crate) fn encode(
        &mut self,
        header: &FrameHeader,
        hard_state: Option<HardState>,
        entries: &[Entry],
    ) -> Encoded {
        let position = frame::start_at(self.end);
        let end = position + header.frame_bytes();
        assert!(end <= self.capacity, "the caller checked that the frame fits");
        let needed = (offset_of(end) - self.base) as usize + SECTOR;
        self.buffer.grow(needed);
        let mut lanes = LaneWriter::new(self.buffer.as_mut(), self.id, self.base, self.end);
        lanes.zero_until(position);
        let checksum = header.write(&mut lanes, position, hard_state, entries);
        let bytes = lanes.finish(self.end);
        Encoded { offset: self.base, bytes, checksum, end }
    }

    pub(crate) fn write_durable(&mut self, frame: &Encoded) -> std::io::Result<usize> {
        let bytes = &self.buffer.as_ref()[..frame.bytes];
        fault!(Mutant::LogNotSynced, return self.file.write(frame.offset, bytes));
        self.file.write_durable(frame.offset, bytes)
    }

    /// Starts the write, or performs it if the file has no asynchronous writes. The buffer is unavailable until
    /// `finish`.
    pub(crate) fn begin_durable(&mut self, frame: &Encoded) {
        fault!(Mutant::LogNotSynced, return self.write_blocking(frame));
        match self.file.begin_durable(frame.offset, std::mem::take(&mut self.buffer), frame.bytes) {
            Ok(begun) => self.write = Some(Write::InFlight(begun)),
            Err(buffer) => {
                self.buffer = buffer;
                self.write_blocking(frame);
            }
        }
    }

    fn write_blocking(&mut self, frame: &Encoded) {
        self.write = Some(Write::Completed(self.write_durable(frame)));
    }

    /// Whether the started write has completed. Does not block.
    pub(crate) fn has_ended(&mut self) -> bool {
        match &mut self.write {
            Some(Write::InFlight(write)) => write.has_ended(),
            _ => true,
        }
    }

    /// Waits for the started write, and returns the result as `write_durable` would.
    pub(crate) fn finish(&mut self) -> std::io::Result<usize> {
        match self.write.take().expect("a write was started") {
            Write::InFlight(write) => {
                let (buffer, written) = write.finish();
                self.buffer = buffer;
                written
            }
            Write::Completed(written) => written,
        }
    }

    /// Decodes the entries of the frame in the buffer, whose write has failed.
    pub(crate) fn read_back(&self, header: &FrameHeader) -> Vec<Entry> {
        let first = self.base / SECTOR as u64 * LANE as u64;
        let position = frame::start_at(self.end) - first;
        let bytes = offset_of(position + header.frame_bytes()).next_multiple_of(SECTOR as u64);
        let lanes = Lanes::new(bytes);
        for (at, part) in self.buffer.as_ref()[..bytes as usize].chunks(PART_BYTES).enumerate() {
            lanes.fill(at, self.id, part, ForeignSectors::Keep);
        }
        let frame = lanes.get(position, header.frame_bytes());
        header.decode_payload(&frame, &mut PayloadArena::default()).expect("this process encoded the frame").1
    }

    /// Moves past a durable frame, and keeps its last block for the next write.
    pub(crate) fn advance(&mut self, frame: &Encoded) {
        self.end = frame.end;
        let base = offset_of(self.end) / BLOCK as u64 * BLOCK as u64;
        let kept = (base - self.base) as usize;
        if kept > 0 {
            if kept < frame.bytes {
                self.buffer.as_mut().copy_within(kept..kept + BLOCK, 0);
            }
            self.base = base;
        }
    }
}
