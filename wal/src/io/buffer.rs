//! Memory that `O_DIRECT` accepts.

use crate::segment::sector::BLOCK;

/// Bytes at an address that is a multiple of 4096.
#[derive(Default)]
pub struct AlignedBuffer {
    /// One block longer than the usable part. Never reallocated, so that the aligned start stays valid.
    memory: Box<[u8]>,
    start: usize,
}

impl AlignedBuffer {
    /// Zeros; `bytes` is rounded up to whole blocks.
    pub(crate) fn new(bytes: usize) -> Self {
        let memory = vec![0; bytes.next_multiple_of(BLOCK) + BLOCK].into_boxed_slice();
        let start = memory.as_ptr().align_offset(BLOCK);
        assert!(start < BLOCK, "bytes can be aligned to a block");
        Self { memory, start }
    }

    pub(crate) fn len(&self) -> usize {
        self.memory.len().saturating_sub(BLOCK)
    }

    /// Keeps only the first block.
    pub(crate) fn resize(&mut self, bytes: usize) {
        let mut new = Self::new(bytes);
        new.as_mut()[..BLOCK].copy_from_slice(&self.as_ref()[..BLOCK]);
        *self = new;
    }
}

impl AsRef<[u8]> for AlignedBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.memory[self.start..self.start + self.len()]
    }
}

impl AsMut<[u8]> for AlignedBuffer {
    fn as_mut(&mut self) -> &mut [u8] {
        let len = self.len();
        &mut self.memory[self.start..self.start + len]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stays_aligned_when_it_grows() {
        let mut buffer = AlignedBuffer::new(1);
        assert_eq!(buffer.len(), BLOCK);
        buffer.as_mut()[17] = 9;
        buffer.resize(10 * BLOCK + 1);
        assert_eq!(buffer.len(), 11 * BLOCK);
        assert_eq!(buffer.as_ref()[17], 9);
        assert!(buffer.as_ref().as_ptr().align_offset(BLOCK) == 0);
    }
}
