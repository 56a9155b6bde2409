//! Recognizes header blocks that a client repeats. While the dynamic table is unchanged, equal bytes mean equal headers.

/// How many different request header blocks ("heads") a connection caches, so that it need not decode a repeated one.
pub const REMEMBERED_HEADS: usize = 4;
/// Some clients repeat their token as a literal.
const MAX_BLOCK_BYTES: usize = 2 << 10;

#[derive(Default)]
pub(super) struct RepeatedBlocks {
    /// Empty if unused.
    blocks: [Vec<u8>; REMEMBERED_HEADS],
    /// The entry that is replaced next.
    next: usize,
    /// The block of the last request, or empty if it cannot be remembered.
    candidate: Vec<u8>,
}

impl RepeatedBlocks {
    #[inline]
    pub(super) fn find(&self, block: &[u8]) -> Option<usize> {
        self.blocks.iter().position(|known| known == block).filter(|_| !block.is_empty())
    }

    /// Offers a valid block that did not change the dynamic table to the next `remember`.
    pub(super) fn offer(&mut self, block: &[u8]) {
        if block.len() <= MAX_BLOCK_BYTES {
            self.candidate.extend_from_slice(block);
        }
    }

    /// Must be called before a block is decoded.
    pub(super) fn withdraw_offer(&mut self) {
        self.candidate.clear();
    }

    pub(super) fn remember(&mut self) -> Option<usize> {
        if self.candidate.is_empty() {
            return None;
        }
        let index = self.next;
        self.next = (index + 1) % REMEMBERED_HEADS;
        std::mem::swap(&mut self.blocks[index], &mut self.candidate);
        self.candidate.clear();
        Some(index)
    }

    /// The dynamic table has changed.
    pub(super) fn forget_all(&mut self) {
        self.blocks.iter_mut().for_each(Vec::clear);
        self.next = 0;
    }
}
