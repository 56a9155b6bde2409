//! The large values that are only in the arena, and that no background write has taken yet.
//!
//! They are only counted. An early write finds them in the pages that were copied since the oldest one was put. That
//! visits all waiting values, of which the limit for changes in memory allows some thousands.

use base::thresholds::crossed;

use crate::btree::Tree;
use crate::btree::page::{ArenaSpan, PageRef, SpanRef};
use crate::limits::PAGE_BYTES;
use crate::mmap::ArenaSlot;
use crate::schema::{BUCKETS, Bucket};
use crate::thresholds::MAX_EARLY_VALUES;

/// A removed value counts until the next search.
#[derive(Default)]
pub(in crate::btree) struct WaitingValues {
    pub(in crate::btree) pages: u64,
    /// The part of `pages` that was the open value, and so has new data.
    appended_pages: u64,
    /// The pages of the longest value since the last checkpoint began.
    pub(in crate::btree) longest_span: u32,
    /// By bucket: the birth of the oldest value. No page on the path to a value is older than that value.
    oldest_births: [Option<u64>; BUCKETS],
}

pub(super) struct WaitingValue {
    pub(super) bucket: Bucket,
    pub(super) key: Vec<u8>,
    pub(super) span: ArenaSpan,
}

impl Tree {
    /// Bytes of the values that wait for an early write.
    pub(crate) fn early_bytes(&self) -> usize {
        self.waiting.pages as usize * PAGE_BYTES
    }

    /// The part of [`Tree::early_bytes`] that was appended, and not written by maintenance.
    pub(crate) fn appended_early_bytes(&self) -> usize {
        self.waiting.appended_pages as usize * PAGE_BYTES
    }

    /// Call it for each span in the arena that enters a bucket.
    pub(in crate::btree) fn count_waiting(&mut self, bucket: Bucket, span: ArenaSpan) {
        let pages = span.slots().pages;
        let birth = self.pages.birth(span.first);
        let waiting = &mut self.waiting;
        waiting.pages += u64::from(pages);
        if self.pages.was_open(span.first) {
            waiting.appended_pages += u64::from(pages);
        }
        waiting.longest_span = waiting.longest_span.max(pages);
        let oldest = &mut waiting.oldest_births[usize::from(bucket.0)];
        *oldest = Some(oldest.map_or(birth, |oldest| oldest.min(birth)));
    }

    /// The oldest values that are not held, until they have `max_bytes`. They no longer count as waiting.
    pub(super) fn take_waiting_values(
        &mut self,
        max_bytes: usize,
        is_held: impl Fn(Bucket, &[u8]) -> bool,
    ) -> Vec<WaitingValue> {
        let mut found = Vec::new();
        for (bucket, since) in (0..).map(Bucket).zip(self.waiting.oldest_births) {
            if let (Some(PageRef::Arena { slot, .. }), Some(since)) = (self.working.root(bucket).page, since)
            {
                self.find_values(slot, since, &mut found);
            }
        }
        found.sort_by_key(|value| self.pages.birth(value.span.first));

        self.waiting = WaitingValues { longest_span: self.waiting.longest_span, ..WaitingValues::default() };
        let mut taken = Vec::new();
        let mut bytes = 0;
        for value in found {
            let has_room =
                bytes < max_bytes && (taken.len() < MAX_EARLY_VALUES.get() || max_bytes == usize::MAX);
            if has_room && !is_held(value.bucket, &value.key) {
                bytes += value.span.slots().bytes();
                taken.push(value);
            } else {
                self.count_waiting(value.bucket, value.span);
            }
        }
        if taken.len() == MAX_EARLY_VALUES.get() && self.waiting.pages > 0 {
            crossed!(MAX_EARLY_VALUES);
        }
        taken
    }

    /// Adds the values of a subtree that were born from the epoch `since` on. The recursion is as deep as the tree.
    fn find_values(&self, slot: ArenaSlot, since: u64, found: &mut Vec<WaitingValue>) {
        if self.pages.birth(slot) < since {
            return;
        }
        let page = self.arena_page(slot);
        for index in 0..page.len() {
            if !page.is_leaf() {
                if let PageRef::Arena { slot: child, .. } = page.child_page(index) {
                    self.find_values(child, since, found);
                }
            } else if let Some(SpanRef::Arena(span)) = page.span(index)
                && self.pages.birth(span.first) >= since
            {
                found.push(WaitingValue { bucket: page.bucket(), key: page.entry(index).key(), span });
            }
        }
    }
}
