//! Proposals batched in one buffer on their way to the log. Each becomes one entry.

use std::collections::VecDeque;

use bytes::{Buf, Bytes, BytesMut};
use entries::{ENTRY_OVERHEAD, SpaceEffect};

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
}
