//! Chooses the free pages for one background write.
//!
//! The lowest free pages keep a file short. But with random puts over millions of keys, each put frees one leaf somewhere
//! in the file, and filling those holes costs one write and one read of the device for every put. So a large file is
//! written in long free runs, and may keep a part of its pages free for that. Small holes join while they wait.

use super::freelist::Space;
use crate::limits::PAGE_BYTES;

/// The free run that is worth a longer file.
pub(in crate::btree) const LONG_RUN_PAGES: u32 = 16;
/// The file grows for long runs until this fraction of it is free. Automatic defragmentation starts at a fifth.
const FREE_DIVISOR: u64 = 10;
/// The shortest file that is written in long runs, and the space that its disk must have besides a tenth of the file.
const LARGE_FILE_BYTES: u64 = 1 << 30;

/// What the allocation is optimized for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Preference {
    ShortFile,
    FewWrites,
}

pub(in crate::btree) struct Allocator {
    /// The length of the runs to look for. At 1, every allocation takes the lowest pages.
    run_pages: u32,
    /// The page after the last allocation.
    next: u32,
}

impl Allocator {
    /// On a nearly full disk, long runs are reserved for the values that need them.
    pub(in crate::btree) fn new(
        preference: Preference,
        space: &Space,
        available_bytes: Option<u64>,
    ) -> Allocator {
        let file_bytes = space.pages() * PAGE_BYTES as u64;
        let uses_runs = preference == Preference::FewWrites
            && file_bytes >= LARGE_FILE_BYTES
            && available_bytes.is_some_and(|bytes| bytes >= LARGE_FILE_BYTES + file_bytes / FREE_DIVISOR);
        Allocator { run_pages: if uses_runs { LONG_RUN_PAGES } else { 1 }, next: 0 }
    }

    /// Whether the file should grow by a long run before `pages` pages are allocated.
    pub(in crate::btree) fn wants_growth(&self, space: &mut Space, pages: u32) -> bool {
        self.run_pages == LONG_RUN_PAGES
            && space.free_pages() < space.pages() / FREE_DIVISOR
            && self.find(space, pages).is_none()
    }

    /// Allocates consecutive pages. `None` if no free run is that long.
    pub(in crate::btree) fn allocate(&mut self, space: &mut Space, pages: u32) -> Option<u32> {
        while self.run_pages > 1 {
            if let Some(first) = self.find(space, pages) {
                space.take(first, pages);
                self.next = first + pages;
                return Some(first);
            }
            if pages >= self.run_pages {
                return None;
            }
            self.run_pages /= 2;
        }
        if pages == 1 { space.alloc() } else { space.alloc_run(pages) }
    }

    fn find(&self, space: &mut Space, pages: u32) -> Option<u32> {
        let continues = (self.next..self.next + pages).all(|page| space.is_free(page));
        if continues { Some(self.next) } else { space.next_run(pages.max(self.run_pages)) }
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;
    use rand_chacha::ChaCha8Rng;

    use super::*;
    use crate::{CheckpointPolicy, Maintainer, MaintenanceInput, Options, Store};

    const FILE_PAGES: u64 = 2 * LARGE_FILE_BYTES / PAGE_BYTES as u64;
    const LEAVES: usize = 20_000;
    const CHANGED: usize = 1000;

    /// Each checkpoint rewrites random leaves. Returns the writes of the last one, and the length of the file.
    fn rewrite_leaves(preference: Preference, available_bytes: u64) -> (usize, u64) {
        let mut space = Space::new(FILE_PAGES);
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let (mut leaves, mut writes): (Vec<u32>, _) = ((2..).take(LEAVES).collect(), 0);
        for _ in 0..200 {
            let mut allocator = Allocator::new(preference, &space, Some(available_bytes));
            let mut old = Vec::new();
            let mut new = Vec::new();
            for index in rand::seq::index::sample(&mut rng, LEAVES, CHANGED) {
                if space.free_pages() == 0 || allocator.wants_growth(&mut space, 1) {
                    let end = space.pages();
                    space.extend(end + 256);
                    space.free(end as u32, 256);
                }
                let page = allocator.allocate(&mut space, 1).unwrap();
                old.push(std::mem::replace(&mut leaves[index], page));
                new.push(page);
            }
            old.into_iter().for_each(|page| space.free(page, 1));
            writes = new.chunk_by(|page, next| page + 1 == *next).count();
        }
        (writes, space.pages())
    }

    #[test]
    fn a_large_file_is_written_in_long_runs() {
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
        let mut maintainer = Maintainer::new(CheckpointPolicy::default(), None, now);
        maintainer.defragment();
        for expected in [Preference::ShortFile, Preference::FewWrites] {
            maintainer.step(&mut store, MaintenanceInput::default(), &mut || now).unwrap();
            assert!(store.tree.defragmenter.is_none());
            assert_eq!(store.tree.preference(), expected);
            maintainer.stop_defragmenting(now);
        }
    }

    #[test]
    fn a_file_with_many_small_holes_does_not_grow() {
        let mut space = Space::new(FILE_PAGES);
        (1..FILE_PAGES as u32 / 4).for_each(|hole| space.free(hole * 4, 1 + u32::from(hole == 9)));
        let mut allocator = Allocator::new(Preference::FewWrites, &space, Some(u64::MAX));
        assert!(!allocator.wants_growth(&mut space, 1));
        let pages = [3, 1, 1, 1, 1].map(|pages| allocator.allocate(&mut space, pages));
        assert_eq!(pages, [None, Some(36), Some(37), Some(4), Some(8)]);
    }
}
