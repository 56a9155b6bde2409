//! The bytes that are ready for the socket: one buffer, interleaved with large payloads that are not copied.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, Bytes};

use crate::http2::frame::{self, DEFAULT_FRAME_BYTES, HEADER_BYTES, kind};

/// A shorter payload is cheaper to copy than to write as its own slice.
pub(super) const MIN_SHARED_BYTES: usize = 4 << 10;
/// The written start of the buffer is removed when it has this size and is longer than the rest.
const MIN_COMPACTED_BYTES: usize = 32 << 10;

/// Encoded frames in the order in which they must be written.
#[derive(Default)]
pub struct Output {
    buffer: Vec<u8>,
    /// The start of `buffer` that is written.
    written: usize,
    /// Payloads, each with the offset in `buffer` at which it belongs.
    shared: VecDeque<(usize, Bytes)>,
    shared_bytes: usize,
    /// The last DATA frame in `buffer`, while no byte of it is written.
    last_data: Option<DataFrame>,
}

#[derive(Clone, Copy)]
struct DataFrame {
    stream: u32,
    start: usize,
    end: usize,
}

impl Output {
    /// The number of bytes to write.
    #[inline]
    pub fn len(&self) -> usize {
        self.buffer.len() - self.written + self.shared_bytes
    }

    /// Whether everything is written.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// All bytes, if they are in one piece.
    #[inline]
    pub(crate) fn contiguous(&self) -> Option<&[u8]> {
        self.shared.is_empty().then(|| &self.buffer[self.written..])
    }

    /// Fills `slices` with the next bytes to write. Returns how many slices it has used.
    pub fn slices<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let mut start = self.written;
        let end_of_shared = self.shared.back().map_or(start, |(offset, _)| *offset);
        let parts = self.shared.iter().flat_map(|(offset, payload)| {
            [&self.buffer[std::mem::replace(&mut start, *offset)..*offset], &payload[..]]
        });
        let parts = parts.chain([&self.buffer[end_of_shared..]]).filter(|part| !part.is_empty());
        slices.iter_mut().zip(parts).map(|(slice, part)| *slice = IoSlice::new(part)).count()
    }

    pub(super) fn advance(&mut self, mut count: usize) {
        assert!(count <= self.len(), "only bytes of the output can be written");
        self.last_data = None;
        while let Some((offset, payload)) = self.shared.front_mut() {
            let from_buffer = count.min(*offset - self.written);
            let from_payload = (count - from_buffer).min(payload.len());
            payload.advance(from_payload);
            self.written += from_buffer;
            self.shared_bytes -= from_payload;
            count -= from_buffer + from_payload;
            if !payload.is_empty() {
                break;
            }
            self.shared.pop_front();
        }
        self.written += count;
        let rest = self.buffer.len() - self.written;
        if rest == 0 || self.written >= rest.max(MIN_COMPACTED_BYTES) {
            let removed = std::mem::take(&mut self.written);
            self.buffer.drain(..removed);
            self.shared.iter_mut().for_each(|(offset, _)| *offset -= removed);
        }
    }

    /// Exchanges the buffer for the empty `other`, unless it holds bytes.
    #[inline]
    pub(super) fn swap_buffer(&mut self, other: &mut Vec<u8>) {
        if self.buffer.is_empty() && other.is_empty() {
            std::mem::swap(&mut self.buffer, other);
        }
    }

    /// The buffer, for appending whole frames.
    #[inline]
    pub(super) fn frames(&mut self) -> &mut Vec<u8> {
        &mut self.buffer
    }

    /// Copies `payload` into a DATA frame. Extends the previous frame if possible.
    #[inline]
    fn copy_data(&mut self, stream: u32, payload: &[u8]) {
        let length = self.buffer.len();
        let start = match self.last_data {
            Some(last)
                if last.stream == stream
                    && last.end == length
                    && length - last.start + payload.len() <= HEADER_BYTES + DEFAULT_FRAME_BYTES =>
            {
                let extended = (length - last.start - HEADER_BYTES + payload.len()) as u32;
                self.buffer[last.start..last.start + 3].copy_from_slice(&extended.to_be_bytes()[1..]);
                last.start
            }
            _ => {
                frame::write_header(payload.len(), kind::DATA, 0, stream, &mut self.buffer);
                length
            }
        };
        self.buffer.extend_from_slice(payload);
        self.last_data = Some(DataFrame { stream, start, end: self.buffer.len() });
    }

    /// Appends a DATA frame, and keeps a large payload instead of copying it.
    #[inline]
    pub(super) fn push_data(&mut self, stream: u32, mut payload: Bytes) {
        let length = payload.len();
        if length < MIN_SHARED_BYTES {
            return self.copy_data(stream, &payload);
        }
        self.begin_data(stream, length);
        self.take_payload(&mut payload, length);
    }

    /// Appends the header of a DATA frame. Its `length` bytes must follow.
    #[inline]
    pub(super) fn begin_data(&mut self, stream: u32, length: usize) {
        frame::write_header(length, kind::DATA, 0, stream, &mut self.buffer);
    }

    /// Moves the first `length` bytes of `source` into the current frame. A large part is not copied.
    #[inline]
    pub(super) fn take_payload(&mut self, source: &mut Bytes, length: usize) {
        if length < MIN_SHARED_BYTES {
            self.buffer.extend_from_slice(&source[..length]);
            return source.advance(length);
        }
        self.shared_bytes += length;
        self.shared.push_back((self.buffer.len(), source.split_to(length)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partial_writes_of_any_size_keep_the_order() {
        for step in [1, 9, 10, 4096, 5000, 40_000, usize::MAX] {
            let (mut output, mut expected, mut written) = (Output::default(), Vec::new(), Vec::new());
            let mut write = |output: &mut Output| {
                let mut slices = [IoSlice::new(&[]); 5];
                let count = output.slices(&mut slices);
                let before = written.len();
                written.extend(slices[..count].iter().flat_map(|slice| slice.iter().copied()).take(step));
                output.advance(written.len() - before);
            };
            for stream in 0..60_u8 {
                let payload = vec![stream; [3000, MIN_SHARED_BYTES, 5000, 1][usize::from(stream % 4)]];
                frame::write_header(payload.len(), kind::DATA, 0, stream.into(), &mut expected);
                expected.extend(&payload);
                output.push_data(stream.into(), payload.into());
                if stream % 7 == 0 {
                    write(&mut output);
                }
            }
            while !output.is_empty() {
                write(&mut output);
            }
            assert!(written == expected, "writes of {step} bytes");
        }
    }

    #[test]
    fn consecutive_payloads_of_a_stream_share_a_frame() {
        let mut output = Output::default();
        output.copy_data(1, b"ab");
        output.copy_data(1, b"c");
        output.copy_data(3, b"d");
        assert_eq!(output.contiguous(), Some(&b"\0\0\x03\0\0\0\0\0\x01abc\0\0\x01\0\0\0\0\0\x03d"[..]));
        output.advance(13);
        output.copy_data(3, b"e");
        assert_eq!(output.len(), 9 + 10, "a frame that is partly written stays as it is");
    }
}
