//! Which file pages were verified, and when.
//!
//! A mapped page can change after it was verified: a bit flips in the page cache, or the OS evicts the page and loads a
//! corrupt copy from the device. So each reader states which earlier verifications it accepts ([`Trust`]). The engine
//! has no clock. Verifications are numbered instead, and maintenance calls [`Verified::expire`] periodically.

use std::num::NonZeroU64;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

/// The earlier verifications of a page that a reader accepts instead of verifying the page itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trust {
    /// Any verification that has not expired. Only for responses to reads, which change nothing.
    Unexpired,
    /// This verification and later ones. An operation that starts with [`Verified::fresh`] verifies each page once.
    Since(Verification),
}

/// The number of a verification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Verification(NonZeroU64);

/// The verification state of all pages. A run has the state of its first page. Memory is allocated on first use.
#[derive(Debug)]
pub(super) struct Verified {
    chunks: Box<[OnceLock<Box<Chunk>>]>,
    count: Count,
}

/// The verifications that have begun. It has its own cache line, because every read uses the fields around it.
#[derive(Debug)]
#[repr(align(128))]
struct Count(AtomicU64);

const PAGES_PER_CHUNK: usize = 1 << 15;
const PAGES_PER_BLOCK: usize = 512;

#[derive(Debug)]
struct Chunk {
    /// One bit per page: it has a verification that has not expired. Reads need only these, which stay in the CPU cache.
    unexpired: [AtomicU64; PAGES_PER_CHUNK / 64],
    /// By page: its last verification, or 0 if it has had none since it was written.
    last: [OnceLock<Box<[AtomicU64; PAGES_PER_BLOCK]>>; PAGES_PER_CHUNK / PAGES_PER_BLOCK],
}

impl Verified {
    pub(super) fn new(pages: u64) -> Verified {
        let chunks = usize::try_from(pages).expect("pages have 31 bits").div_ceil(PAGES_PER_CHUNK);
        Verified { chunks: (0..chunks).map(|_| OnceLock::new()).collect(), count: Count(AtomicU64::new(0)) }
    }

    /// Accepts only the verifications that begin after this call.
    #[inline]
    pub(super) fn fresh(&self) -> Trust {
        Trust::Since(Verification(NonZeroU64::MIN.saturating_add(self.count.0.load(Ordering::Acquire))))
    }

    #[inline]
    pub(super) fn accepts(&self, page: u32, trust: Trust) -> bool {
        match trust {
            Trust::Unexpired => {
                let (word, bit) = bit_of(page);
                self.chunk(page).is_some_and(|chunk| chunk.unexpired[word].load(Ordering::Acquire) & bit != 0)
            }
            Trust::Since(first) => self.last(page) >= first.0.get(),
        }
    }

    /// Whether the page was verified at any time since it was written or the file was opened.
    pub(super) fn was_verified(&self, page: u32) -> bool {
        self.last(page) > 0
    }

    /// Numbers a verification. Call it before reading the page.
    pub(super) fn begin(&self) -> Verification {
        Verification(NonZeroU64::MIN.saturating_add(self.count.0.fetch_add(1, Ordering::AcqRel)))
    }

    /// Records that the page has passed `verification`.
    pub(super) fn passed(&self, page: u32, verification: Verification) {
        let chunk = self.chunks[page as usize / PAGES_PER_CHUNK]
            .get_or_init(|| Box::new(Chunk { unexpired: zeros(), last: [const { OnceLock::new() }; _] }));
        let ((word, bit), (block, index)) = (bit_of(page), block_of(page));
        chunk.last[block].get_or_init(|| Box::new(zeros()))[index]
            .store(verification.0.get(), Ordering::Release);
        // A write to a word that does not change would still evict it from the caches of the other cores.
        if chunk.unexpired[word].load(Ordering::Relaxed) & bit == 0 {
            chunk.unexpired[word].fetch_or(bit, Ordering::Release);
        }
    }

    /// Forgets all verifications of a page, because it is corrupt or about to be overwritten.
    pub(super) fn forget(&self, page: u32) {
        let Some(chunk) = self.chunk(page) else { return };
        let ((word, bit), (block, index)) = (bit_of(page), block_of(page));
        chunk.unexpired[word].fetch_and(!bit, Ordering::Release);
        if let Some(block) = chunk.last[block].get() {
            block[index].store(0, Ordering::Release);
        }
    }

    /// Lets all verifications so far expire. It takes a few microseconds per GiB of the file.
    pub(super) fn expire(&self) {
        for chunk in self.chunks.iter().filter_map(OnceLock::get) {
            chunk.unexpired.iter().for_each(|word| word.store(0, Ordering::Release));
        }
    }

    #[inline]
    fn chunk(&self, page: u32) -> Option<&Chunk> {
        self.chunks.get(page as usize / PAGES_PER_CHUNK)?.get().map(Box::as_ref)
    }

    fn last(&self, page: u32) -> u64 {
        let (block, index) = block_of(page);
        let block = self.chunk(page).and_then(|chunk| chunk.last[block].get());
        block.map_or(0, |block| block[index].load(Ordering::Acquire))
    }
}

fn zeros<const N: usize>() -> [AtomicU64; N] {
    [const { AtomicU64::new(0) }; N]
}

/// The word of a page in [`Chunk::unexpired`], and its bit.
#[inline]
fn bit_of(page: u32) -> (usize, u64) {
    (page as usize % PAGES_PER_CHUNK / 64, 1 << (page % 64))
}

/// The block of a page in [`Chunk::last`], and its index.
fn block_of(page: u32) -> (usize, usize) {
    (page as usize % PAGES_PER_CHUNK / PAGES_PER_BLOCK, page as usize % PAGES_PER_BLOCK)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_verification_counts_until_it_expires_and_for_operations_that_began_before_it() {
        let verified = Verified::new(1 << 20);
        for page in [2, 511, 512, (1 << 15) - 1, 1 << 15, (1 << 20) - 1] {
            let before = verified.fresh();
            let verification = verified.begin();
            let during = verified.fresh();
            let accepted = || [Trust::Unexpired, before, during].map(|trust| verified.accepts(page, trust));
            assert_eq!((accepted(), verified.was_verified(page)), ([false; 3], false), "page {page}");
            verified.passed(page, verification);
            assert_eq!(accepted(), [true, true, false], "page {page}");
            assert!(!verified.accepts(page - 1, before) && !verified.accepts(page - 1, Trust::Unexpired));
            verified.expire();
            assert_eq!(
                (accepted(), verified.was_verified(page)),
                ([false, true, false], true),
                "page {page}"
            );
            verified.passed(page, verified.begin());
            verified.forget(page);
            assert_eq!((accepted(), verified.was_verified(page)), ([false; 3], false), "page {page}");
        }
    }
}
