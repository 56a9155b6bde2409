//! Proposals forwarded by other members. They wait here until they are appended with this member's own, or forwarded to
//! a new leader. A proposal that expires here times out at its proposer.

use std::collections::VecDeque;

use crate::entry::{Entry, EntryKind};

pub(crate) struct Relayed {
    pub(crate) from: u64,
    pub(crate) entry: Entry,
    arrival_tick: u64,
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

    pub(crate) fn push(&mut self, arrival_tick: u64, from: u64, entry: Entry) {
        self.bytes += entry.size();
        let queue = if entry.kind == EntryKind::Membership { &mut self.changes } else { &mut self.proposals };
        queue.push_back(Relayed { from, entry, arrival_tick });
    }

    pub(crate) fn has_proposals(&self) -> bool {
        !self.proposals.is_empty()
    }

    /// Takes the oldest proposals up to `max_bytes` (at least one), and returns them with their size.
    pub(crate) fn take_proposals(&mut self, max_bytes: usize) -> (Vec<Relayed>, usize) {
        let (mut taken, mut bytes) = (Vec::new(), 0);
        while let Some(next) =
            self.proposals.pop_front_if(|next| bytes == 0 || bytes + next.entry.size() <= max_bytes)
        {
            bytes += next.entry.size();
            taken.push(next);
        }
        self.bytes -= bytes;
        (taken, bytes)
    }

    pub(crate) fn next_change(&self) -> Option<&Entry> {
        self.changes.front().map(|next| &next.entry)
    }

    pub(crate) fn take_change(&mut self) -> Option<Entry> {
        self.changes.pop_front().map(|next| next.entry).inspect(|entry| self.bytes -= entry.size())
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
