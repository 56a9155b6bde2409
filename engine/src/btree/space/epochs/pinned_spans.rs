//! Spans in the arena that another thread reads without a view (`checkpoint::early_write`).

use std::collections::BTreeSet;
use std::sync::Arc;

use base::mutants::fault;

use super::{Epochs, Garbage};
use crate::mmap::{ArenaSlot, SlotRange};

/// While this exists, the slots of its spans are not reused.
pub(in crate::btree) struct SpanPin {
    _token: Arc<()>,
}

pub(super) struct PinnedSpans {
    token: Arc<()>,
    /// The first slots of the spans.
    slots: BTreeSet<ArenaSlot>,
    /// The pages of those that the working state still refers to.
    pages: u64,
    /// The others, which are parked when the pin has ended.
    retired: Vec<Garbage>,
}

impl Epochs {
    /// The spans must be published, and in the working state.
    pub(in crate::btree) fn pin_spans(&mut self, spans: impl Iterator<Item = SlotRange>) -> SpanPin {
        assert!(self.pinned.is_none(), "one early write runs at a time");
        let token = Arc::new(());
        let pinned =
            PinnedSpans { token: Arc::clone(&token), slots: BTreeSet::new(), pages: 0, retired: Vec::new() };
        let pinned = self.pinned.insert(pinned);
        for span in spans {
            pinned.slots.insert(span.first);
            pinned.pages += u64::from(span.pages);
        }
        SpanPin { _token: token }
    }

    pub(in crate::btree) fn has_pinned_spans(&self) -> bool {
        self.pinned.is_some()
    }

    /// The dirty pages that are pinned.
    #[inline]
    pub(in crate::btree) fn pinned_pages(&self) -> u64 {
        self.pinned.as_ref().map_or(0, |pinned| pinned.pages)
    }

    /// Ends the pin if its [`SpanPin`] was dropped. Returns whether it has done so.
    pub(in crate::btree) fn unpin_spans_if_unused(&mut self) -> bool {
        // Unlike a look at the count, `get_mut` orders the other thread's reads before the reuse of the slots.
        let Some(pinned) = self.pinned.take_if(|pinned| Arc::get_mut(&mut pinned.token).is_some()) else {
            return false;
        };
        pinned.retired.into_iter().for_each(|garbage| self.park(garbage));
        true
    }

    /// Keeps the retired slots from `first` on if they are pinned, and else parks them.
    pub(super) fn park_unless_pinned(&mut self, first: ArenaSlot, garbage: Garbage) {
        let Some(pinned) = self.pinned.as_mut().filter(|pinned| pinned.slots.contains(&first)) else {
            return self.park(garbage);
        };
        pinned.pages -= u64::from(garbage.pages);
        fault!(EngineFault::FreesInFlightValue, {
            pinned.slots.remove(&first);
            return self.park(garbage);
        });
        pinned.retired.push(garbage);
    }
}
