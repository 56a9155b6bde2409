//! Proposals forwarded by other members. They wait here until they are appended with this member's own, or forwarded to
//! a new leader. A dropped proposal times out at its proposer.

use std::collections::VecDeque;

use crate::entry::{Entry, EntryKind};

#[derive(Default)]
pub(crate) struct Relay {
    /// Each with its arrival tick.
    proposals: VecDeque<(u64, Entry)>,
    changes: VecDeque<(u64, Entry)>,
    bytes: usize,
}

impl Relay {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes + (self.proposals.len() + self.changes.len()) * size_of::<(u64, Entry)>()
    }

    pub(crate) fn push(&mut self, tick: u64, entry: Entry) {
        self.bytes += entry.size();
        match entry.kind {
            EntryKind::Membership => self.changes.push_back((tick, entry)),
            _ => self.proposals.push_back((tick, entry)),
        }
    }

    pub(crate) fn has_proposals(&self) -> bool {
        !self.proposals.is_empty()
    }

    pub(crate) fn has_changes(&self) -> bool {
        !self.changes.is_empty()
    }

    /// Takes the oldest proposals up to `max_bytes` (at least one), and returns them with their size.
    pub(crate) fn take_proposals(&mut self, max_bytes: usize) -> (Vec<Entry>, usize) {
        let (mut taken, mut bytes) = (Vec::new(), 0);
        while let Some((_, entry)) =
            self.proposals.pop_front_if(|(_, entry)| bytes == 0 || bytes + entry.size() <= max_bytes)
        {
            bytes += entry.size();
            taken.push(entry);
        }
        self.bytes -= bytes;
        (taken, bytes)
    }

    pub(crate) fn take_change(&mut self) -> Option<Entry> {
        self.changes.pop_front().map(|(_, entry)| entry).inspect(|entry| self.bytes -= entry.size())
    }

    /// Drops entries that arrived before this tick.
    pub(crate) fn expire(&mut self, before: u64) {
        for waiting in [&mut self.proposals, &mut self.changes] {
            while let Some((_, entry)) = waiting.pop_front_if(|(arrived_at, _)| *arrived_at < before) {
                self.bytes -= entry.size();
            }
        }
    }
}
