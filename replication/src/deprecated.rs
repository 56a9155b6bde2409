//! Items of earlier releases, kept so that programs that use them still compile.
#![expect(missing_docs, reason = "each item is documented under its new name")]
#![expect(deprecated, reason = "old items refer to each other")]

use bytes::Buf;
pub use entries::{DIVERGED_MARKER, Marker, StateMachine};

use crate::*;

#[deprecated(note = "use `SnapshotDelivery`")]
pub type Delivery = SnapshotDelivery;
#[deprecated(note = "use `DropReason`")]
pub type Dropped = DropReason;
#[deprecated(note = "use `MarkerFile`")]
pub type Mark = Marker;
#[deprecated(note = "use `LogOpener`")]
pub type Opening = LogOpener;
#[deprecated(note = "use `PeerInbox`")]
pub type Peers<R> = PeerInbox<R>;
#[deprecated(note = "use `Placement`")]
pub type Placed = Placement;
#[deprecated(note = "use `ReadIndexResult`")]
pub type ReadOutcome = ReadIndexResult;
#[deprecated(note = "use `RejectReason`")]
pub type Refused = RejectReason;
#[deprecated(note = "use `InitialState`")]
pub type Restored = InitialState;
#[deprecated(note = "use `SpaceEffect`")]
pub type Room = SpaceEffect;
#[deprecated(note = "use `decode_identity`")]
pub fn identity_of(metadata: &[u8]) -> Result<Identity, Error> {
    decode_identity(metadata)
}

impl MessageKind {
    #[doc(hidden)]
    #[deprecated(note = "use `from_number`")]
    pub fn of(number: u64) -> Option<MessageKind> {
        MessageKind::from_number(number)
    }
}

impl Node {
    #[doc(hidden)]
    #[deprecated(note = "use `campaign_if_sole_voter`")]
    pub fn campaign_if_alone(&mut self) {
        self.campaign_if_sole_voter()
    }

    #[doc(hidden)]
    #[deprecated(note = "use `can_campaign_as_sole_voter`")]
    pub fn could_campaign_alone(&self) -> bool {
        self.can_campaign_as_sole_voter()
    }

    #[doc(hidden)]
    #[deprecated(note = "use `is_only_member`")]
    pub fn is_alone(&self) -> bool {
        self.is_only_member()
    }

    #[doc(hidden)]
    #[deprecated(note = "use `log_in_memory`")]
    pub fn kept(&self) -> (u64, u64) {
        self.log_in_memory()
    }

    #[doc(hidden)]
    #[deprecated(note = "use `read_index`")]
    pub fn read_round(&mut self, round: u64) {
        self.read_index(round)
    }
}

impl<T> Proposer<T> {
    #[doc(hidden)]
    #[deprecated(note = "use `propose_without_wake`")]
    pub fn propose_alone(&self, proposal: impl Buf, ticket: T, room: SpaceEffect) -> Result<(), Rejected<T>> {
        self.propose_without_wake(proposal, ticket, room)
    }

    #[doc(hidden)]
    #[deprecated(note = "use `run_inline_or_wake`")]
    pub fn settle(&self, here: bool) -> bool {
        self.run_inline_or_wake(here)
    }
}

impl<S: ReplicatedState> Stepper<S> {
    #[doc(hidden)]
    #[deprecated(note = "use `step`")]
    pub fn turn(&mut self) -> Result<bool, Error> {
        self.step()
    }
}

impl<T> Proposer<T> {
    #[doc(hidden)]
    #[deprecated(note = "use `propose_without_wake`, then `run_inline_or_wake`")]
    pub fn propose_and_work(
        &self,
        proposal: impl Buf,
        ticket: T,
        effect: SpaceEffect,
    ) -> Result<(), Rejected<T>> {
        self.propose_without_wake(proposal, ticket, effect)?;
        self.run_inline_or_wake(true);
        Ok(())
    }
}
