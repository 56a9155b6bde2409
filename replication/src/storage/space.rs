//! Admission control for the log while the disk is full.
//!
//! Raft cannot be told that one of its entries was not written, and a log error during an iteration stops the member.
//! So space is checked before a proposal becomes an entry: raft never holds more than the log can certainly write. One
//! reserve is kept for proposals that free space (compaction, deletes). A smaller one is kept for raft itself: votes,
//! the first entry of a term, and release records.
//!
//! The member waits only for lack of space. Any other device error stops it when it needs the next segment.

use crate::entry::ENTRY_OVERHEAD;
use crate::error::Error;
use crate::node::Node;
use crate::storage::Storage;

#[derive(Debug)]
pub(crate) struct SpaceBudget {
    /// Bytes unavailable to proposals that need space.
    reserve: u64,
    /// Bytes unavailable to all proposals.
    raft_reserve: u64,
    /// The reserve is in use and the disk is full. Stays set until the reserve is restored, so that it is also
    /// protected while preallocation is being retried.
    low_space: bool,
}

/// Which proposals of a batch may be appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Allowed {
    Everything,
    OnlyFreeing,
    Nothing,
}

/// Upper bound on a frame's fixed overhead. Sector headers add another 1/63.
const FRAME_OVERHEAD: u64 = 512;

/// Enough for a compaction and a few hundred deletes, and for about ten restarts.
const MIN_RESERVE: u64 = 48 << 10;
const MIN_RAFT_RESERVE: u64 = 16 << 10;

pub(crate) fn cost(bytes: usize) -> u64 {
    bytes as u64 + bytes as u64 / 32 + FRAME_OVERHEAD
}

impl SpaceBudget {
    /// The reserves are 1/8 and 1/64 of a segment, or more for small segments.
    pub(crate) fn for_segment(segment_bytes: u64) -> SpaceBudget {
        let reserve = (segment_bytes / 8).max(MIN_RESERVE).min(segment_bytes / 2);
        let raft_reserve = (segment_bytes / 64).max(MIN_RAFT_RESERVE).min(segment_bytes / 4);
        SpaceBudget { reserve, raft_reserve, low_space: false }
    }

    /// Returns whether proposals that need space must now be rejected.
    pub(crate) fn update(&mut self, storage: &Storage) -> bool {
        let waits = (self.low_space || storage.is_out_of_space()) && !storage.has_failed();
        self.low_space = storage.headroom() < self.reserve && waits;
        self.low_space
    }

    /// Decides on a batch, given the `pending` cost of unwritten entries. Waits for a segment in preallocation.
    pub(crate) fn allowed(
        &mut self,
        storage: &mut Storage,
        pending: u64,
        bytes: usize,
    ) -> Result<Allowed, Error> {
        let wanted = pending + cost(bytes);
        let mut waited = false;
        loop {
            let headroom = storage.headroom();
            if headroom >= wanted + self.reserve {
                return Ok(Allowed::Everything);
            }
            let out_of_space = self.update(storage) || storage.is_out_of_space();
            match (headroom >= wanted + self.raft_reserve, out_of_space) {
                (true, false) => return Ok(Allowed::Everything),
                (true, true) => return Ok(Allowed::OnlyFreeing),
                (false, true) => return Ok(Allowed::Nothing),
                (false, false) if !waited => waited = storage.await_space()?,
                // Only a batch larger than half a segment gets here.
                (false, false) => return Ok(Allowed::Nothing),
            }
        }
    }

    /// Whether the whole batch can be written without waiting for a segment.
    pub(crate) fn has_space(&self, storage: &Storage, pending: u64, bytes: usize) -> bool {
        storage.headroom() >= pending + cost(bytes) + self.reserve
    }

    /// Whether a leader's entries, or a membership change, can be written.
    pub(crate) fn fits_in_log(
        &mut self,
        storage: &mut Storage,
        pending: u64,
        bytes: usize,
    ) -> Result<bool, Error> {
        // Anything larger takes several frames, each of which may waste the end of a segment.
        let one_frame = pending + cost(bytes) <= storage.append_bytes();
        Ok(one_frame && self.allowed(storage, pending, bytes)? != Allowed::Nothing)
    }
}

/// Log space needed for the entries that raft holds but has not yet written.
pub(crate) fn unwritten_cost(node: &Node) -> u64 {
    match node.unwritten() {
        (0, _) => 0,
        (entries, bytes) => cost(bytes + entries * ENTRY_OVERHEAD),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::{Entry, EntryKind};
    use crate::membership::Membership;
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
