//! The old items that need the feature `raft`.

use bytes::{Buf, Bytes};

use crate::*;

#[deprecated(note = "use `SnapshotDelivery`")] pub type Delivery = SnapshotDelivery;
#[deprecated(note = "use `DropReason`")] pub type Dropped = DropReason;
#[deprecated(note = "use `MarkerFile`")] pub type Mark = Marker;
#[deprecated(note = "use `LogOpener`")] pub type Opening = LogOpener;
#[deprecated(note = "use `PeerInbox`")] pub type Peers<R> = PeerInbox<R>;
#[deprecated(note = "use `Placement`")] pub type Placed = Placement;
#[deprecated(note = "use `ReadIndexResult`")] pub type ReadOutcome = ReadIndexResult;
#[deprecated(note = "use `RejectReason`")] pub type Refused = RejectReason;
#[deprecated(note = "use `InitialState`")] pub type Restored = InitialState;
#[deprecated(note = "use `SpaceEffect`")] pub type Room = SpaceEffect;
#[deprecated(note = "use `decode_identity`")] pub fn identity_of(metadata: &[u8]) -> Result<Identity, Error> { decode_identity(metadata) }

impl EntryKind { #[doc(hidden)] #[deprecated(note = "use `is_format_v1`")] pub fn is_former(self) -> bool { self.is_format_v1() } }
impl LogOpener { #[doc(hidden)] #[deprecated(note = "use `check_identity`")] pub fn expect(&self, expected: Identity) -> Result<(), Error> { self.check_identity(expected) } }
impl Marker { #[doc(hidden)] #[deprecated(note = "use `from_name`")] pub fn of(name: &str) -> Option<Marker> { Marker::from_name(name) } }
impl MessageKind { #[doc(hidden)] #[deprecated(note = "use `from_number`")] pub fn of(number: u64) -> Option<MessageKind> { MessageKind::from_number(number) } }
impl Node { #[doc(hidden)] #[deprecated(note = "use `campaign_if_sole_voter`")] pub fn campaign_if_alone(&mut self) { self.campaign_if_sole_voter() } }
impl Node { #[doc(hidden)] #[deprecated(note = "use `can_campaign_as_sole_voter`")] pub fn could_campaign_alone(&self) -> bool { self.can_campaign_as_sole_voter() } }
impl Node { #[doc(hidden)] #[deprecated(note = "use `is_only_member`")] pub fn is_alone(&self) -> bool { self.is_only_member() } }
impl Node { #[doc(hidden)] #[deprecated(note = "use `log_in_memory`")] pub fn kept(&self) -> (u64, u64) { self.log_in_memory() } }
impl Node { #[doc(hidden)] #[deprecated(note = "use `read_index`")] pub fn read_round(&mut self, round: u64) { self.read_index(round) } }
impl<T> Proposer<T> { #[doc(hidden)] #[deprecated(note = "use `propose_without_wake`")] pub fn propose_alone(&self, proposal: impl Buf, ticket: T, room: SpaceEffect) -> Result<(), Rejected<T>> { self.propose_without_wake(proposal, ticket, room) } }
impl<T> Proposer<T> { #[doc(hidden)] #[deprecated(note = "use `run_inline_or_wake`")] pub fn settle(&self, here: bool) -> bool { self.run_inline_or_wake(here) } }
impl Status { #[doc(hidden)] #[deprecated(note = "use `inline_iterations`")] pub fn turns_by_callers(&self) -> u64 { self.inline_iterations() } }
impl<S: ReplicatedState> Stepper<S> { #[doc(hidden)] #[deprecated(note = "use `step`")] pub fn turn(&mut self) -> Result<bool, Error> { self.step() } }

impl<T> Proposer<T> {
    #[doc(hidden)]
    #[deprecated(note = "use `propose_without_wake`, then `run_inline_or_wake`")]
    pub fn propose_and_work(&self, proposal: impl Buf, ticket: T, effect: SpaceEffect) -> Result<(), Rejected<T>> {
        self.propose_without_wake(proposal, ticket, effect)?;
        self.run_inline_or_wake(true);
        Ok(())
    }
}

#[deprecated(note = "implement `Apply`, `Inspect`, `Snapshots` and `Maintain`")]
pub trait StateMachine: Send + 'static {
    type Ticket: Send + 'static;
    type View: Send + 'static;
    type Received: Send + 'static;
    fn applied(&self) -> Position;
    fn conf_state(&self) -> Vec<u8>;
    fn apply(&mut self, at: Position, proposal: Bytes, ticket: Option<Self::Ticket>);
    fn apply_membership(&mut self, at: Position, change: MembershipChange, conf_state: Vec<u8>, ticket: Option<Self::Ticket>);
    fn applied_empty(&mut self, at: Position);
    fn refused(&mut self, ticket: Self::Ticket, why: RejectReason);
    fn leadership(&mut self, leadership: Leadership);
    fn end_batch(&mut self, progress: Progress);
    fn identify(&self, proposal: &[u8]) -> Option<u64>;
    fn room(&self, _proposal: &[u8]) -> SpaceEffect { SpaceEffect::Needs }
    fn may_go_ahead(&self, _proposal: &Bytes) -> bool { false }
    fn admits(&self, _change: &MembershipChange) -> bool { true }
    fn save(&self) -> Snapshot<Self::View>;
    fn install(&mut self, snapshot: Snapshot<Self::Received>);
    fn maintain(&mut self) -> Maintenance;
    fn is_full(&self) -> bool { false }
    fn log_begins(&mut self) {}
    fn log_written(&mut self) {}
    fn log_renewed(&mut self) {}
    fn failed(&mut self, error: &Error);
}

impl<S: StateMachine> Apply for S {
    type Ticket = <S as StateMachine>::Ticket;
    fn last_applied(&self) -> Position { self.applied() }
    fn stored_conf_state(&self) -> Vec<u8> { self.conf_state() }
    fn apply_proposal(&mut self, at: Position, proposal: Bytes, ticket: Option<Self::Ticket>) { self.apply(at, proposal, ticket) }
    fn apply_conf_change(&mut self, at: Position, change: MembershipChange, conf_state: Vec<u8>, ticket: Option<Self::Ticket>) { self.apply_membership(at, change, conf_state, ticket) }
    fn apply_empty(&mut self, at: Position) { self.applied_empty(at) }
    fn reject(&mut self, ticket: Self::Ticket, why: RejectReason) { self.refused(ticket, why) }
    fn leadership_changed(&mut self, leadership: Leadership) { self.leadership(leadership) }
    fn publish_batch(&mut self, progress: Progress) { self.end_batch(progress) }
}

impl<S: StateMachine> Inspect for S {
    fn request_id(&self, proposal: &[u8]) -> Option<u64> { self.identify(proposal) }
    fn space_effect(&self, proposal: &[u8]) -> SpaceEffect { self.room(proposal) }
    fn can_apply_early(&self, proposal: &Bytes) -> bool { self.may_go_ahead(proposal) }
    fn is_valid_conf_change(&self, change: &MembershipChange) -> bool { self.admits(change) }
}

impl<S: StateMachine> Snapshots for S {
    type View = <S as StateMachine>::View;
    type Received = <S as StateMachine>::Received;
    fn take_snapshot(&self) -> Snapshot<Self::View> { self.save() }
    fn install_snapshot(&mut self, snapshot: Snapshot<Self::Received>) { self.install(snapshot) }
}

impl<S: StateMachine> Maintain for S {
    fn run_maintenance(&mut self) -> Maintenance { self.maintain() }
    fn is_memory_full(&self) -> bool { self.is_full() }
    fn log_write_started(&mut self) { self.log_begins() }
    fn log_write_finished(&mut self) { self.log_written() }
    fn log_restarted(&mut self) { self.log_renewed() }
    fn storage_failed(&mut self, error: &Error) { self.failed(error) }
}
