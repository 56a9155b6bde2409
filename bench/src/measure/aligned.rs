//! A buffer that is aligned for `O_DIRECT`.

/// The alignment of buffers and the size of a probe write, in bytes.
pub const BLOCK: usize = 4096;

/// A zeroed buffer that starts at a multiple of [`BLOCK`].
pub struct AlignedBuffer {
    memory: Box<[u8]>,
    start: usize,
    length: usize,
}

impl AlignedBuffer {
    /// Allocates `length` bytes.
    pub fn new(length: usize) -> AlignedBuffer {
        let mut memory = vec![0; length + BLOCK].into_boxed_slice();
        // On btrfs, the page cache answers a direct read into pages that were never written.
        std::hint::black_box(&mut memory).fill(0);
        let start = memory.as_ptr().align_offset(BLOCK);
        assert!(start < BLOCK, "bytes can be aligned to a block");
        AlignedBuffer { memory, start, length }
    }

    /// The contents.
    pub fn as_slice(&self) -> &[u8] {
        &self.memory[self.start..self.start + self.length]
    }

    /// The contents, mutable.
    pub fn as_mut_slice(&mut self) -> &mut [u8] {
        &mut self.memory[self.start..self.start + self.length]
    }
}
