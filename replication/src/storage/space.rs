//! The room and the reserve of a server's log. The module `space` of `graven-state` introduces a full disk.
//!
//! Raft cannot be told that one of its entries was not written, so it never holds more than the log can certainly write.
//! A part of the reserve is kept for raft itself: votes, the first entry of a term, and release records.
//!
//! The member waits only for lack of space. Any other device error stops it when it needs the next segment.

use entries::ENTRY_OVERHEAD;

use crate::node::Node;
use crate::storage::Storage;

/// The room of a member whose disk is not full.
pub(crate) const UNLIMITED: u64 = u64::MAX;

#[derive(Debug)]
pub(crate) struct SpaceBudget {
    /// Bytes unavailable to proposals that need space.
    reserve: u64,
    /// Bytes unavailable to all proposals.
    raft_reserve: u64,
    /// The disk counts as full for this many ticks, because a segment could not be extended for a large entry.
    full_ticks: u64,
    election_ticks: u64,
}

/// How much of the reserve a write may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Priority {
    /// A proposal that needs space: none.
    Ordinary,
    /// A leader's entry that needs space: half, because the leader learns of a full disk with a delay.
    Replicated,
    /// An entry that frees space, or a membership change: all but raft's part.
    Freeing,
    /// The first entry of a term, without which no read completes: also half of raft's part.
    NewTerm,
}

/// Enough for a compaction and a few hundred deletes, and for about ten restarts.
const MIN_RESERVE: u64 = 48 << 10;
const MIN_RAFT_RESERVE: u64 = 16 << 10;

pub(crate) fn cost(bytes: usize) -> u64 {
    wal::append_cost(bytes as u64)
}

impl SpaceBudget {
    /// The reserves are 1/8 and 1/64 of a segment, or more for small segments.
    pub(crate) fn new(segment_bytes: u64, election_ticks: u64) -> SpaceBudget {
        let reserve = (segment_bytes / 8).max(MIN_RESERVE).min(segment_bytes / 2);
        let raft_reserve = (segment_bytes / 64).max(MIN_RAFT_RESERVE).min(segment_bytes / 4);
        SpaceBudget { reserve, raft_reserve, full_ticks: 0, election_ticks }
    }

    pub(crate) fn tick(&mut self) {
        self.full_ticks = self.full_ticks.saturating_sub(1);
    }

    /// Bytes that the log can accept without its reserve, or `UNLIMITED`.
    pub(crate) fn room(&self, storage: &Storage, node: &Node) -> u64 {
        if !storage.is_out_of_space() && self.full_ticks == 0 {
            return UNLIMITED;
        }
        // A write cannot span segments, so only one of this size is certain to fit.
        let max_bytes = if storage.is_out_of_space() { UNLIMITED } else { storage.append_bytes() };
        let unavailable = self.reserve + unwritten_cost(node) + storage.queued_cost();
        storage.headroom().saturating_sub(unavailable).min(max_bytes)
    }

    /// Bytes that must remain after a write.
    fn floor(&self, priority: Priority) -> u64 {
        match priority {
            Priority::Ordinary => self.reserve,
            Priority::Replicated => self.reserve.midpoint(self.raft_reserve),
            Priority::Freeing => self.raft_reserve,
            Priority::NewTerm => self.raft_reserve / 2,
        }
    }

    /// Whether entries of any size can be written after those that `node` and `storage` hold. `None`: ask again after
    /// the log's next job, which writes earlier entries, waits for a segment in preallocation, or extends it.
    pub(crate) fn fits(
        &mut self,
        storage: &mut Storage,
        node: &Node,
        bytes: usize,
        priority: Priority,
    ) -> Option<bool> {
        let pending = unwritten_cost(node) + storage.queued_cost();
        let needed = pending + cost(bytes);
        let floor = self.floor(priority);
        if storage.is_blocked() {
            return Some(false);
        }
        if needed > storage.append_bytes() {
            if pending > 0 {
                // The earlier entries get a write of their own.
                return None;
            }
            return self.fits_in_longer_segment(storage, needed, floor);
        }

        let headroom = storage.headroom();
        if headroom >= needed + self.reserve {
            return Some(true);
        }
        if storage.is_out_of_space() {
            return Some(headroom >= needed + floor);
        }

        // The next segment is being preallocated, and will restore the reserve.
        if headroom >= needed + self.raft_reserve {
            return Some(true);
        }
        let has_next_segment = storage.await_space()?;
        Some(has_next_segment || headroom >= needed + floor)
    }

    /// Asks for a segment that has space for a large write and the whole reserve, or else for the write and `floor`.
    fn fits_in_longer_segment(&mut self, storage: &mut Storage, needed: u64, floor: u64) -> Option<bool> {
        let mut fits = storage.reserve(needed + self.reserve)?;
        if !fits && floor < self.reserve {
            fits = storage.reserve(needed + floor)?;
        }
        if !fits {
            self.full_ticks = self.election_ticks;
        }
        Some(fits)
    }

    /// Whether an idle log can write the whole batch without waiting for a segment.
    pub(crate) fn has_space(&self, storage: &Storage, bytes: usize) -> bool {
        storage.headroom() >= cost(bytes) + self.reserve
    }
}

/// Log space needed for the entries that raft holds but has not yet written.
pub(crate) fn unwritten_cost(node: &Node) -> u64 {
    let unwritten = node.unwritten();
    if unwritten.count == 0 {
        return 0;
    }
    cost(unwritten.bytes + unwritten.count * ENTRY_OVERHEAD)
}

#[cfg(test)]
mod tests {
    use entries::{Entry, EntryKind, Membership};

    use super::*;
    use crate::node::{InitialState, NodeConfig, Placement};
    use crate::transport::{Message, MessageKind};

    /// Successive leaders truncate a follower's log. Only entries that no output has included count as unwritten.
    #[test]
    fn unwritten_cost_follows_every_truncation() {
        let config = NodeConfig {
            id: 1,
            election_ticks: 10,
            seed: 1,
            uncommitted_bytes: 1 << 20,
            committed_bytes: 1 << 20,
        };
        let membership = Membership { voters: vec![1, 2, 3], ..Membership::default() };
        let mut node = Node::new(&config, InitialState { membership, ..InitialState::default() }).unwrap();
        let append = |node: &mut Node, term: u64, (index, log_term): (u64, u64), lengths: &[usize]| {
            let entry = |(index, length): (u64, &usize)| Entry {
                index,
                term,
                kind: EntryKind::Proposal,
                data: vec![7; *length].into(),
            };
            let entries = (index + 1..).zip(lengths).map(entry).collect();
            let from = 2 + term % 2;
            let empty = Message::empty(MessageKind::Append);
            node.step(Message { to: 1, from, term, log_term, index, entries, ..empty }).unwrap();
        };
        let cost_of = |lengths: &[usize]| cost(lengths.iter().map(|length| length + ENTRY_OVERHEAD).sum());
        assert_eq!(unwritten_cost(&node), 0);
        append(&mut node, 1, (0, 0), &[100, 2000, 30_000, 0]);
        assert_eq!(unwritten_cost(&node), cost_of(&[100, 2000, 30_000, 0]));
        append(&mut node, 2, (2, 1), &[7]);
        assert_eq!(unwritten_cost(&node), cost_of(&[100, 2000, 7]));
        append(&mut node, 3, (0, 0), &[5, 6]);
        assert_eq!(unwritten_cost(&node), cost_of(&[5, 6]));
        while let Some(output) = node.ready() {
            node.persisted(output.number);
        }
        assert_eq!(unwritten_cost(&node), 0);
        // This truncates written entries, so their replacements count again.
        append(&mut node, 4, (1, 3), &[400, 500]);
        assert_eq!(unwritten_cost(&node), cost_of(&[400, 500]));
        node.stage(vec![7; 60].into());
        assert_eq!(unwritten_cost(&node), cost_of(&[400, 500, 60]));
        assert_eq!(node.propose(), Ok(Placement::Forwarded));
        assert_eq!(unwritten_cost(&node), cost_of(&[400, 500]));
    }
}
