//! Moves pages between the freelist and the pins of readers in other processes (`space::other_processes`).
//!
//! A held page is treated like one that a view pins: it is not free, but each checkpoint stores it as free.

use super::FilePages;
use crate::mmap::PageRange;

impl FilePages {
    /// Holds pages that would become free, if a pinned checkpoint contains them. Returns whether it does.
    #[inline]
    pub(super) fn try_hold(&mut self, range: PageRange) -> bool {
        let is_held = self.other_processes.as_mut().is_some_and(|others| others.try_hold(range));
        if is_held {
            // Most such pages are pending already.
            self.pending_free.take_those_free(range);
            self.add_pending_free(range);
        }
        is_held
    }

    /// Takes free pages from the freelist, if a pinned checkpoint contains them.
    pub(in crate::btree) fn hold_free(&mut self, range: PageRange) {
        if self.try_hold(range) {
            let freelist = self.freelist.as_mut().expect("no background write is in progress");
            freelist.take(range);
            self.allocated = freelist.taken_pages();
        }
    }

    /// Calls [`FilePages::hold_free`] for all free pages below `end`, which must be within the file.
    pub(in crate::btree) fn hold_free_pages_below(&mut self, end: u64) {
        let freelist = self.freelist.as_mut().expect("no background write is in progress");
        // If the newest meta page was corrupt, a reader may have pinned a longer state than the one that was opened.
        if end > freelist.pages() {
            freelist.extend_free(end);
        }
        let runs: Vec<PageRange> = freelist.runs().take_while(|run| u64::from(run.first) < end).collect();
        for run in runs {
            self.hold_free(PageRange::between(run.first.into(), run.end().min(end)));
        }
    }

    /// Lets the next sweeps free the pages of the pins that have ended.
    #[inline]
    pub(in crate::btree) fn release_ended_pins(&mut self) {
        if let Some(others) = &mut self.other_processes {
            others.release_ended(&mut self.deferred);
        }
    }
}
