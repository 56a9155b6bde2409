//! Chooses the free pages for one background write.
//!
//! The lowest free pages keep a file short. But with random puts over millions of keys, each put frees one leaf
//! somewhere in the file, and filling those holes costs one write and one read of the device for every put. So a large
//! file is written in long free spans, and may keep a part of its pages free for that. Small holes join while they
//! wait.

use base::thresholds::crossed;

use super::freelist::Freelist;
use crate::btree::Tree;
use crate::limits::PAGE_BYTES;
use crate::mmap::{FilePage, PageRange};
use crate::thresholds::LARGE_FILE_BYTES;

/// The free span that is worth a longer file.
pub(in crate::btree) const LONG_SPAN_PAGES: u32 = 16;
/// The file grows for long spans until this fraction of it is free. Automatic defragmentation starts at a fifth.
const FREE_DIVISOR: u64 = 10;

/// What the allocation is optimized for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Preference {
    ShortFile,
    FewWrites,
}

impl Tree {
    /// What the next background write should prefer.
    pub(in crate::btree) fn preference(&self) -> Preference {
        let may_lengthen_file = self.disk_state().can_grow() && !self.defragmentation.wants_short_file();
        if may_lengthen_file { Preference::FewWrites } else { Preference::ShortFile }
    }
}

pub(in crate::btree) struct Allocator {
    /// The length of the spans to look for. At 1, every allocation takes the lowest pages.
    span_pages: u32,
    /// The page after the last allocation.
    next: FilePage,
}

impl Allocator {
    pub(in crate::btree) fn new(
        preference: Preference,
        freelist: &Freelist,
        available_bytes: Option<u64>,
    ) -> Allocator {
        let file_bytes = freelist.pages() * PAGE_BYTES as u64;
        let is_large_file = file_bytes >= LARGE_FILE_BYTES.get();
        // On a nearly full disk, long spans are left to the values that need them.
        let needed_bytes = LARGE_FILE_BYTES.get() + file_bytes / FREE_DIVISOR;
        let has_disk_space = available_bytes.is_some_and(|bytes| bytes >= needed_bytes);
        let uses_long_spans = preference == Preference::FewWrites && is_large_file && has_disk_space;
        Allocator { span_pages: if uses_long_spans { LONG_SPAN_PAGES } else { 1 }, next: FilePage(0) }
    }

    /// Whether the file should grow by a long span before `pages` pages are allocated.
    pub(in crate::btree) fn wants_growth(&self, freelist: &mut Freelist, pages: u32) -> bool {
        self.span_pages == LONG_SPAN_PAGES
            && freelist.free_pages() < freelist.pages() / FREE_DIVISOR
            && self.find(freelist, pages).is_none()
    }

    /// Allocates consecutive pages. `None` if no free span is that long.
    pub(in crate::btree) fn allocate(&mut self, freelist: &mut Freelist, pages: u32) -> Option<FilePage> {
        while self.span_pages > 1 {
            if let Some(first) = self.find(freelist, pages) {
                crossed!(LARGE_FILE_BYTES, return Some(first));
                freelist.take(PageRange::new(first, pages));
                self.next = first + pages;
                return Some(first);
            }
            if pages >= self.span_pages {
                return None;
            }
            // No span of this length is left, so the rest of the write uses shorter ones.
            self.span_pages /= 2;
        }
        freelist.alloc(pages)
    }

    /// The pages that follow the last allocation if they are free, and else the start of the next span.
    fn find(&self, freelist: &mut Freelist, pages: u32) -> Option<FilePage> {
        let can_continue = PageRange::new(self.next, pages).iter().all(|page| freelist.is_free(page));
        if can_continue { Some(self.next) } else { freelist.lowest_span(pages.max(self.span_pages)) }
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;
    use rand_chacha::ChaCha8Rng;

    use super::*;
    use crate::{CheckpointPolicy, Goal, Options, Schedules, Store};

    const FILE_PAGES: u64 = 2 * LARGE_FILE_BYTES.real() / PAGE_BYTES as u64;
    const LEAVES: usize = 20_000;
    const CHANGED: usize = 1000;

    /// Each checkpoint rewrites random leaves. Returns the writes of the last one, and the length of the file.
    fn rewrite_leaves(preference: Preference, available_bytes: u64) -> (usize, u64) {
        let mut freelist = Freelist::new(FILE_PAGES);
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let mut leaves: Vec<_> = (2..).take(LEAVES).map(FilePage).collect();
        let mut writes = 0;
        for _ in 0..200 {
            let mut allocator = Allocator::new(preference, &freelist, Some(available_bytes));
            let mut old = Vec::new();
            let mut new = Vec::new();
            for index in rand::seq::index::sample(&mut rng, LEAVES, CHANGED) {
                if freelist.free_pages() == 0 || allocator.wants_growth(&mut freelist, 1) {
                    freelist.extend_free(freelist.pages() + 256);
                }
                let page = allocator.allocate(&mut freelist, 1).unwrap();
                old.push(std::mem::replace(&mut leaves[index], page));
                new.push(page);
            }
            old.into_iter().for_each(|page| freelist.free(PageRange::single(page)));
            writes = new.chunk_by(|page, next| *page + 1 == *next).count();
        }
        (writes, freelist.pages())
    }

    #[test]
    fn a_large_file_is_written_in_long_spans() {
        let (writes, pages) = rewrite_leaves(Preference::FewWrites, u64::MAX);
        assert!(writes <= CHANGED / 16 + 1 && pages <= FILE_PAGES / 9 * 10 + 256, "{writes}, {pages}");
    }

    #[test]
    fn defragmentation_and_a_nearly_full_disk_fill_the_holes() {
        for (preference, available) in [(Preference::ShortFile, u64::MAX), (Preference::FewWrites, 1 << 30)] {
            let (writes, pages) = rewrite_leaves(preference, available);
            assert!(writes > CHANGED / 2 && pages <= FILE_PAGES + 1024, "{writes}, {pages}");
        }
    }

    /// The first stages of a defragmentation rewrite values, which would lengthen the file by a tenth.
    #[test]
    fn a_defragmentation_prefers_a_short_file_from_its_first_step() {
        let file = std::sync::Arc::new(crate::tests::memory_file());
        let mut store = Store::open(file, Options::default()).unwrap();
        let now = std::time::Instant::now();
        let mut schedules = Schedules::new(CheckpointPolicy::default(), now);
        schedules.defragmenter.request(Goal::Erase);
        for expected in [Preference::ShortFile, Preference::FewWrites] {
            schedules.run_slices(&mut store, now, false, &mut || now).unwrap();
            assert!(!store.working.tree.defragmentation.is_running());
            assert_eq!(store.working.tree.preference(), expected);
            schedules.defragmenter.stop(now);
        }
    }

    #[test]
    fn a_file_with_many_small_holes_does_not_grow() {
        let mut freelist = Freelist::new(FILE_PAGES);
        for hole in 1..FILE_PAGES as u32 / 4 {
            freelist.free(PageRange::new(FilePage(hole * 4), if hole == 9 { 2 } else { 1 }));
        }
        let mut allocator = Allocator::new(Preference::FewWrites, &freelist, Some(u64::MAX));
        assert!(!allocator.wants_growth(&mut freelist, 1));
        let pages = [3, 1, 1, 1, 1].map(|pages| allocator.allocate(&mut freelist, pages).map(|page| page.0));
        assert_eq!(pages, [None, Some(36), Some(37), Some(4), Some(8)]);
    }
}
