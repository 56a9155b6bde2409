//! The bytes of a stream that its socket has not accepted yet.

use std::collections::VecDeque;
use std::io::{IoSlice, Write};
use std::{iter, mem};

use bytes::{Buf, Bytes, BytesMut};

use crate::codec::Output;

/// Data of this size is shared with raft's log. Smaller data is copied faster than the kernel handles another slice.
pub(super) const MIN_SHARED_BYTES: usize = 4 << 10;

/// Overwritten once the length is known.
const CHUNK_HEADER: &[u8] = b"00000000\r\n";

/// A queue of bytes, in which large data is held by reference.
#[derive(Default)]
pub(super) struct Unsent {
    /// Everything except the shared data.
    copied: BytesMut,
    /// How many copied bytes were sent before the start of `copied`.
    copied_sent: u64,
    /// Each with the number of copied bytes that precede it in the stream.
    shared: VecDeque<(u64, Bytes)>,
    shared_bytes: usize,
}

impl Unsent {
    pub(super) fn len(&self) -> usize {
        self.copied.len() + self.shared_bytes
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Appends what `fill` writes as one HTTP chunk.
    pub(super) fn push_chunk(&mut self, fill: impl FnOnce(&mut Unsent)) {
        let header = self.copied.len();
        self.copied.extend_from_slice(CHUNK_HEADER);
        let before = self.len();
        fill(self);
        let length = self.len() - before;
        if length == 0 {
            // An empty chunk would end the response.
            return self.copied.truncate(header);
        }
        write!(&mut self.copied[header..header + 8], "{length:08x}").expect("a chunk is far below 4 GiB");
        self.copied.extend_from_slice(b"\r\n");
    }

    /// Moves all bytes of `other` to the end.
    pub(super) fn append(&mut self, other: &mut Unsent) {
        if self.is_empty() {
            return mem::swap(self, other);
        }
        let (end, start) = (self.copied_sent + self.copied.len() as u64, other.copied_sent);
        self.shared.extend(other.shared.drain(..).map(|(at, data)| (end + (at - start), data)));
        self.shared_bytes += mem::take(&mut other.shared_bytes);
        self.copied.extend_from_slice(&other.copied);
        other.copied.clear();
    }

    /// The first bytes, at most `max_bytes`, if none of the queue is shared.
    pub(super) fn as_slice(&self, max_bytes: usize) -> Option<&[u8]> {
        self.shared.is_empty().then(|| &self.copied[..self.copied.len().min(max_bytes)])
    }

    /// Points `slices` at the first bytes, at most `max_bytes`. Returns the number of slices used.
    pub(super) fn fill<'a>(&'a self, slices: &mut [IoSlice<'a>], mut max_bytes: usize) -> usize {
        let mut start = 0;
        let shared = self.shared.iter().map(|(at, data)| ((at - self.copied_sent) as usize, &data[..]));
        let parts = shared.chain(iter::once((self.copied.len(), &[][..]))).flat_map(|(end, data)| {
            let copied = &self.copied[start..end];
            start = end;
            [copied, data]
        });
        let mut count = 0;
        for (slice, part) in slices.iter_mut().zip(parts.filter(|part| !part.is_empty())) {
            if max_bytes == 0 {
                break;
            }
            *slice = IoSlice::new(&part[..part.len().min(max_bytes)]);
            max_bytes -= slice.len();
            count += 1;
        }
        count
    }

    /// Removes the first `bytes`.
    pub(super) fn advance(&mut self, mut bytes: usize) {
        while let Some((at, data)) = self.shared.front_mut() {
            let copied = bytes.min((*at - self.copied_sent) as usize);
            let shared = (bytes - copied).min(data.len());
            self.copied.advance(copied);
            self.copied_sent += copied as u64;
            data.advance(shared);
            self.shared_bytes -= shared;
            bytes -= copied + shared;
            if !data.is_empty() {
                return;
            }
            self.shared.pop_front();
        }
        self.copied.advance(bytes);
        self.copied_sent += bytes as u64;
    }
}

impl Output for Unsent {
    fn buffer(&mut self) -> &mut BytesMut {
        &mut self.copied
    }

    fn put_data(&mut self, data: &Bytes) {
        if data.len() < MIN_SHARED_BYTES {
            return self.copied.extend_from_slice(data);
        }
        self.shared.push_back((self.copied_sent + self.copied.len() as u64, data.clone()));
        self.shared_bytes += data.len();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn data(bytes: usize) -> Bytes {
        (0..bytes).map(|at| (at % 251) as u8).collect()
    }

    /// Takes what a socket would that accepts `bytes` from three slices.
    fn take(unsent: &mut Unsent, bytes: usize, written: &mut Vec<u8>) {
        let (mut slices, before) = ([IoSlice::new(&[]); 3], written.len());
        let count = unsent.fill(&mut slices, bytes);
        slices[..count].iter().for_each(|slice| written.extend_from_slice(slice));
        assert!(written.len() - before <= bytes);
        unsent.advance(written.len() - before);
    }

    #[test]
    fn partial_writes_of_any_size_keep_the_order() {
        let large = MIN_SHARED_BYTES;
        let chunks: [&[usize]; 5] = [&[1], &[large, large + 1, 3], &[], &[large - 1, large], &[2, large]];
        for bytes in (1..40).chain(large - 20..large + 20).chain([usize::MAX]) {
            let (mut unsent, mut expected, mut written) = (Unsent::default(), Vec::new(), Vec::new());
            let mut chunk = Unsent::default();
            for sizes in chunks {
                let parts: Vec<_> = sizes.iter().map(|size| data(*size)).collect();
                chunk.push_chunk(|out| parts.iter().for_each(|part| out.put_data(part)));
                unsent.append(&mut chunk);
                if !parts.is_empty() {
                    let all = parts.concat();
                    expected.extend([format!("{:08x}\r\n", all.len()).as_bytes(), &all, b"\r\n"].concat());
                }
                take(&mut unsent, bytes, &mut written);
                assert_eq!(unsent.len(), expected.len() - written.len());
            }
            while !unsent.is_empty() {
                take(&mut unsent, bytes, &mut written);
            }
            assert!(written == expected, "in writes of {bytes}");
        }
    }

    #[test]
    fn large_data_is_not_copied_and_is_released_once_written() {
        let (mut unsent, large) = (Unsent::default(), data(MIN_SHARED_BYTES));
        unsent.push_chunk(|out| out.put_data(&large));
        let mut slices = [IoSlice::new(&[]); 4];
        assert_eq!(unsent.fill(&mut slices, usize::MAX), 3);
        assert_eq!(slices[1].as_ptr(), large.as_ptr());
        unsent.advance(unsent.len() - 2);
        assert!(large.is_unique());
    }
}
