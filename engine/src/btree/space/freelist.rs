//! The freelist: a hierarchical bitmap of free pages, used for both the file and the arena.

use crate::error::Error;
use crate::limits::PAGE_BYTES;
use crate::mmap::PageBytes;

use crate::btree::edit::{put_u16, put_u32, seal};
use crate::btree::page::{HEADER_BYTES, Kind, Page, Ref, u32_at, u64_at};
use crate::btree::shared::Shared;

/// The set of free page numbers below a bound. Finds the lowest one in a few steps at any size.
#[derive(Clone, Debug)]
pub(crate) struct Space {
    /// In level 0 a set bit is a free page. In higher levels it marks a nonzero word of the level below. The last level
    /// has one word or a few.
    levels: Vec<Vec<u64>>,
    pages: u64,
    free: u64,
    /// By length: the lowest page at which a free run of that length can start. It ascends, and the last index covers
    /// longer runs too.
    runs_from: [usize; MAX_INDEXED_RUN + 1],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Search {
    Found(u32),
    /// No run is long enough.
    None,
    /// The budget ran out at this page. No run below it is long enough.
    OutOfBudget(u32),
}

const FANOUT: usize = 64;
/// The longest run, in pages, with its own entry in `runs_from`. It covers 64 KiB extents and similar sizes.
const MAX_INDEXED_RUN: usize = 32;

impl Space {
    /// `pages` pages, none of them free.
    pub(crate) fn new(pages: u64) -> Self {
        let mut space =
            Space { levels: vec![Vec::new()], pages: 0, free: 0, runs_from: [0; MAX_INDEXED_RUN + 1] };
        space.extend(pages);
        space
    }

    /// One more than the highest page number.
    pub(crate) fn pages(&self) -> u64 {
        self.pages
    }

    pub(crate) fn free_pages(&self) -> u64 {
        self.free
    }

    /// Raises the bound; the new pages are not free.
    pub(crate) fn extend(&mut self, pages: u64) {
        self.pages = self.pages.max(pages);
        let mut words = usize::try_from(self.pages).expect("pages have 31 bits").div_ceil(FANOUT);
        let mut level = 0;
        loop {
            if self.levels.len() == level {
                // A new top level summarizes the existing one.
                let below = &self.levels[level - 1];
                let top = below.chunks(FANOUT).map(|words| {
                    words.iter().enumerate().fold(0, |bits, (i, word)| bits | u64::from(*word != 0) << i)
                });
                self.levels.push(top.collect());
            }
            if self.levels[level].len() < words {
                self.levels[level].resize(words, 0);
            }
            if words <= 1 {
                return;
            }
            words = words.div_ceil(FANOUT);
            level += 1;
        }
    }

    pub(crate) fn is_free(&self, page: u32) -> bool {
        let word = self.levels[0].get(page as usize / FANOUT).copied().unwrap_or(0);
        word >> (page as usize % FANOUT) & 1 == 1
    }

    /// Frees pages. Panics on a double free.
    pub(crate) fn free(&mut self, first: u32, pages: u32) {
        self.try_free(first, pages).unwrap_or_else(|page| panic!("page {page} is freed only once"));
    }

    /// Frees pages. If one is already free or beyond the bound, returns that page and changes nothing.
    pub(crate) fn try_free(&mut self, first: u32, pages: u32) -> Result<(), u32> {
        let twice = |page: &u32| u64::from(*page) >= self.pages || self.is_free(*page);
        if let Some(page) = (first..first + pages).find(twice) {
            return Err(page);
        }
        for page in first..first + pages {
            let mut at = page as usize;
            for level in &mut self.levels {
                let word = &mut level[at / FANOUT];
                let before = *word;
                *word |= 1 << (at % FANOUT);
                if before != 0 {
                    break;
                }
                at /= FANOUT;
            }
        }
        self.free += u64::from(pages);
        self.index_run(first as usize, pages as usize);
        Ok(())
    }

    /// Updates `runs_from` for the free run that the newly freed pages are part of.
    fn index_run(&mut self, first: usize, pages: usize) {
        let lowest_start = first.saturating_sub(MAX_INDEXED_RUN);
        if self.runs_from[MAX_INDEXED_RUN] <= lowest_start {
            return;
        }
        let start = self.run_start(first, lowest_start);
        let end = self.run_end(first + pages, first + pages + MAX_INDEXED_RUN);
        let max_len = (end - start).min(MAX_INDEXED_RUN);
        for from in self.runs_from[..=max_len].iter_mut().rev().take_while(|from| **from > start) {
            *from = start;
        }
    }

    /// Frees every page that is free in `other`. If a page is free in both, returns that page and changes nothing.
    pub(crate) fn try_free_all(&mut self, other: &Space) -> Result<(), u64> {
        for (index, (word, more)) in self.levels[0].iter().zip(&other.levels[0]).enumerate() {
            let both = word & more;
            if both != 0 {
                return Err(index as u64 * FANOUT as u64 + u64::from(both.trailing_zeros()));
            }
        }
        for (level, more) in self.levels.iter_mut().zip(&other.levels) {
            for (word, more) in level.iter_mut().zip(more) {
                *word |= more;
            }
        }
        self.free += other.free;
        self.runs_from = [0; MAX_INDEXED_RUN + 1];
        Ok(())
    }

    /// Allocates the given pages, which must be free.
    pub(crate) fn take(&mut self, first: u32, pages: u32) {
        for page in first..first + pages {
            let mut at = page as usize;
            for level in &mut self.levels {
                let word = &mut level[at / FANOUT];
                *word &= !(1 << (at % FANOUT));
                if *word != 0 {
                    break;
                }
                at /= FANOUT;
            }
        }
        self.free -= u64::from(pages);
    }

    /// Allocates the lowest free page.
    pub(crate) fn alloc(&mut self) -> Option<u32> {
        let page = u32::try_from(self.next_free(0)?).expect("pages have 31 bits");
        self.take(page, 1);
        Some(page)
    }

    /// Allocates the lowest free run that is long enough.
    pub(crate) fn alloc_run(&mut self, pages: u32) -> Option<u32> {
        let first = self.next_run(pages)?;
        self.take(first, pages);
        Some(first)
    }

    /// The first page that [`Space::alloc_run`] would allocate.
    pub(in crate::btree) fn next_run(&mut self, pages: u32) -> Option<u32> {
        let wanted = pages as usize;
        let start = self.find_run(self.runs_from[wanted.min(MAX_INDEXED_RUN)], wanted);
        // The next search for this length or more resumes here.
        let seen = start.unwrap_or_else(|| usize::try_from(self.pages).expect("pages have 31 bits"));
        if wanted <= MAX_INDEXED_RUN {
            for from in &mut self.runs_from[wanted..] {
                *from = seen.max(*from);
            }
        }
        Some(u32::try_from(start?).expect("pages have 31 bits"))
    }

    /// Finds the lowest free run that is long enough, given that none starts below `from`. Each run examined decrements
    /// `hole_budget`, and the search stops at zero.
    pub(crate) fn lowest_run(&self, pages: u32, from: u32, hole_budget: &mut usize) -> Search {
        let from = self.runs_from[(pages as usize).min(MAX_INDEXED_RUN)].max(from as usize);
        self.search(from, pages as usize, hole_budget)
    }

    fn find_run(&self, from: usize, wanted: usize) -> Option<usize> {
        match self.search(from, wanted, &mut usize::MAX.clone()) {
            Search::Found(start) => Some(start as usize),
            Search::None => None,
            Search::OutOfBudget(_) => unreachable!("the budget is unlimited"),
        }
    }

    fn search(&self, from: usize, wanted: usize, hole_budget: &mut usize) -> Search {
        let page = |at: usize| u32::try_from(at).expect("pages have 31 bits");
        let Some(mut start) = self.next_free(from) else { return Search::None };
        loop {
            if *hole_budget == 0 {
                return Search::OutOfBudget(page(start));
            }
            *hole_budget -= 1;
            let end = self.run_end(start, start + wanted);
            if end - start >= wanted {
                return Search::Found(page(start));
            }
            let Some(next) = self.next_free(end) else { return Search::None };
            start = next;
        }
    }

    /// The first page of the free run that ends before `before`, at least `limit`.
    fn run_start(&self, before: usize, limit: usize) -> usize {
        let mut at = before;
        while at > limit {
            let word = (at - 1) / FANOUT;
            let bit = (at - 1) % FANOUT;
            let free = (!(self.levels[0][word] << (FANOUT - 1 - bit))).leading_zeros() as usize;
            at -= free.min(bit + 1);
            if free < bit + 1 {
                break;
            }
        }
        at.max(limit)
    }

    /// One more than the highest page that is not free.
    pub(crate) fn used_end(&self) -> u64 {
        let mut end = usize::try_from(self.pages).expect("pages have 31 bits");
        loop {
            let start = self.run_start(end, end.saturating_sub(1 << 20));
            if start == end || start == 0 {
                return start as u64;
            }
            end = start;
        }
    }

    /// Lowers the bound. Panics unless all pages beyond it are free.
    pub(crate) fn truncate(&mut self, pages: u64) {
        assert!(pages >= self.used_end() && pages <= self.pages, "only free pages are truncated");
        self.free -= self.pages - pages;
        self.pages = pages;
        let mut bits = usize::try_from(pages).expect("pages have 31 bits");
        for level in 0..self.levels.len() {
            let words = bits.div_ceil(FANOUT);
            self.levels[level].truncate(words);
            if let Some(last) = self.levels[level].last_mut().filter(|_| !bits.is_multiple_of(FANOUT)) {
                *last &= (1 << (bits % FANOUT)) - 1;
            }
            // If the last word became zero, clear its bit in the level above.
            if let (Some(0), Some(above)) =
                (self.levels[level].last().copied(), self.levels.get_mut(level + 1))
            {
                above[(words - 1) / FANOUT] &= !(1 << ((words - 1) % FANOUT));
            }
            bits = words;
        }
    }

    fn next_free(&self, from: usize) -> Option<usize> {
        let mut level = 0;
        let mut at = from;
        loop {
            let words = self.levels.get(level)?;
            let word = words.get(at / FANOUT).copied().unwrap_or(0) & (u64::MAX << (at % FANOUT));
            if word != 0 {
                let mut found = at / FANOUT * FANOUT + word.trailing_zeros() as usize;
                while level > 0 {
                    level -= 1;
                    found = found * FANOUT + self.levels[level][found].trailing_zeros() as usize;
                }
                return Some(found);
            }
            at = at / FANOUT + 1;
            level += 1;
        }
    }

    /// The first page from `from` on that is not free, at most `limit`.
    fn run_end(&self, from: usize, limit: usize) -> usize {
        let mut at = from;
        while at < limit {
            let Some(word) = self.levels[0].get(at / FANOUT) else { return at };
            let free = (!(word >> (at % FANOUT))).trailing_zeros() as usize;
            let left = FANOUT - at % FANOUT;
            at += free.min(left);
            if free < left {
                break;
            }
        }
        at.min(limit)
    }

    /// The first free run at or after `from`, limited to `max` pages.
    pub(crate) fn first_run(&self, from: u32, max: u32) -> Option<(u32, u32)> {
        let start = self.next_free(from as usize)?;
        let end = self.run_end(start, start + max as usize);
        Some((start as u32, (end - start) as u32))
    }

    /// The lowest page that is free here and not in `other`, which has the same bound.
    pub(crate) fn first_free_except(&self, other: &Space) -> Option<u32> {
        let words = self.levels[0].iter().zip(&other.levels[0]).map(|(word, other)| word & !other);
        let (index, word) = words.enumerate().find(|(_, word)| *word != 0)?;
        Some((index * FANOUT) as u32 + word.trailing_zeros())
    }

    /// Runs of free pages, lowest first, from `from` on.
    pub(crate) fn runs(&self, from: u32) -> impl Iterator<Item = (u32, u32)> + '_ {
        let mut at = from as usize;
        std::iter::from_fn(move || {
            let start = self.next_free(at)?;
            at = self.run_end(start, usize::try_from(self.pages).expect("pages have 31 bits"));
            Some((start as u32, (at - start) as u32))
        })
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MapRoot {
    pub(crate) page: u32,
    pub(crate) checksum: u32,
    /// 0 if the root is a bitmap; otherwise the number of directory levels above the bitmaps.
    pub(crate) level: u8,
}

/// Bytes of bitmap or directory in a page.
const BODY_BYTES: usize = PAGE_BYTES - HEADER_BYTES;
pub(crate) const PAGES_PER_BITMAP: u64 = BODY_BYTES as u64 * 8;
const ENTRIES_PER_DIRECTORY: usize = BODY_BYTES / 8;
/// The bucket number in the header of free map pages.
const NO_BUCKET: u8 = 0xff;

pub(crate) fn map_pages(pages: u64) -> u64 {
    let mut level = pages.div_ceil(PAGES_PER_BITMAP).max(1);
    let mut sum = level;
    while level > 1 {
        level = level.div_ceil(ENTRIES_PER_DIRECTORY as u64);
        sum += level;
    }
    sum
}

/// Writes the free map to `locations`, whose length is [`map_pages`]: bitmaps first, root last.
pub(crate) fn write_map(
    space: &Space,
    locations: &[u32],
    generation: u64,
    mut write: impl FnMut(u32, &PageBytes) -> Result<(), Error>,
) -> Result<MapRoot, Error> {
    let mut locations = locations.iter().copied();
    let mut put = |level: u8, body: &[u8]| {
        let page = locations.next().expect("there is a location for every page");
        let mut bytes = [0; PAGE_BYTES];
        bytes[4] = Kind::FreeMap as u8;
        bytes[5] = NO_BUCKET;
        bytes[6] = level;
        put_u16(&mut bytes, 16, body.len());
        bytes[HEADER_BYTES..HEADER_BYTES + body.len()].copy_from_slice(body);
        let checksum = seal(&mut bytes, page, generation);
        write(page, &bytes)?;
        Ok(MapRoot { page, checksum, level })
    };
    let bitmap: Vec<u8> = space.levels[0].iter().flat_map(|word| word.to_le_bytes()).collect();
    let mut level: Vec<MapRoot> = Vec::new();
    let bitmaps =
        usize::try_from(space.pages.div_ceil(PAGES_PER_BITMAP).max(1)).expect("the count fits a usize");
    let mut chunks = bitmap.chunks(BODY_BYTES);
    for _ in 0..bitmaps {
        level.push(put(0, chunks.next().unwrap_or_default())?);
    }
    while level.len() > 1 {
        let above = level[0].level + 1;
        let mut next = Vec::new();
        for children in level.chunks(ENTRIES_PER_DIRECTORY) {
            let mut body = vec![0; children.len() * 8];
            for (entry, child) in body.chunks_mut(8).zip(children) {
                put_u32(entry, 0, child.page);
                put_u32(entry, 4, child.checksum);
            }
            next.push(put(above, &body)?);
        }
        level = next;
    }
    Ok(level[0])
}

/// Reads a free map that covers `pages` pages. Also returns the pages that store the map.
pub(crate) fn read_map(shared: &Shared, root: MapRoot, pages: u64) -> Result<(Space, Vec<u32>), Error> {
    let mut space = Space::new(pages);
    let mut stored_in = Vec::new();
    let mut words = Vec::new();
    read_node(shared, root, map_pages(pages), &mut stored_in, &mut words)?;
    if stored_in.len() as u64 != map_pages(pages) {
        return Err(Error::corrupt(root.page.into(), "free map does not cover the file"));
    }
    words.resize(space.levels[0].len(), 0);
    for (index, word) in words.iter().enumerate() {
        let mut bits = *word;
        while bits != 0 {
            let page = index as u64 * 64 + u64::from(bits.trailing_zeros());
            bits &= bits - 1;
            if page < 2 || page >= pages {
                return Err(Error::corrupt(
                    root.page.into(),
                    format!("free map lists page {page} of {pages}"),
                ));
            }
            space.free(page as u32, 1);
        }
    }
    // A page that is listed twice would be freed twice.
    let mut sorted = stored_in.clone();
    sorted.sort_unstable();
    if let Some(twice) = sorted.windows(2).find(|pair| pair[0] == pair[1]) {
        return Err(Error::corrupt(u64::from(twice[0]), "the free map refers to one of its own pages twice"));
    }
    for page in &stored_in {
        if space.is_free(*page) {
            return Err(Error::corrupt(u64::from(*page), "the free map lists one of its own pages as free"));
        }
    }
    Ok((space, stored_in))
}

fn read_node(
    shared: &Shared,
    node: MapRoot,
    max: u64,
    stored_in: &mut Vec<u32>,
    words: &mut Vec<u64>,
) -> Result<(), Error> {
    if stored_in.len() as u64 >= max {
        return Err(Error::corrupt(node.page.into(), "free map has too many pages"));
    }
    stored_in.push(node.page);
    let bytes = shared.file_page(node.page, node.checksum)?;
    let page = Page::new(bytes);
    let len = page.len();
    if page.kind() != Kind::FreeMap as u8
        || page.level() != node.level
        || len > BODY_BYTES
        || !len.is_multiple_of(8)
    {
        return Err(Error::corrupt(node.page.into(), "unexpected header in a page of the free map"));
    }
    let body = &bytes[HEADER_BYTES..HEADER_BYTES + len];
    if node.level > 0 {
        // There are eight pages for each GiB, anywhere in the file.
        body.chunks_exact(8).for_each(|entry| shared.prefetch_page(Ref(u32_at(entry, 0))));
    }
    for entry in body.chunks_exact(8) {
        if node.level == 0 {
            words.push(u64_at(entry, 0));
        } else {
            let child = MapRoot { page: u32_at(entry, 0), checksum: u32_at(entry, 4), level: node.level - 1 };
            read_node(shared, child, max, stored_in, words)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::{RngExt, SeedableRng};

    #[test]
    fn allocates_the_lowest_page_or_run_that_fits() {
        let mut space = Space::new(100_000);
        space.free(5, 3);
        space.free(70, 200);
        space.free(99_000, 1000);
        assert_eq!(space.alloc_run(4), Some(70));
        assert_eq!(space.alloc(), Some(5));
        assert_eq!(space.alloc_run(2), Some(6));
        assert_eq!(space.alloc_run(197), Some(99_000));
        assert_eq!(space.runs(0).collect::<Vec<_>>(), [(74, 196), (99_197, 803)]);
        assert_eq!(space.free_pages(), 196 + 803);
    }

    /// Finds the lowest run by brute force.
    fn lowest_run(model: &std::collections::BTreeSet<u32>, pages: u32) -> Option<u32> {
        model.iter().copied().find(|first| (*first..first + pages).all(|page| model.contains(&page)))
    }

    #[test]
    fn agrees_with_a_plain_set() {
        let seed = test_size::seed(7);
        let mut random = rand_chacha::ChaCha8Rng::seed_from_u64(seed);
        let mut space = Space::new(0);
        let mut model = std::collections::BTreeSet::new();
        let mut used = Vec::new();
        for step in 0..20_000 {
            match random.random_range(0..11) {
                10 => {
                    let used_end = used.iter().max().map_or(0, |page| u64::from(*page) + 1);
                    assert_eq!(space.used_end(), used_end, "seed {seed} step {step}");
                    // Truncate rarely, so that the largest runs still find space.
                    if step % 40 == 0 {
                        let pages = random.random_range(used_end..=space.pages());
                        space.truncate(pages);
                        model.retain(|page| u64::from(*page) < pages);
                    }
                }
                0 => {
                    let old = space.pages();
                    let more = random.random_range(1..200);
                    space.extend(old + more);
                    space.free(old as u32, more as u32);
                    model.extend(old as u32..(old + more) as u32);
                }
                1..5 => {
                    let page = space.alloc();
                    assert_eq!(page, model.pop_first(), "seed {seed} step {step}");
                    used.extend(page);
                }
                5..7 => {
                    let n = random.random_range(1..90);
                    let first = space.alloc_run(n);
                    assert_eq!(first, lowest_run(&model, n), "seed {seed} step {step}");
                    if let Some(first) = first {
                        for page in first..first + n {
                            assert!(model.remove(&page), "seed {seed} step {step}");
                            used.push(page);
                        }
                    }
                }
                _ if !used.is_empty() => {
                    let page = used.swap_remove(random.random_range(0..used.len()));
                    space.free(page, 1);
                    model.insert(page);
                }
                _ => {}
            }
            assert_eq!(space.free_pages(), model.len() as u64, "seed {seed} step {step}");
        }
    }
}
