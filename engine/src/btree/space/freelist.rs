//! The freelist: a hierarchical bitmap of free pages, for the file or the arena. It also serves as a plain set of
//! pages, whose members are the free ones.
//!
//! Inside this file, a `usize` that stands for a page is the index of its bit.

use std::marker::PhantomData;

use crate::mmap::{FilePage, PageNumber, PageRange};

/// The bits of a word, each of which stands for one page, or for one word of the level below.
const FANOUT: usize = u64::BITS as usize;
/// The longest span, in pages, with its own entry in `spans_from`. It covers 64 KiB extents and similar sizes.
const MAX_INDEXED_SPAN: usize = 32;

/// The set of free pages below a bound. It finds the lowest one in a few steps at any size.
#[derive(Clone, Debug)]
pub(crate) struct Freelist<N = FilePage> {
    /// In level 0 a set bit is a free page. In higher levels it marks a nonzero word of the level below. The last level
    /// has one word or a few.
    levels: Vec<Vec<u64>>,
    pages: u64,
    free: u64,
    /// By length: the lowest page at which a free span of that length can start. It ascends, and the last index covers
    /// longer spans too.
    spans_from: [usize; MAX_INDEXED_SPAN + 1],
    number: PhantomData<N>,
}

/// The result of a search with a budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Search<N> {
    Found(N),
    /// No span is long enough.
    None,
    /// The budget ran out at this page. No span below it is long enough.
    OutOfBudget(N),
}

/// The bit of an index in its word.
#[inline]
fn bit(index: usize) -> u64 {
    1 << (index % FANOUT)
}

/// The bound.
impl<N: PageNumber> Freelist<N> {
    /// `pages` pages, none of them free.
    pub(crate) fn new(pages: u64) -> Self {
        let mut freelist = Freelist {
            levels: vec![Vec::new()],
            pages: 0,
            free: 0,
            spans_from: [0; MAX_INDEXED_SPAN + 1],
            number: PhantomData,
        };
        freelist.extend(pages);
        freelist
    }

    /// The number of all pages, free or not.
    pub(crate) fn pages(&self) -> u64 {
        self.pages
    }

    pub(crate) fn free_pages(&self) -> u64 {
        self.free
    }

    /// The number of pages that are not free.
    pub(crate) fn taken_pages(&self) -> u64 {
        self.pages - self.free
    }

    /// Whether [`Freelist::free_pages`] is the number of set bits, none of which lies beyond the bound.
    pub(crate) fn matches_its_count(&self) -> bool {
        let set_bits: u64 = self.bitmap().iter().map(|word| u64::from(word.count_ones())).sum();
        set_bits == self.free && self.next_free(self.bound()).is_none()
    }

    /// One bit for each page, which is set if the page is free.
    pub(super) fn bitmap(&self) -> &[u64] {
        &self.levels[0]
    }

    fn bound(&self) -> usize {
        usize::try_from(self.pages).expect("pages have 31 bits")
    }

    /// Raises the bound to at least `pages`. The new pages are not free.
    pub(crate) fn extend(&mut self, pages: u64) {
        self.pages = self.pages.max(pages);
        let mut words = self.bound().div_ceil(FANOUT);
        let mut level = 0;
        loop {
            if self.levels.len() == level {
                let summary = self.levels[level - 1].chunks(FANOUT).map(nonzero_words).collect();
                self.levels.push(summary);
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

    /// Like [`Freelist::extend`], and the new pages are free.
    pub(crate) fn extend_free(&mut self, pages: u64) {
        let old_pages = self.pages;
        self.extend(pages);
        self.free(PageRange::between(old_pages, self.pages));
    }

    /// Lowers the bound. Panics unless all pages beyond it are free.
    pub(crate) fn truncate(&mut self, pages: u64) {
        assert!(pages >= self.used_end() && pages <= self.pages, "only free pages are truncated");
        self.free -= self.pages - pages;
        self.pages = pages;

        let mut bits = self.bound();
        for level in 0..self.levels.len() {
            let words = bits.div_ceil(FANOUT);
            self.levels[level].truncate(words);
            if let Some(last) = self.levels[level].last_mut() {
                if !bits.is_multiple_of(FANOUT) {
                    // This keeps only the bits below the bound.
                    *last &= bit(bits) - 1;
                }
                if *last == 0
                    && let Some(above) = self.levels.get_mut(level + 1)
                {
                    above[(words - 1) / FANOUT] &= !bit(words - 1);
                }
            }
            bits = words;
        }
    }

    /// The number of pages up to the highest one that is not free.
    pub(crate) fn used_end(&self) -> u64 {
        self.span_start(self.bound(), 0) as u64
    }
}

/// A word with a set bit for each of these words that is not zero.
fn nonzero_words(words: &[u64]) -> u64 {
    let mut summary = 0;
    for (index, word) in words.iter().enumerate() {
        if *word != 0 {
            summary |= bit(index);
        }
    }
    summary
}

/// Freeing and taking given pages.
impl<N: PageNumber> Freelist<N> {
    pub(crate) fn is_free(&self, page: N) -> bool {
        let index = page.index();
        self.levels[0].get(index / FANOUT).is_some_and(|word| word & bit(index) != 0)
    }

    /// Frees pages. Panics on a double free.
    pub(crate) fn free(&mut self, range: PageRange<N>) {
        if let Err(page) = self.try_free(range) {
            panic!("page {page} is freed only once");
        }
    }

    /// Frees pages. If one is already free or beyond the bound, returns that page and changes nothing.
    pub(crate) fn try_free(&mut self, range: PageRange<N>) -> Result<(), N> {
        for page in range.iter() {
            if page.index() as u64 >= self.pages || self.is_free(page) {
                return Err(page);
            }
        }
        for page in range.indexes() {
            self.set_bit(page);
        }
        self.free += u64::from(range.pages);
        self.index_span(range);
        Ok(())
    }

    /// Sets the bit of a page, and that of each word above it that was zero.
    #[inline]
    fn set_bit(&mut self, page: usize) {
        let mut index = page;
        for level in &mut self.levels {
            let word = &mut level[index / FANOUT];
            let was_zero = *word == 0;
            *word |= bit(index);
            if !was_zero {
                break;
            }
            index /= FANOUT;
        }
    }

    /// Clears the bit of a page, and that of each word above it that becomes zero.
    #[inline]
    fn clear_bit(&mut self, page: usize) {
        let mut index = page;
        for level in &mut self.levels {
            let word = &mut level[index / FANOUT];
            *word &= !bit(index);
            if *word != 0 {
                break;
            }
            index /= FANOUT;
        }
    }

    /// Updates `spans_from` for the free span that the newly freed pages are part of.
    fn index_span(&mut self, freed: PageRange<N>) {
        // Only the pages within the longest indexed length of the freed ones can start a span that is new.
        let freed = freed.indexes();
        let lowest_start = freed.start.saturating_sub(MAX_INDEXED_SPAN);
        if self.spans_from[MAX_INDEXED_SPAN] <= lowest_start {
            return;
        }
        let start = self.span_start(freed.start, lowest_start);
        let end = self.span_end(freed.end, freed.end + MAX_INDEXED_SPAN);
        let max_len = (end - start).min(MAX_INDEXED_SPAN);
        for from in self.spans_from[..=max_len].iter_mut().rev() {
            if *from <= start {
                break;
            }
            *from = start;
        }
    }

    /// Frees every page that is free in `other`. If a page is free in both, returns that page and changes nothing.
    pub(crate) fn try_free_all(&mut self, other: &Freelist<N>) -> Result<(), N> {
        let in_both = self.bitmap().iter().zip(other.bitmap()).map(|(own, other)| own & other);
        if let Some(page) = first_set_bit(in_both) {
            return Err(N::from_index(page));
        }
        for (own_level, other_level) in self.levels.iter_mut().zip(&other.levels) {
            for (own, other) in own_level.iter_mut().zip(other_level) {
                *own |= other;
            }
        }
        self.free += other.free;
        self.spans_from = [0; MAX_INDEXED_SPAN + 1];
        Ok(())
    }

    /// Allocates the given pages. Panics unless they are free.
    pub(crate) fn take(&mut self, range: PageRange<N>) {
        for page in range.iter() {
            assert!(self.is_free(page), "page {page} is allocated only once");
            self.clear_bit(page.index());
        }
        self.free -= u64::from(range.pages);
    }

    /// Allocates those of the given pages that are free.
    #[inline]
    pub(crate) fn take_those_free(&mut self, range: PageRange<N>) {
        for page in range.iter() {
            if self.is_free(page) {
                self.clear_bit(page.index());
                self.free -= 1;
            }
        }
    }
}

fn first_set_bit(words: impl Iterator<Item = u64>) -> Option<usize> {
    let (index, word) = words.enumerate().find(|(_, word)| *word != 0)?;
    Some(index * FANOUT + word.trailing_zeros() as usize)
}

/// Searching.
impl<N: PageNumber> Freelist<N> {
    /// Allocates the lowest `pages` consecutive free pages.
    #[inline]
    pub(crate) fn alloc(&mut self, pages: u32) -> Option<N> {
        let first = if pages == 1 { N::from_index(self.next_free(0)?) } else { self.lowest_span(pages)? };
        self.take(PageRange::new(first, pages));
        Some(first)
    }

    /// The start of the lowest free span that is long enough. It is not allocated.
    pub(crate) fn lowest_span(&mut self, pages: u32) -> Option<N> {
        let mut unlimited = usize::MAX;
        let first = match self.search_span(pages, N::from_index(0), &mut unlimited) {
            Search::Found(first) => Some(first),
            Search::None => None,
            Search::OutOfBudget(_) => unreachable!("the budget is unlimited"),
        };

        // The next search for this length or more resumes here.
        let searched_to = first.map_or(self.bound(), N::index);
        for from in self.spans_from.iter_mut().skip(pages as usize) {
            *from = searched_to.max(*from);
        }
        first
    }

    /// Finds the lowest free span that is long enough, given that none starts below `from`. Each span examined
    /// decrements `budget`, and the search stops at zero.
    pub(crate) fn search_span(&self, pages: u32, from: N, budget: &mut usize) -> Search<N> {
        let wanted = pages as usize;
        let mut from = from.index().max(self.spans_from[wanted.min(MAX_INDEXED_SPAN)]);
        while let Some(start) = self.next_free(from) {
            if *budget == 0 {
                return Search::OutOfBudget(N::from_index(start));
            }
            *budget -= 1;
            let end = self.span_end(start, start + wanted);
            if end - start >= wanted {
                return Search::Found(N::from_index(start));
            }
            from = end;
        }
        Search::None
    }

    /// The lowest free page from `from` on.
    pub(crate) fn first_free(&self, from: N) -> Option<N> {
        self.next_free(from.index()).map(N::from_index)
    }

    /// The lowest page that is free here and not in `other`, which has the same bound.
    pub(crate) fn first_free_except(&self, other: &Freelist<N>) -> Option<N> {
        let only_here = self.bitmap().iter().zip(other.bitmap()).map(|(own, other)| own & !other);
        first_set_bit(only_here).map(N::from_index)
    }

    /// The first free span from `from` on, limited to `max_pages` pages.
    pub(crate) fn first_span(&self, from: N, max_pages: u32) -> Option<PageRange<N>> {
        let start = self.next_free(from.index())?;
        let end = self.span_end(start, start + max_pages as usize);
        Some(PageRange::between(start as u64, end as u64))
    }

    /// All spans of free pages, lowest first.
    pub(crate) fn spans(&self) -> impl Iterator<Item = PageRange<N>> + '_ {
        let mut end = 0;
        std::iter::from_fn(move || {
            let start = self.next_free(end)?;
            end = self.span_end(start, self.bound());
            Some(PageRange::between(start as u64, end as u64))
        })
    }

    /// How many of `pages` pages do not fit into the free pages as spans of `span_pages` pages.
    pub(crate) fn missing_in_spans(&self, pages: u64, span_pages: u32) -> u64 {
        let free_at_end = self.pages - self.used_end();
        if free_at_end - free_at_end % u64::from(span_pages) >= pages {
            return 0;
        }
        let mut missing = pages;
        let mut holes = self.spans();
        while missing > 0
            && let Some(hole) = holes.next()
        {
            let usable = hole.pages - hole.pages % span_pages;
            missing = missing.saturating_sub(usable.into());
        }
        missing
    }

    /// The lowest free page from `from` on.
    fn next_free(&self, from: usize) -> Option<usize> {
        // Climb until a level has a set bit at or after the place of `from`.
        let mut level = 0;
        let mut index = from;
        let mut found = loop {
            let word = self.levels.get(level)?.get(index / FANOUT).copied().unwrap_or(0);
            let from_index_on = word & (u64::MAX << (index % FANOUT));
            if from_index_on != 0 {
                break index / FANOUT * FANOUT + from_index_on.trailing_zeros() as usize;
            }
            index = index / FANOUT + 1;
            level += 1;
        };
        // Descend along the lowest set bits.
        for below in self.levels[..level].iter().rev() {
            found = found * FANOUT + below[found].trailing_zeros() as usize;
        }
        Some(found)
    }

    /// The first page of the free span that ends before `end`, but at least `limit`.
    fn span_start(&self, end: usize, limit: usize) -> usize {
        let mut start = end;
        while start > limit {
            let last = start - 1;
            let bits_up_to_last = last % FANOUT + 1;
            // The shift makes the bit of `last` the highest one.
            let word = self.levels[0][last / FANOUT] << (FANOUT - bits_up_to_last);
            let free = word.leading_ones() as usize;
            start -= free;
            if free < bits_up_to_last {
                break;
            }
        }
        start.max(limit)
    }

    /// The first page from `start` on that is not free, but at most `limit`.
    fn span_end(&self, start: usize, limit: usize) -> usize {
        let mut end = start;
        while end < limit {
            let Some(word) = self.levels[0].get(end / FANOUT) else { return end };
            let bits_from_end = FANOUT - end % FANOUT;
            let free = (word >> (end % FANOUT)).trailing_ones() as usize;
            end += free;
            if free < bits_from_end {
                break;
            }
        }
        end.min(limit)
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn range(first: u32, pages: u32) -> PageRange {
        PageRange::new(FilePage(first), pages)
    }

    #[test]
    fn allocates_the_lowest_page_or_span_that_fits() {
        let mut freelist: Freelist = Freelist::new(100_000);
        freelist.free(range(5, 3));
        freelist.free(range(70, 200));
        freelist.free(range(99_000, 1000));
        assert_eq!(freelist.alloc(4), Some(FilePage(70)));
        assert_eq!(freelist.alloc(1), Some(FilePage(5)));
        assert_eq!(freelist.alloc(2), Some(FilePage(6)));
        assert_eq!(freelist.alloc(197), Some(FilePage(99_000)));
        assert_eq!(freelist.spans().collect::<Vec<_>>(), [range(74, 196), range(99_197, 803)]);
        assert_eq!(freelist.free_pages(), 196 + 803);
    }

    #[test]
    fn small_holes_do_not_count_for_large_values() {
        let mut freelist = Freelist::new(1000);
        (0..100).for_each(|hole| freelist.free(range(hole * 8, 7)));
        assert_eq!(freelist.missing_in_spans(64, 16), 64);
        freelist.free(range(900, 40));
        assert_eq!([16, 32, 64].map(|pages| freelist.missing_in_spans(pages, 16)), [0, 0, 32]);
    }

    #[test]
    #[should_panic(expected = "page 6 is allocated only once")]
    fn taking_a_page_that_is_not_free_panics() {
        let mut freelist = Freelist::new(100);
        freelist.free(range(5, 1));
        freelist.take(range(5, 2));
    }

    /// Finds the lowest span by brute force.
    fn lowest_span(model: &std::collections::BTreeSet<u32>, pages: u32) -> Option<u32> {
        model.iter().copied().find(|first| (*first..first + pages).all(|page| model.contains(&page)))
    }

    #[test]
    fn agrees_with_a_plain_set() {
        let seed = harness::test_size::seed(7);
        let mut random = rand_chacha::ChaCha8Rng::seed_from_u64(seed);
        let mut freelist: Freelist = Freelist::new(0);
        let mut model = std::collections::BTreeSet::new();
        let mut used = Vec::new();
        for step in 0..20_000 {
            match random.random_range(0..11) {
                10 => {
                    let used_end = used.iter().max().map_or(0, |page| u64::from(*page) + 1);
                    assert_eq!(freelist.used_end(), used_end, "seed {seed} step {step}");
                    // Truncate rarely, so that the largest spans still find freelist.
                    if step % 40 == 0 {
                        let pages = random.random_range(used_end..=freelist.pages());
                        freelist.truncate(pages);
                        model.retain(|page| u64::from(*page) < pages);
                    }
                }
                0 => {
                    let old = freelist.pages();
                    let more = random.random_range(1..200);
                    freelist.extend_free(old + more);
                    model.extend(old as u32..(old + more) as u32);
                }
                1..5 => {
                    let page = freelist.alloc(1).map(|page| page.0);
                    assert_eq!(page, model.pop_first(), "seed {seed} step {step}");
                    used.extend(page);
                }
                5..7 => {
                    let n = random.random_range(1..90);
                    let first = freelist.alloc(n).map(|page| page.0);
                    assert_eq!(first, lowest_span(&model, n), "seed {seed} step {step}");
                    if let Some(first) = first {
                        for page in first..first + n {
                            assert!(model.remove(&page), "seed {seed} step {step}");
                            used.push(page);
                        }
                    }
                }
                _ if !used.is_empty() => {
                    let page = used.swap_remove(random.random_range(0..used.len()));
                    freelist.free(range(page, 1));
                    model.insert(page);
                }
                _ => {}
            }
            assert_eq!(freelist.free_pages(), model.len() as u64, "seed {seed} step {step}");
        }
    }
}
