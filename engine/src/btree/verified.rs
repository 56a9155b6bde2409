//! Which file pages were verified, and when.
//!
//! A mapped page can change after it was verified: a bit flips in the page cache, or the OS evicts the page and loads a
//! corrupt copy from the device. So each reader states which earlier verifications it accepts ([`Trust`]). The engine
//! has no clock. Verifications are numbered instead, and maintenance calls [`Verified::expire`] periodically.
//!
//! The state takes two bits for each page, and at most 16 MiB for the numbers. In a file above 8 GiB, several pages
//! share one entry in the table of numbers. A page whose entry was overwritten is only verified once more.

use std::num::NonZeroU64;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use crate::mmap::{FilePage, PageNumber};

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

/// The verification state of all pages. A span has the state of its first page. Memory is allocated on first use.
#[derive(Debug)]
pub(super) struct Verified {
    chunks: Box<[OnceLock<Box<Chunk>>]>,
    /// By the low [`INDEX_BITS`] of a page: its last verification, followed by the other bits of the page, which are
    /// its *tag*. 0 if unknown.
    last: Box<[OnceLock<Box<[AtomicU64; PAGES_PER_BLOCK]>>]>,
    count: Count,
    /// The first verification after the last [`Verified::expire`].
    first_unexpired: AtomicU64,
    /// The calls of [`Verified::end_period`] that the last verification still needs.
    periods_left: AtomicU8,
    /// Called by a verification that finds no period left.
    wake: OnceLock<Weak<dyn Fn() + Send + Sync>>,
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
/// The table of numbers has an entry for each page of 8 GiB.
const INDEX_BITS: u32 = 21;
/// This leaves 53 bits for a verification, which last for a century at a million a second.
const TAG_BITS: u32 = u32::BITS - INDEX_BITS;

const PAGES_PER_WORD: usize = u64::BITS as usize;

/// Two sets, each with one bit per page. The first has the pages with a verification that has not expired. Reads need
/// only that set, which stays in the CPU cache. The second has the pages whose structure is known to be valid.
type Chunk = [AtomicU64; 2 * SECOND_SET];
/// The index of the word at which the second set of a [`Chunk`] starts.
const SECOND_SET: usize = PAGES_PER_CHUNK / PAGES_PER_WORD;

impl Verified {
    pub(super) fn new(pages: u64) -> Verified {
        let chunks = usize::try_from(pages).expect("pages have 31 bits").div_ceil(PAGES_PER_CHUNK);
        let blocks = (chunks * PAGES_PER_CHUNK).min(1 << INDEX_BITS) / PAGES_PER_BLOCK;
        Verified {
            chunks: (0..chunks).map(|_| OnceLock::new()).collect(),
            last: (0..blocks).map(|_| OnceLock::new()).collect(),
            count: Count(AtomicU64::new(0)),
            first_unexpired: AtomicU64::new(0),
            periods_left: AtomicU8::new(0),
            wake: OnceLock::new(),
        }
    }

    /// Accepts only the verifications that begin after this call.
    #[inline]
    pub(super) fn fresh(&self) -> Trust {
        Trust::Since(self.advance(|count| count.next_multiple_of(2)))
    }

    /// Like `trust`, but without the verifications that have expired by now.
    #[inline]
    pub(super) fn unexpired(&self, trust: Trust) -> Trust {
        let Trust::Since(Verification(first)) = trust else { return trust };
        let first_unexpired = NonZeroU64::MIN | self.first_unexpired.load(Ordering::Acquire);
        Trust::Since(Verification(first.max(first_unexpired)))
    }

    /// Raises the count to `round_up` of it. Returns the number that verifications get from now on.
    #[inline]
    fn advance(&self, round_up: impl Fn(u64) -> u64) -> Verification {
        let count = self.count.0.load(Ordering::Acquire);
        let next = round_up(count);
        if next != count {
            self.count.0.fetch_max(next, Ordering::AcqRel);
        }
        // This sets the lowest bit, because every verification has an odd number.
        Verification(NonZeroU64::MIN | next)
    }

    #[inline]
    pub(super) fn accepts(&self, page: FilePage, trust: Trust) -> bool {
        match trust {
            Trust::Unexpired => {
                let (word, bit) = bit_of(page);
                self.chunk(page).is_some_and(|chunk| chunk[word].load(Ordering::Acquire) & bit != 0)
            }
            Trust::Since(first) => self.last(page) >= first.0.get(),
        }
    }

    /// Whether this process has written the page, or has verified it at any time.
    pub(super) fn was_verified(&self, page: FilePage) -> bool {
        let (word, bit) = bit_of(page);
        self.chunk(page).is_some_and(|chunk| chunk[SECOND_SET + word].load(Ordering::Acquire) & bit != 0)
    }

    /// Numbers a verification. Call it before reading the page.
    pub(super) fn begin(&self) -> Verification {
        self.advance(|count| count | 1)
    }

    /// Records that the page has passed `verification`.
    pub(super) fn passed(&self, page: FilePage, verification: Verification) {
        let chunk = self.chunks[page.index() / PAGES_PER_CHUNK].get_or_init(zeros);
        let (block, index) = block_of(page);
        let entry = verification.0.get() << TAG_BITS | tag_of(page);
        self.last[block].get_or_init(zeros)[index].store(entry, Ordering::Release);

        let (word, bit) = bit_of(page);
        for bits in [&chunk[SECOND_SET + word], &chunk[word]] {
            // A write to a word that does not change would still evict it from the caches of the other cores.
            if bits.load(Ordering::Relaxed) & bit == 0 {
                bits.fetch_or(bit, Ordering::Release);
            }
        }
        self.request_periods();
    }

    /// Makes [`Verified::was_verified`] true for a page that this process has built, and whose structure is valid.
    pub(super) fn mark_as_written(&self, page: FilePage) {
        let chunk = self.chunks[page.index() / PAGES_PER_CHUNK].get_or_init(zeros);
        let (word, bit) = bit_of(page);
        chunk[SECOND_SET + word].fetch_or(bit, Ordering::Release);
    }

    /// Asks for the next [`PERIODS`] periods to end on time, and wakes maintenance if it has stopped ending them.
    #[inline]
    fn request_periods(&self) {
        if self.periods_left.load(Ordering::Acquire) >= PERIODS {
            return;
        }
        let was_stopped = self.periods_left.swap(PERIODS, Ordering::AcqRel) == 0;
        if was_stopped && let Some(wake) = self.wake.get().and_then(Weak::upgrade) {
            wake();
        }
    }

    /// Only the first call has an effect.
    pub(super) fn set_wake(&self, wake: &Arc<dyn Fn() + Send + Sync>) {
        self.wake.get_or_init(|| Arc::downgrade(wake));
    }

    /// Call it before each periodic [`Verified::expire`].
    pub(super) fn end_period(&self) {
        let _ = self.periods_left.try_update(Ordering::AcqRel, Ordering::Acquire, |left| left.checked_sub(1));
    }

    /// If false, no period has to end until the next verification calls [`Verified::wake`].
    pub(super) fn needs_periods(&self) -> bool {
        self.periods_left.load(Ordering::Acquire) > 0
            || self.wake.get().is_none_or(|wake| wake.strong_count() == 0)
    }

    /// Forgets all verifications of a page, because it is corrupt or about to be overwritten.
    pub(super) fn forget(&self, page: FilePage) {
        let Some(chunk) = self.chunk(page) else { return };
        let (word, bit) = bit_of(page);
        self.expire_page(page);
        chunk[SECOND_SET + word].fetch_and(!bit, Ordering::Release);
    }

    /// No [`Trust`] accepts the page until it is verified again.
    pub(super) fn expire_page(&self, page: FilePage) {
        let Some(chunk) = self.chunk(page) else { return };
        let (word, bit) = bit_of(page);
        chunk[word].fetch_and(!bit, Ordering::Release);
        let (block, index) = block_of(page);
        if let Some(block) = self.last[block].get() {
            block[index].store(0, Ordering::Release);
        }
    }

    /// Lets all verifications so far expire. It takes a few microseconds per GiB of the file.
    pub(super) fn expire(&self) {
        let Verification(next) = self.advance(|count| count.next_multiple_of(2));
        self.first_unexpired.fetch_max(next.get(), Ordering::AcqRel);
        for chunk in self.chunks.iter().filter_map(OnceLock::get) {
            for word in &chunk[..SECOND_SET] {
                word.store(0, Ordering::Release);
            }
        }
    }

    #[inline]
    fn chunk(&self, page: FilePage) -> Option<&Chunk> {
        self.chunks.get(page.index() / PAGES_PER_CHUNK)?.get().map(Box::as_ref)
    }

    /// The number of the last verification of a page, or 0.
    fn last(&self, page: FilePage) -> u64 {
        let (block, index) = block_of(page);
        let Some(block) = self.last.get(block).and_then(OnceLock::get) else { return 0 };
        let entry = block[index].load(Ordering::Acquire);
        let is_of_this_page = entry % (1 << TAG_BITS) == tag_of(page);
        if is_of_this_page { entry >> TAG_BITS } else { 0 }
    }
}

/// The array is built on the heap, because a reader's stack may be small.
fn zeros<const N: usize>() -> Box<[AtomicU64; N]> {
    Box::<[_]>::from_iter((0..N).map(|_| AtomicU64::new(0))).try_into().expect("it has this length")
}

/// The word of a page in the first set of its [`Chunk`], and its bit.
#[inline]
fn bit_of(page: FilePage) -> (usize, u64) {
    let in_chunk = page.index() % PAGES_PER_CHUNK;
    (in_chunk / PAGES_PER_WORD, 1 << (in_chunk % PAGES_PER_WORD))
}

/// The block of a page in [`Verified::last`], and its index.
fn block_of(page: FilePage) -> (usize, usize) {
    let entry = page.index() % (1 << INDEX_BITS);
    (entry / PAGES_PER_BLOCK, entry % PAGES_PER_BLOCK)
}

fn tag_of(page: FilePage) -> u64 {
    u64::from(page.0 >> INDEX_BITS)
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
        for page in (0..pages).step_by(PAGES_PER_BLOCK).map(FilePage) {
            assert!(!verified.accepts(page, since) && !verified.was_verified(page), "page {page}");
            verified.passed(page, verified.begin());
            assert!(verified.accepts(page, since), "page {page}");
        }
        assert!(verified.was_verified(FilePage(0)) && verified.accepts(FilePage(0), Trust::Unexpired));
        let bytes = verified.chunks.len() * size_of::<Chunk>() + verified.last.len() * PAGES_PER_BLOCK * 8;
        assert!(bytes <= 32 << 20, "{bytes}");
    }

    #[test]
    fn an_evicted_page_is_verified_again_also_within_an_operation() {
        let verified = Verified::new(1 << 20);
        let since = verified.fresh();
        verified.passed(FilePage(7), verified.begin());
        verified.expire_page(FilePage(7));
        assert!(!verified.accepts(FilePage(7), since) && !verified.accepts(FilePage(7), Trust::Unexpired));
        assert!(verified.was_verified(FilePage(7)));
    }

    #[test]
    fn a_verification_counts_until_it_expires_and_for_operations_that_began_before_it() {
        let verified = Verified::new(1 << 20);
        for page in [2, 511, 512, (1 << 15) - 1, 1 << 15, (1 << 20) - 1].map(FilePage) {
            let before = verified.fresh();
            let verification = verified.begin();
            let during = verified.fresh();
            let accepted = || [Trust::Unexpired, before, during].map(|trust| verified.accepts(page, trust));
            assert_eq!((accepted(), verified.was_verified(page)), ([false; 3], false), "page {page}");
            verified.passed(page, verification);
            assert_eq!(accepted(), [true, true, false], "page {page}");
            let previous = FilePage(page.0 - 1);
            assert!(!verified.accepts(previous, before) && !verified.accepts(previous, Trust::Unexpired));
            assert!(verified.accepts(page, verified.unexpired(before)), "page {page}");
            verified.expire();
            assert!(!verified.accepts(page, verified.unexpired(before)), "page {page}");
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
            verified.passed(FilePage(1), earlier);
            verified.passed(FilePage(2), verified.begin());
            assert_eq!([1, 2].map(|page| verified.accepts(FilePage(page), since)), [false, true]);
        }
    }
}
