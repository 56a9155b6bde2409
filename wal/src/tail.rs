//! The end of the log: the open segment, and the open files and buffers that its writes borrow.

use std::io;
use std::path::PathBuf;

use base::thresholds::crossed;

use crate::encoding::{Encoded, Usage};
use crate::io::{Access, AlignedBuffer, EffectiveMethod, File, Io, Method};
use crate::segment::header::{FIRST_FRAME_POSITION, SegmentHeader};
use crate::segment::sector::{BLOCK, BLOCK_LANES, LaneWriter, block_offset, lane_bytes, offset_of};
use crate::thresholds::{
    BUFFER_BYTES, FILL_ESTIMATE_DIVISOR, FRAMES_PER_TRIM, MAX_BUFFER_FACTOR, MAX_SPARE_BUFFER_BYTES,
};
use crate::write::{Finished, OutgoingFrame, Timer, Write};

/// Where the next frame goes.
pub(crate) struct Tail {
    pub(crate) id: u64,
    pub(crate) path: PathBuf,
    /// The open files of the segment that no write is using.
    files: Vec<Box<dyn File>>,
    pub(crate) method: EffectiveMethod,
    /// No write of this segment has returned yet. The first one may change the method.
    is_method_tentative: bool,
    /// Starts with the block that contains `usage.end`. `None` while the newest frame's write has it.
    buffer: Option<AlignedBuffer>,
    spare_buffers: Vec<AlignedBuffer>,
    frames_since_trim: u32,
    /// The most buffer bytes that one of those frames needed.
    most_bytes_since_trim: usize,
    /// After the last frame that is known to be encoded. It may be in flight.
    pub(crate) usage: Usage,
    /// The most that the frames after that one will use; 0 if there are none.
    pub(crate) deferred_bytes: u64,
}

impl Tail {
    pub(crate) fn new(id: u64, path: PathBuf, file: Box<dyn File>, file_bytes: u64) -> Self {
        Self {
            id,
            path,
            method: file.chosen(),
            is_method_tentative: true,
            files: vec![file],
            buffer: Some(AlignedBuffer::new(BUFFER_BYTES.get().min(file_bytes as usize))),
            spare_buffers: Vec::new(),
            frames_since_trim: 0,
            most_bytes_since_trim: 0,
            usage: Usage::empty(file_bytes),
            deferred_bytes: 0,
        }
    }

    /// Continues after existing frames. `restore` fills the buffer with their last, partial block.
    pub(crate) fn resume(&mut self, end: u64, saved_bytes: u64, restore: impl FnOnce(&mut AlignedBuffer)) {
        restore(self.buffer.as_mut().expect("no write is in flight"));
        self.usage.end = end;
        self.usage.saved_bytes = saved_bytes;
    }

    /// Switches to another file, and keeps the buffers. No write may be in flight.
    pub(crate) fn replace(&mut self, id: u64, path: PathBuf, file: Box<dyn File>, file_bytes: u64) {
        self.method = file.chosen();
        self.is_method_tentative = true;
        self.id = id;
        self.path = path;
        self.files = vec![file];
        self.usage = Usage::empty(file_bytes);
    }

    /// Makes sure that an open file is free for one more write.
    ///
    /// Concurrent writes must not share one. Linux reports a writeback error once for each open file, so one write's
    /// sync could consume the error of another's data, whose own sync would then succeed.
    pub(crate) fn reserve_file(&mut self, io: &dyn Io, method: Method) -> io::Result<()> {
        if self.files.is_empty() {
            // The ring of `Method::Ring` takes one write at a time.
            let method = if method == Method::Ring { Method::Auto } else { method };
            self.files.push(io.open(&self.path, Access::Write, method)?);
        }
        Ok(())
    }

    /// An open file that no write is using.
    pub(crate) fn idle_file(&self) -> Option<&dyn File> {
        self.files.last().map(|file| &**file)
    }

    pub(crate) fn fits(&self, frame_bytes: u64) -> bool {
        frame_bytes <= self.remaining()
    }

    /// The file bytes that a segment with frames like these leaves unwritten, if they grow by half. `None` until enough
    /// of this segment is used.
    pub(crate) fn expected_unused_bytes(&self, segment_bytes: u64) -> Option<u64> {
        let uncompressed = self.usage.used_bytes();
        if uncompressed <= self.usage.capacity / FILL_ESTIMATE_DIVISOR.get() {
            return None;
        }
        crossed!(FILL_ESTIMATE_DIVISOR);
        let stored = self.usage.end + self.usage.end / 2;
        let written = u128::from(segment_bytes) * u128::from(stored) / u128::from(uncompressed);
        Some(segment_bytes.saturating_sub(written as u64))
    }

    /// Whether a frame may extend into the end of the segment, which padding spares, if it is padded.
    pub(crate) fn is_near_end(&self, frame_bytes: u64) -> bool {
        let padded_bytes = frame_bytes + self.usage.padding(frame_bytes);
        self.usage.is_near_end(self.deferred_bytes + padded_bytes)
    }

    /// Lane bytes that further frames can certainly take, before compression.
    pub(crate) fn remaining(&self) -> u64 {
        self.usage.capacity.saturating_sub(self.usage.used_bytes() + self.deferred_bytes)
    }

    pub(crate) fn file_bytes(&self) -> u64 {
        self.usage.capacity / BLOCK_LANES * BLOCK as u64
    }

    /// The longest frame that fits into a file of this length.
    pub(crate) fn max_frame_bytes(file_bytes: u64) -> u64 {
        lane_bytes(file_bytes) - FIRST_FRAME_POSITION
    }

    /// Encodes the segment header into the buffer; it is written with the next frame.
    pub(crate) fn encode_header(&mut self, header: &SegmentHeader) -> Encoded {
        assert_eq!(self.usage.end, 0, "the header is the first thing in a segment");
        let buffer = self.buffer.get_or_insert_with(|| AlignedBuffer::new(BLOCK));
        let mut lanes = LaneWriter::new(buffer.as_mut(), self.id, 0, 0);
        lanes.put(&header.encode());
        let bytes = lanes.finish(0);
        self.usage.end = FIRST_FRAME_POSITION;
        Encoded {
            offset: 0,
            bytes,
            checksum: header.previous_checksum,
            previous_end: 0,
            usage: self.usage,
            compression_time: None,
        }
    }

    /// Lends a buffer for the next frame, which may have to grow it.
    pub(crate) fn take_buffer(&mut self, frame_bytes: u64) -> AlignedBuffer {
        // The write is rounded to whole blocks at both ends.
        self.trim_buffers(offset_of(frame_bytes) as usize + 2 * BLOCK);
        if let Some(buffer) = self.buffer.take() {
            return buffer;
        }
        // The previous frame is in flight and ends at a block boundary, so no partial block is needed.
        self.spare_buffers.pop().unwrap_or_else(|| AlignedBuffer::new(BLOCK))
    }

    /// Frees the memory of an earlier burst. Call it for each frame, with the bytes that the frame needs.
    fn trim_buffers(&mut self, needed: usize) {
        self.frames_since_trim += 1;
        self.most_bytes_since_trim = self.most_bytes_since_trim.max(needed);
        if self.frames_since_trim < FRAMES_PER_TRIM.get() {
            return;
        }
        crossed!(FRAMES_PER_TRIM, self.buffer = None);
        let limit = BUFFER_BYTES.get().max(MAX_BUFFER_FACTOR.get() * self.most_bytes_since_trim);
        self.frames_since_trim = 0;
        self.most_bytes_since_trim = 0;
        self.spare_buffers.retain(|buffer| buffer.len() <= limit);
        self.shrink_buffer(limit);
    }

    /// Frees the memory of an earlier burst at once. No write may be in flight.
    pub(crate) fn free_buffers(&mut self) {
        self.spare_buffers.clear();
        self.shrink_buffer(BUFFER_BYTES.get());
    }

    fn shrink_buffer(&mut self, limit: usize) {
        if let Some(buffer) = &mut self.buffer
            && buffer.len() > limit
        {
            crossed!(MAX_BUFFER_FACTOR, *buffer = AlignedBuffer::new(limit));
            buffer.resize(limit);
        }
    }

    /// Creates the write of a frame, and lends it an open file.
    pub(crate) fn new_write(&mut self, frame: OutgoingFrame, timer: Timer) -> Write {
        let file = self.files.pop().expect("a file was reserved");
        Write::new(file, frame, timer)
    }

    /// Takes back a write's file and buffer, and returns its result. Keeps the newest frame's last block for the next
    /// write.
    pub(crate) fn take_back(&mut self, write: Finished) -> io::Result<()> {
        let Finished { file, mut buffer, encoded, result, .. } = write;
        if self.is_method_tentative {
            self.is_method_tentative = false;
            self.method = file.chosen();
        }
        self.files.push(file);

        let is_newest_frame = encoded.usage.end == self.usage.end && self.deferred_bytes == 0;
        if is_newest_frame {
            // The next write begins with the block in which this frame ends, so that block moves to the front. If the
            // frame ends at a block boundary, there is no such block.
            let last_block = (block_offset(self.usage.end) - encoded.offset) as usize;
            if result.is_ok() && last_block > 0 && last_block < encoded.bytes {
                buffer.as_mut().copy_within(last_block..last_block + BLOCK, 0);
            }
            self.buffer = Some(buffer);
        } else if buffer.len() <= MAX_SPARE_BUFFER_BYTES.get() {
            self.spare_buffers.push(buffer);
        } else {
            crossed!(MAX_SPARE_BUFFER_BYTES);
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::OsIo;

    #[test]
    fn the_buffers_of_a_burst_are_freed_and_the_last_block_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("segment");
        let file = OsIo::new().open(&path, Access::Create, Method::Fdatasync).unwrap();
        let mut tail = Tail::new(1, path, file, 8 << 20);
        tail.resume(100, 0, |buffer| {
            buffer.resize(1 << 20);
            buffer.as_mut()[..BLOCK].fill(7);
        });
        tail.spare_buffers = [BLOCK, 1 << 20].map(AlignedBuffer::new).into();
        for (needed, kept, spares) in [(300 << 10, 1 << 20, 2), (BLOCK, BUFFER_BYTES.real(), 1)] {
            tail.trim_buffers(needed);
            (1..FRAMES_PER_TRIM.real()).for_each(|_| tail.trim_buffers(BLOCK));
            let buffer = tail.buffer.as_ref().unwrap();
            assert_eq!((buffer.len(), tail.spare_buffers.len()), (kept, spares));
            assert!(buffer.as_ref()[..BLOCK] == [7; BLOCK]);
        }
    }
}
