//! Proposals forwarded by other members. They wait here until they are appended with this member's own, or, unless they
//! are bound to a term, forwarded to a new leader. A proposal that expires here times out at its proposer.

use std::collections::VecDeque;

use entries::{Entry, EntryKind};

pub(crate) struct Relayed {
    pub(crate) from: u64,
    /// The term to which the proposal is bound, or 0.
    pub(crate) term: u64,
    pub(crate) entry: Entry,
    arrival_tick: u64,
}

/// The oldest proposals, which make one batch.
pub(crate) struct NextProposals {
    pub(crate) count: usize,
    pub(crate) bytes: usize,
}

#[derive(Default)]
pub(crate) struct Relay {
    proposals: VecDeque<Relayed>,
    changes: VecDeque<Relayed>,
    bytes: usize,
}

impl Relay {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes + (self.proposals.len() + self.changes.len()) * size_of::<Relayed>()
    }

    pub(crate) fn push(&mut self, arrival_tick: u64, from: u64, term: u64, entry: Entry) {
        self.bytes += entry.size();
        let queue = if entry.kind == EntryKind::Membership { &mut self.changes } else { &mut self.proposals };
        queue.push_back(Relayed { from, term, entry, arrival_tick });
    }

    pub(crate) fn has_proposals(&self) -> bool {
        !self.proposals.is_empty()
    }

    /// The oldest proposals up to `max_bytes`. The first may be larger.
    pub(crate) fn next_proposals(&self, max_bytes: usize) -> NextProposals {
        let mut count = 0;
        let mut bytes = 0;
        for size in self.proposals.iter().map(|next| next.entry.size()) {
            if count > 0 && bytes + size > max_bytes {
                break;
            }
            count += 1;
            bytes += size;
        }
        NextProposals { count, bytes }
    }

    pub(crate) fn take_proposal(&mut self) -> Option<Relayed> {
        let next = self.proposals.pop_front()?;
        self.bytes -= next.entry.size();
        Some(next)
    }

    pub(crate) fn next_change(&self) -> Option<&Entry> {
        self.changes.front().map(|next| &next.entry)
    }

    pub(crate) fn take_change(&mut self) -> Option<Entry> {
        let next = self.changes.pop_front()?;
        self.bytes -= next.entry.size();
        Some(next.entry)
    }

    /// Drops entries that arrived before this tick.
    pub(crate) fn expire(&mut self, before: u64) {
        for waiting in [&mut self.proposals, &mut self.changes] {
            while let Some(expired) = waiting.pop_front_if(|next| next.arrival_tick < before) {
                self.bytes -= expired.entry.size();
            }
        }
    }
}
