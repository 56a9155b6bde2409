//! What may still be written while the disk gives no more space.
//!
//! Raft can't be told that an entry it holds was not written, and an error of the log in the middle of a turn can only
//! end the member. So the room is looked at before a proposal becomes an entry: raft never holds more than what the
//! log can take for sure. Of that, a part is kept for what gives space back (compaction, deletions), and a last
//! part for what a member needs to live: its votes, the first entry of a term, the record of what was released.
//!
//! Only missing space is waited out. A device that fails in another way ends the member when it needs the next segment.

use crate::entry::ENTRY_OVERHEAD;
use crate::error::Error;
use crate::node::Node;
use crate::storage::Storage;

/// What is kept, and whether it has been touched.
#[derive(Debug)]
pub(crate) struct SpaceBudget {
    /// Bytes not for proposals that need room.
    reserve: u64,
    /// Bytes not for proposals at all.
    raft_reserve: u64,
    /// The reserve is in use and there was no more space. Stays until it is whole again: while space is being
    /// tried for, what needs room must not get at it.
    low_space: bool,
}

/// How much of a batch may be proposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Allowed {
    Everything,
    /// Only what gives space back.
    OnlyFreeing,
    Nothing,
}

/// Bytes of the log around a frame, more than there are; sectors take one in 63 besides.
const FRAME_OVERHEAD: u64 = 512;

/// A compaction and some hundred deletions; some ten starts of a member.
const MIN_RESERVE: u64 = 48 << 10;
const MIN_RAFT_RESERVE: u64 = 16 << 10;

pub(crate) fn cost(bytes: usize) -> u64 {
    bytes as u64 + bytes as u64 / 32 + FRAME_OVERHEAD
}

impl SpaceBudget {
    /// An eighth of a segment, and a sixty-fourth; of small segments more.
    pub(crate) fn for_segment(segment_bytes: u64) -> SpaceBudget {
        let reserve = (segment_bytes / 8).max(MIN_RESERVE).min(segment_bytes / 2);
        let raft_reserve = (segment_bytes / 64).max(MIN_RAFT_RESERVE).min(segment_bytes / 4);
        SpaceBudget { reserve, raft_reserve, low_space: false }
    }

    /// Whether what needs room is refused from now on.
    pub(crate) fn update(&mut self, storage: &Storage) -> bool {
        let waits = (self.low_space || storage.is_out_of_space()) && !storage.has_failed();
        self.low_space = storage.headroom() < self.reserve && waits;
        self.low_space
    }

    /// How much of a batch of so many bytes the log has room for, `unwritten_cost` being what raft holds unwritten already.
    /// Waits for a segment that is about to be ready.
    pub(crate) fn allowed(
        &mut self,
        storage: &mut Storage,
        unwritten_cost: u64,
        bytes: usize,
    ) -> Result<Allowed, Error> {
        let wanted = unwritten_cost + cost(bytes);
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
                // Only what is longer than half a segment comes here.
                (false, false) => return Ok(Allowed::Nothing),
            }
        }
    }

    /// Whether a batch of so many bytes is let in whole and written without waiting for a segment.
    pub(crate) fn has_space(&self, storage: &Storage, unwritten_cost: u64, bytes: usize) -> bool {
        storage.headroom() >= unwritten_cost + cost(bytes) + self.reserve
    }

    /// Whether entries of a leader can be written, or a change of the membership.
    pub(crate) fn fits_in_log(
        &mut self,
        storage: &mut Storage,
        unwritten_cost: u64,
        bytes: usize,
    ) -> Result<bool, Error> {
        // More is written in several frames, each of which may leave the end of a segment unused.
        let one_frame = unwritten_cost + cost(bytes) <= storage.append_bytes();
        Ok(one_frame && self.allowed(storage, unwritten_cost, bytes)? != Allowed::Nothing)
    }
}

/// What raft holds and the log does not have yet.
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

    /// A follower's log from 1 on, as leader after leader replaces the end of it: what is held is what no output has had yet.
    #[test]
    fn what_is_held_follows_every_truncation() {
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
        let held_for = |lengths: &[usize]| cost(lengths.iter().map(|length| length + ENTRY_OVERHEAD).sum());
        assert_eq!(unwritten_cost(&node), 0);
        append(&mut node, 1, (0, 0), &[100, 2000, 30_000, 0]);
        assert_eq!(unwritten_cost(&node), held_for(&[100, 2000, 30_000, 0]));
        append(&mut node, 2, (2, 1), &[7]);
        assert_eq!(unwritten_cost(&node), held_for(&[100, 2000, 7]));
        append(&mut node, 3, (0, 0), &[5, 6]);
        assert_eq!(unwritten_cost(&node), held_for(&[5, 6]));
        while let Some(output) = node.ready() {
            node.persisted(output.number);
        }
        assert_eq!(unwritten_cost(&node), 0);
        // What is replaced now was written, and is written anew.
        append(&mut node, 4, (1, 3), &[400, 500]);
        assert_eq!(unwritten_cost(&node), held_for(&[400, 500]));
        node.stage(vec![7; 60].into());
        assert_eq!(unwritten_cost(&node), held_for(&[400, 500, 60]));
        assert_eq!(node.propose(), Ok(Placement::Forwarded));
        assert_eq!(unwritten_cost(&node), held_for(&[400, 500]));
    }
}
