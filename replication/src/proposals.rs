//! The containers that hold this member's proposals: batched in the queue, or waiting to be applied.
//! `raft_core/propose.rs` moves proposals between them.

use std::collections::{BTreeMap, VecDeque};

use bytes::{Buf, Bytes, BytesMut};
use entries::{ENTRY_OVERHEAD, Position, SpaceEffect};

/// A waiting caller's ticket, and the length of its proposal.
pub(crate) struct Caller<T> {
    pub(crate) ticket: T,
    length: u32,
    /// Set only after the proposal was appended.
    pub(crate) has_left: bool,
}

impl<T> Caller<T> {
    pub(crate) fn new(ticket: T, length: usize) -> Caller<T> {
        let length = u32::try_from(length).expect("a proposal is smaller than 4 GiB");
        Caller { ticket, length, has_left: false }
    }

    pub(crate) fn length(&self) -> usize {
        self.length as usize
    }
}

/// Proposals batched in one buffer on their way to the log. Each becomes one entry.
pub(crate) struct ProposalBatch<T> {
    data: BytesMut,
    callers: VecDeque<Caller<T>>,
    /// Offsets of the proposals with `SpaceEffect::Frees`; usually none.
    frees: Vec<u32>,
    /// If set, the proposals may be appended only in this term.
    term: Option<u64>,
    /// The state machine is known to accept all of the proposals.
    pub(crate) is_validated: bool,
}

/// The result of [`ProposalBatch::retain`].
pub(crate) struct Filtered<T> {
    /// `None` if no proposal is left.
    pub(crate) kept: Option<ProposalBatch<T>>,
    /// The tickets of the other proposals, and the bytes that they have reserved.
    pub(crate) removed: Vec<T>,
    pub(crate) removed_bytes: usize,
}

impl<T> ProposalBatch<T> {
    /// `callers` must be empty; its allocation is reused.
    pub(crate) fn new(capacity: usize, callers: VecDeque<Caller<T>>, term: Option<u64>) -> ProposalBatch<T> {
        let data = BytesMut::with_capacity(capacity);
        ProposalBatch { data, callers, frees: Vec::new(), term, is_validated: false }
    }

    pub(crate) fn push(&mut self, mut proposal: impl Buf, ticket: T, effect: SpaceEffect) {
        let length = proposal.remaining();
        if effect == SpaceEffect::Frees {
            self.frees.push(self.callers.len() as u32);
        }
        self.data.reserve(length);
        // Unlike `put`, this is inlined.
        while proposal.has_remaining() {
            let chunk = proposal.chunk();
            self.data.extend_from_slice(chunk);
            let copied = chunk.len();
            proposal.advance(copied);
        }
        self.callers.push_back(Caller::new(ticket, length));
    }

    pub(crate) fn count(&self) -> usize {
        self.callers.len()
    }

    /// Bytes of the proposals, as reserved in the queue.
    pub(crate) fn bytes(&self) -> usize {
        self.data.len()
    }

    /// Bytes that can be added without a new allocation.
    pub(crate) fn spare_bytes(&self) -> usize {
        self.data.capacity() - self.data.len()
    }

    /// Bytes that the log needs for them.
    pub(crate) fn size(&self) -> usize {
        self.data.len() + self.callers.len() * ENTRY_OVERHEAD
    }

    pub(crate) fn term(&self) -> Option<u64> {
        self.term
    }

    pub(crate) fn proposals(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.data[..];
        let next = move |caller: &Caller<T>| rest.split_off(..caller.length());
        self.callers.iter().map(next).map(|proposal| proposal.expect("the lengths match the data"))
    }

    pub(crate) fn frees_space(&self) -> bool {
        !self.frees.is_empty()
    }

    pub(crate) fn tickets(&self) -> impl Iterator<Item = &T> {
        self.callers.iter().map(|caller| &caller.ticket)
    }

    /// Emits each proposal as entry data, and returns the callers in the same order, and all of the data.
    pub(crate) fn unpack(self, mut emit: impl FnMut(Bytes)) -> (VecDeque<Caller<T>>, Bytes) {
        let all = self.data.freeze();
        let mut data = all.clone();
        let last = self.callers.len() - 1;
        for caller in self.callers.range(..last) {
            emit(data.split_to(caller.length()));
        }
        emit(data);
        (self.callers, all)
    }

    pub(crate) fn into_callers(self) -> VecDeque<Caller<T>> {
        self.callers
    }

    /// Keeps the proposals that `keep` accepts. They are copied into a new batch.
    pub(crate) fn retain(self, mut keep: impl FnMut(&[u8], SpaceEffect, &T) -> bool) -> Filtered<T> {
        let mut kept = ProposalBatch::new(0, VecDeque::new(), self.term);
        let mut removed = Vec::new();
        let mut removed_bytes = 0;
        let mut frees = self.frees.iter().copied().peekable();
        let mut rest = &self.data[..];
        for (number, Caller { ticket, length, .. }) in (0u32..).zip(self.callers) {
            let proposal = rest.split_off(..length as usize).expect("the lengths match the data");
            let effect =
                if frees.next_if_eq(&number).is_some() { SpaceEffect::Frees } else { SpaceEffect::Needs };
            if keep(proposal, effect, &ticket) {
                kept.push(proposal, ticket, effect);
            } else {
                removed_bytes += proposal.len();
                removed.push(ticket);
            }
        }
        let kept = (!kept.callers.is_empty()).then_some(kept);
        Filtered { kept, removed, removed_bytes }
    }
}

/// What is needed to propose requests again.
pub(crate) struct Original {
    /// The proposals, one after the other. The bytes are shared with their entries.
    pub(crate) data: Bytes,
    pub(crate) arrival_tick: u64,
}

pub(crate) struct AppendedBatch<T> {
    /// Position of the next caller's entry.
    next: Position,
    pub(crate) callers: VecDeque<Caller<T>>,
    /// The reservation in the queue, released when all callers have their responses.
    pub(crate) count: usize,
    pub(crate) bytes: usize,
    /// `None` if the proposals must not be resent.
    pub(crate) original: Option<Original>,
}

pub(crate) struct Forwarded<T> {
    pub(crate) ticket: T,
    pub(crate) bytes: usize,
    pub(crate) sent: SentAt,
    /// `None` if the proposal must not be resent.
    pub(crate) original: Option<Original>,
}

impl<T> Forwarded<T> {
    pub(crate) fn new(ticket: T, bytes: usize, sent: SentAt) -> Forwarded<T> {
        Forwarded { ticket, bytes, sent, original: None }
    }
}

/// When a proposal was forwarded.
#[derive(Clone, Copy)]
pub(crate) struct SentAt {
    pub(crate) tick: u64,
    pub(crate) term: u64,
}

/// Matches committed entries to the local callers that wait for them.
///
/// A proposal appended to this leader's log is matched by position. Its fate is known once that index is applied, or an
/// earlier entry with a higher term: terms never decrease along a log. A forwarded proposal is matched by request ID;
/// it can be lost silently, so it times out or is resent (`raft_core/resend.rs`). Losing the leadership decides
/// nothing, because the new leader may still commit the old leader's entries.
pub(crate) struct PendingProposals<T> {
    /// Ordered by term, then by index.
    appended: VecDeque<AppendedBatch<T>>,
    forwarded: BTreeMap<u64, Forwarded<T>>,
}

impl<T> Default for PendingProposals<T> {
    fn default() -> Self {
        PendingProposals { appended: VecDeque::new(), forwarded: BTreeMap::new() }
    }
}

impl<T> PendingProposals<T> {
    /// Records callers whose entries start at `first`.
    pub(crate) fn appended(
        &mut self,
        first: Position,
        callers: VecDeque<Caller<T>>,
        bytes: usize,
        original: Option<Original>,
    ) {
        self.appended.push_back(AppendedBatch {
            next: first,
            count: callers.len(),
            callers,
            bytes,
            original,
        });
    }

    /// Records a forwarded proposal. Returns the one that it replaces under the same ID, which the caller must reject.
    pub(crate) fn forwarded(&mut self, id: u64, forwarded: Forwarded<T>) -> Option<Forwarded<T>> {
        self.forwarded.insert(id, forwarded)
    }

    pub(crate) fn take_by_position(&mut self, at: Position) -> Option<T> {
        let batch = self.appended.front_mut()?;
        if batch.next != at {
            return None;
        }
        batch.next.index += 1;
        batch.callers.pop_front().map(|caller| caller.ticket)
    }

    /// Like `take_by_position` for up to `count` entries of one term from `first` on, but leaves the last ticket of a batch.
    /// Returns the number of entries.
    pub(crate) fn take_run(&mut self, first: Position, count: usize, tickets: &mut Vec<Option<T>>) -> usize {
        let Some(batch) = self.appended.front_mut().filter(|batch| batch.next == first) else { return 0 };
        let count = count.min(batch.callers.len().saturating_sub(1));
        batch.next.index += count as u64;
        tickets.extend(batch.callers.drain(..count).map(|caller| Some(caller.ticket)));
        count
    }

    pub(crate) fn has_forwarded(&self) -> bool {
        !self.forwarded.is_empty()
    }

    pub(crate) fn take_by_id(&mut self, id: u64) -> Option<Forwarded<T>> {
        self.forwarded.remove(&id)
    }

    /// Like `take_by_id`, unless the proposal was last sent in a later term than `term`.
    pub(crate) fn take_sent_by(&mut self, id: u64, term: u64) -> Option<Forwarded<T>> {
        let forwarded = self.forwarded.get(&id)?;
        if forwarded.sent.term > term {
            return None;
        }
        self.forwarded.remove(&id)
    }

    /// Removes the proposals that may be resent, and are bound to a term before `term`.
    pub(crate) fn take_bound_before(&mut self, term: u64) -> Vec<Forwarded<T>> {
        let is_lost = |_: &u64, entry: &mut Forwarded<T>| entry.original.is_some() && entry.sent.term < term;
        self.forwarded.extract_if(.., is_lost).map(|(_, entry)| entry).collect()
    }

    /// The proposals of these callers will not be resent.
    pub(crate) fn forbid_resending(&mut self, is_affected: impl Fn(&T) -> bool) {
        for entry in self.forwarded.values_mut().filter(|entry| is_affected(&entry.ticket)) {
            entry.original = None;
        }
        for caller in self.appended.iter_mut().flat_map(|batch| &mut batch.callers) {
            caller.has_left |= is_affected(&caller.ticket);
        }
    }

    /// Removes the oldest batch if all of its tickets have been taken.
    pub(crate) fn pop_completed(&mut self) -> Option<AppendedBatch<T>> {
        self.appended.pop_front_if(|batch| batch.callers.is_empty())
    }

    /// Removes the oldest batch if it can no longer commit, given that `at` is committed.
    pub(crate) fn pop_overwritten(&mut self, at: Position) -> Option<AppendedBatch<T>> {
        self.appended.pop_front_if(|batch| batch.next.index < at.index || batch.next.term < at.term)
    }

    /// Removes the forwarded proposals that have timed out.
    pub(crate) fn take_expired(&mut self, is_expired: impl Fn(SentAt) -> bool) -> Vec<Forwarded<T>> {
        self.forwarded.extract_if(.., |_, entry| is_expired(entry.sent)).map(|(_, entry)| entry).collect()
    }

    pub(crate) fn drain(&mut self) -> (VecDeque<AppendedBatch<T>>, Vec<Forwarded<T>>) {
        let forwarded = std::mem::take(&mut self.forwarded).into_values().collect();
        (std::mem::take(&mut self.appended), forwarded)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.appended.is_empty() && self.forwarded.is_empty()
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    fn batch() -> ProposalBatch<usize> {
        let mut batch = ProposalBatch::new(0, VecDeque::new(), Some(7));
        for (ticket, effect) in [SpaceEffect::Needs, SpaceEffect::Frees].repeat(2).into_iter().enumerate() {
            batch.push(&vec![ticket as u8; 10 * ticket][..], ticket, effect);
        }
        batch
    }

    #[test]
    fn each_proposal_becomes_one_entry() {
        let batch = batch();
        assert_eq!((batch.count(), batch.bytes(), batch.size()), (4, 60, 60 + 4 * ENTRY_OVERHEAD));
        assert!(batch.proposals().eq((0..4u8).map(|ticket| vec![ticket; 10 * usize::from(ticket)])));
        let mut entries = Vec::new();
        let (callers, _) = batch.unpack(|data| entries.push(data));
        assert!(entries.into_iter().eq((0..4u8).map(|ticket| vec![ticket; 10 * usize::from(ticket)])));
        assert!(callers.into_iter().map(|caller| caller.ticket).eq(0..4));
    }

    #[test]
    fn retain_keeps_only_matching_proposals() {
        let Filtered { kept, removed, removed_bytes } =
            batch().retain(|_, effect, _| effect == SpaceEffect::Frees);
        let kept = kept.expect("two are left");
        assert_eq!((kept.frees.clone(), kept.bytes(), kept.term()), (vec![0, 1], 40, Some(7)));
        assert!(kept.proposals().eq([&[1u8; 10][..], &[3; 30]]));
        assert_eq!((removed, removed_bytes), (vec![0, 2], 20));
    }

    fn at(index: u64, term: u64) -> Position {
        Position { index, term }
    }

    fn callers(tickets: &[&'static str]) -> VecDeque<Caller<&'static str>> {
        let mut batch = ProposalBatch::new(0, VecDeque::new(), None);
        tickets.iter().for_each(|ticket| batch.push(&b"x"[..], *ticket, SpaceEffect::Needs));
        batch.into_callers()
    }

    fn left(batch: Option<AppendedBatch<&'static str>>) -> Vec<&'static str> {
        batch.into_iter().flat_map(|batch| batch.callers).map(|caller| caller.ticket).collect()
    }

    #[test]
    fn each_caller_is_matched_once_by_position() {
        let mut pending = PendingProposals::default();
        pending.appended(at(5, 2), callers(&["a", "b", "c"]), 3, None);
        pending.appended(at(8, 2), callers(&["d"]), 1, None);
        assert_eq!(pending.take_by_position(at(4, 2)), None);
        assert_eq!(pending.take_by_position(at(5, 2)), Some("a"));
        assert_eq!(pending.take_by_position(at(5, 2)), None);
        assert!(pending.pop_overwritten(at(6, 2)).is_none() && pending.pop_completed().is_none());
        assert_eq!(pending.take_by_position(at(6, 2)), Some("b"));
        assert_eq!(pending.take_by_position(at(7, 2)), Some("c"));
        let pop_completed = pending.pop_completed().unwrap();
        assert_eq!((pop_completed.count, pop_completed.bytes), (3, 3));
        assert_eq!(pending.take_by_position(at(8, 2)), Some("d"));
        assert!(pending.pop_completed().is_some() && pending.is_empty());
    }

    #[test]
    fn entries_replaced_by_another_leader_are_reported_as_overwritten() {
        let mut pending = PendingProposals::default();
        pending.appended(at(5, 2), callers(&["a", "b"]), 2, None);
        pending.appended(at(7, 2), callers(&["c"]), 1, None);
        // The member leads again, and its new entries reuse the old indexes.
        pending.appended(at(7, 4), callers(&["d"]), 1, None);
        assert_eq!(pending.take_by_position(at(5, 2)), Some("a"));
        assert_eq!(left(pending.pop_overwritten(at(6, 3))), ["b"]);
        assert_eq!(left(pending.pop_overwritten(at(6, 3))), ["c"]);
        assert!(pending.pop_overwritten(at(6, 3)).is_none());
        assert_eq!(pending.take_by_position(at(6, 3)), None);
        assert_eq!(pending.take_by_position(at(7, 4)), Some("d"));
    }

    #[test]
    fn a_rejection_of_an_earlier_term_does_not_match_a_resent_proposal() {
        let mut pending = PendingProposals::default();
        pending.forwarded(7, Forwarded::new("a", 1, SentAt { tick: 0, term: 3 }));
        assert!(pending.take_sent_by(7, 2).is_none() && pending.take_sent_by(7, 3).is_some());
    }

    #[test]
    fn forwarded_proposals_are_matched_by_id_or_expire() {
        let mut pending = PendingProposals::default();
        assert!(!pending.has_forwarded());
        for (id, ticket) in [(77, "a"), (78, "b")] {
            assert!(pending.forwarded(id, Forwarded::new(ticket, 1, SentAt { tick: 30, term: 1 })).is_none());
        }
        assert!(pending.has_forwarded() && pending.take_by_id(76).is_none());
        assert_eq!(pending.take_by_id(77).unwrap().ticket, "a");
        assert!(pending.take_by_id(77).is_none() && pending.take_expired(|sent| sent.tick <= 29).is_empty());
        assert_eq!(
            pending.forwarded(78, Forwarded::new("c", 1, SentAt { tick: 40, term: 1 })).unwrap().ticket,
            "b"
        );
        assert_eq!(pending.take_expired(|sent| sent.tick <= 40)[0].ticket, "c");
        assert!(pending.is_empty());
    }
}
