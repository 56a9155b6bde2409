//! `Page::child_for` in steps, so that the cache misses of several searches overlap.
//!
//! With keys like those of Kubernetes, many separators of a branch have the same key prefix, and a search must read
//! several cells. Each step prefetches the cell that the next one reads.

use std::cmp::Ordering;
use std::hint::select_unpredictable;

use crate::btree::page::Page;

/// The usual length of a cell.
pub(super) const CELL_BYTES: usize = 32;

#[derive(Clone, Copy)]
pub(super) struct ChildSearch<'a, 'k> {
    pub(super) branch: Page<'a>,
    suffix: &'k [u8],
    /// The separators from `high` on are above the key, and those before `low` are not.
    low: usize,
    high: usize,
}

impl<'a, 'k> ChildSearch<'a, 'k> {
    #[inline(always)]
    pub(super) fn new(branch: Page<'a>, key: &'k [u8]) -> Self {
        // The first separator covers all smaller keys, so the search begins at the second.
        let (suffix, candidates) = match branch.strip_common_prefix(key) {
            Ok(suffix) => (suffix, branch.same_key_prefix(suffix, 1)),
            Err(Ordering::Less) => (key, 1..1),
            Err(_) => (key, branch.len()..branch.len()),
        };
        let search = ChildSearch { branch, suffix, low: candidates.start, high: candidates.end };
        search.prefetch();
        search
    }

    /// Compares one separator, unless the search has ended. Returns whether it needs another step.
    #[inline(always)]
    pub(super) fn step(&mut self) -> bool {
        if self.low < self.high {
            let middle = self.low.midpoint(self.high);
            let is_above = self.branch.suffix(middle) > self.suffix;
            self.high = select_unpredictable(is_above, middle, self.high);
            self.low = select_unpredictable(is_above, self.low, middle + 1);
            self.prefetch();
        }
        self.low < self.high
    }

    /// The result, after the last step.
    #[inline(always)]
    pub(super) fn child(&self) -> usize {
        self.low.saturating_sub(1)
    }

    /// Prefetches the cell that the next step compares, or after the last step the cell of the result.
    #[inline(always)]
    fn prefetch(&self) {
        let next = if self.low < self.high { self.low.midpoint(self.high) } else { self.child() };
        let cell = self.branch.cell_offset(next);
        self.branch.prefetch_line(cell);
        self.branch.prefetch_line(cell + CELL_BYTES);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::btree::page::Shape;
    use crate::btree::page::build::{Entry, build};
    use crate::limits::PAGE_BYTES;
    use crate::schema::KEYS;

    #[test]
    fn finds_the_child_that_covers_the_key() {
        let key = |number: usize| format!("/{}/pod-{:02}", number / 30, number % 30).into_bytes();
        for children in 1..60 {
            let separators: Vec<_> = (0..children).map(|child| key(30 + 2 * child)).collect();
            let entries = separators.iter().map(|separator| Entry::of_child(separator, &[0; 16]));
            let mut bytes = [0; PAGE_BYTES];
            assert!(build(&mut bytes, Shape::new(KEYS, 1), &entries.collect::<Vec<_>>(), 0));
            for key in (0..180).map(key).chain([Vec::new(), b"z".to_vec()]) {
                let mut search = ChildSearch::new(Page::new(&bytes), &key);
                while search.step() {}
                assert_eq!(search.child(), separators[1..].partition_point(|separator| *separator <= key));
            }
        }
    }
}
