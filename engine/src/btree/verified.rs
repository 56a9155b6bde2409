//! Which file pages were verified, and when.
//!
//! A mapped page can change after it was verified: a bit flips in the page cache, or the OS evicts the page and loads a
//! corrupt copy from the device. So each reader states which earlier verifications it accepts ([`Trust`]). The engine
//! has no clock. Verifications are numbered instead, and maintenance calls [`Verified::expire`] periodically.
//!
//! The state takes two bits for each page, and at most 16 MiB for the numbers. In a file above 8 GiB, pages share the
//! slots of the numbers. A page that has lost its slot is only verified once more.

use std::num::NonZeroU64;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{OnceLock, Weak};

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
    /// By the low [`SLOT_BITS`] of a page: its last verification, followed by the other bits of the page. 0 if unknown.
    last: Box<[OnceLock<Box<[AtomicU64; PAGES_PER_BLOCK]>>]>,
    count: Count,
    /// The calls of [`Verified::end_period`] that the last verification still needs.
    periods_left: AtomicU8,
    /// Called by a verification that finds no period left.
    pub(super) wake: OnceLock<Weak<dyn Fn() + Send + Sync>>,
}

/// A verification expires after one period, but what its read has noted about the page cache lasts for two.
const PERIODS: u8 = 2;

/// Verifications share an odd number until [`Verified::fresh`] makes the count even, so that most only read it. It
/// has its own cache line, because every read uses the fields around it.
#[derive(Debug)]
#[repr(align(128))]
struct Count(AtomicU64);

const PAGES_PER_CHUNK: usize = 1 << 15;
const PAGES_PER_BLOCK: usize = 512;
const SLOT_BITS: u32 = 21;
/// This leaves 53 bits for a verification, which last for a century at a million a second.
const TAG_BITS: u32 = u32::BITS - SLOT_BITS;

/// Two sets, each with one bit per page.
type Chunk = [AtomicU64; 2 * EVER];
/// The first set has the pages with a verification that has not expired. Reads need only that, which stays in the CPU
/// cache. The second starts at this word, and has the pages that were verified since they were written.
const EVER: usize = PAGES_PER_CHUNK / 64;

impl Verified {
    pub(super) fn new(pages: u64) -> Verified {
        let chunks = usize::try_from(pages).expect("pages have 31 bits").div_ceil(PAGES_PER_CHUNK);
        let blocks = (chunks * PAGES_PER_CHUNK).min(1 << SLOT_BITS) / PAGES_PER_BLOCK;
        Verified {
            chunks: (0..chunks).map(|_| OnceLock::new()).collect(),
            last: (0..blocks).map(|_| OnceLock::new()).collect(),
            count: Count(AtomicU64::new(0)),
            periods_left: AtomicU8::new(0),
            wake: OnceLock::new(),
        }
    }

    /// Accepts only the verifications that begin after this call.
    #[inline]
    pub(super) fn fresh(&self) -> Trust {
        Trust::Since(self.advance(|count| count.next_multiple_of(2)))
    }

    #[inline]
    fn advance(&self, next: impl Fn(u64) -> u64) -> Verification {
        let count = self.count.0.load(Ordering::Acquire);
        if next(count) != count {
            self.count.0.fetch_max(next(count), Ordering::AcqRel);
        }
        Verification(NonZeroU64::MIN | next(count))
    }

    #[inline]
    pub(super) fn accepts(&self, page: u32, trust: Trust) -> bool {
        match trust {
            Trust::Unexpired => {
                let (word, bit) = bit_of(page);
                self.chunk(page).is_some_and(|chunk| chunk[word].load(Ordering::Acquire) & bit != 0)
            }
            Trust::Since(first) => self.last(page) >= first.0.get(),
        }
    }

    /// Whether the page was verified at any time since it was written or the file was opened.
    pub(super) fn was_verified(&self, page: u32) -> bool {
        let (word, bit) = bit_of(page);
        self.chunk(page).is_some_and(|chunk| chunk[EVER + word].load(Ordering::Acquire) & bit != 0)
    }

    /// Numbers a verification. Call it before reading the page.
    pub(super) fn begin(&self) -> Verification {
        self.advance(|count| count | 1)
    }

    /// Records that the page has passed `verification`.
    pub(super) fn passed(&self, page: u32, verification: Verification) {
        let chunk = self.chunks[page as usize / PAGES_PER_CHUNK].get_or_init(zeros);
        let ((word, bit), (block, index)) = (bit_of(page), block_of(page));
        self.last[block].get_or_init(zeros)[index]
            .store(verification.0.get() << TAG_BITS | tag_of(page), Ordering::Release);
        for bits in [&chunk[EVER + word], &chunk[word]] {
            // A write to a word that does not change would still evict it from the caches of the other cores.
            if bits.load(Ordering::Relaxed) & bit == 0 {
                bits.fetch_or(bit, Ordering::Release);
            }
        }
        if self.periods_left.load(Ordering::Acquire) < PERIODS
            && self.periods_left.swap(PERIODS, Ordering::AcqRel) == 0
            && let Some(wake) = self.wake.get().and_then(Weak::upgrade)
        {
            wake();
        }
    }

    /// Call it before each periodic [`Verified::expire`].
    pub(super) fn end_period(&self) {
        let _ =
            self.periods_left.fetch_update(Ordering::AcqRel, Ordering::Acquire, |left| left.checked_sub(1));
    }

    /// If false, no period has to end until the next verification calls [`Verified::wake`].
    pub(super) fn needs_periods(&self) -> bool {
        self.periods_left.load(Ordering::Acquire) > 0
            || self.wake.get().is_none_or(|wake| wake.strong_count() == 0)
    }

    /// Forgets all verifications of a page, because it is corrupt or about to be overwritten.
    pub(super) fn forget(&self, page: u32) {
        let Some(chunk) = self.chunk(page) else { return };
        let (word, bit) = bit_of(page);
        self.expire_page(page);
        chunk[EVER + word].fetch_and(!bit, Ordering::Release);
    }

    /// No [`Trust`] accepts the page until it is verified again.
    pub(super) fn expire_page(&self, page: u32) {
        let Some(chunk) = self.chunk(page) else { return };
        let ((word, bit), (block, index)) = (bit_of(page), block_of(page));
        chunk[word].fetch_and(!bit, Ordering::Release);
        if let Some(block) = self.last[block].get() {
            block[index].store(0, Ordering::Release);
        }
    }

    /// Lets all verifications so far expire. It takes a few microseconds per GiB of the file.
    pub(super) fn expire(&self) {
        for chunk in self.chunks.iter().filter_map(OnceLock::get) {
            chunk[..EVER].iter().for_each(|word| word.store(0, Ordering::Release));
        }
    }

    #[inline]
    fn chunk(&self, page: u32) -> Option<&Chunk> {
        self.chunks.get(page as usize / PAGES_PER_CHUNK)?.get().map(Box::as_ref)
    }

    fn last(&self, page: u32) -> u64 {
        let (block, index) = block_of(page);
        let block = self.last.get(block).and_then(OnceLock::get);
        let slot = block.map_or(0, |block| block[index].load(Ordering::Acquire));
        if slot % (1 << TAG_BITS) == tag_of(page) { slot >> TAG_BITS } else { 0 }
    }
}

/// Built on the heap, because a reader's stack may be small.
fn zeros<const N: usize>() -> Box<[AtomicU64; N]> {
    Box::<[_]>::from_iter((0..N).map(|_| AtomicU64::new(0))).try_into().expect("it has this length")
}

/// The word of a page in [`Chunk::unexpired`], and its bit.
#[inline]
fn bit_of(page: u32) -> (usize, u64) {
    (page as usize % PAGES_PER_CHUNK / 64, 1 << (page % 64))
}

/// The block of a page in [`Verified::last`], and its index.
fn block_of(page: u32) -> (usize, usize) {
    (page as usize % (1 << SLOT_BITS) / PAGES_PER_BLOCK, page as usize % PAGES_PER_BLOCK)
}

fn tag_of(page: u32) -> u64 {
    u64::from(page >> SLOT_BITS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_file_takes_little_memory_and_no_page_inherits_a_verification() {
        // 256 GiB.
        let pages: u32 = 1 << 26;
        let verified = Verified::new(pages.into());
        let since = verified.fresh();
        for page in (0..pages).step_by(PAGES_PER_BLOCK) {
            assert!(!verified.accepts(page, since) && !verified.was_verified(page), "page {page}");
            verified.passed(page, verified.begin());
            assert!(verified.accepts(page, since), "page {page}");
        }
        assert!(verified.was_verified(0) && verified.accepts(0, Trust::Unexpired));
        let bytes = verified.chunks.len() * size_of::<Chunk>() + verified.last.len() * PAGES_PER_BLOCK * 8;
        assert!(bytes <= 32 << 20, "{bytes}");
    }

    #[test]
    fn an_evicted_page_is_verified_again_also_within_an_operation() {
        let verified = Verified::new(1 << 20);
        let since = verified.fresh();
        verified.passed(7, verified.begin());
        verified.expire_page(7);
        assert!(!verified.accepts(7, since) && !verified.accepts(7, Trust::Unexpired));
        assert!(verified.was_verified(7));
    }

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

    #[test]
    fn verifications_share_a_number_until_an_operation_needs_fresh_ones() {
        let verified = Verified::new(8);
        for _ in 0..3 {
            let earlier = verified.begin();
            assert_eq!(verified.begin(), earlier);
            let since = verified.fresh();
            verified.passed(1, earlier);
            verified.passed(2, verified.begin());
            assert_eq!([1, 2].map(|page| verified.accepts(page, since)), [false, true]);
        }
    }
}
