//! Items of earlier releases, kept so that programs that use them still compile.
#![expect(missing_docs, reason = "each item is documented under its new name")]
#![expect(deprecated, reason = "old items refer to each other")]

use bytes::Bytes;

use crate::*;

#[deprecated(note = "use `MarkerFile::Diverged`")]
pub const DIVERGED_MARKER: &str = "diverged";

#[deprecated(note = "use `MarkerFile`")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Marker {
    Installing(Position),
    Recovering,
    Wiped,
}

impl Marker {
    pub fn name(self) -> String {
        match self {
            Marker::Installing(at) => MarkerFile::Installing(at).name(),
            Marker::Recovering => MarkerFile::Recovering.name(),
            Marker::Wiped => MarkerFile::Wiped.name(),
        }
    }

    pub fn from_name(name: &str) -> Option<Marker> {
        match MarkerFile::from_name(name)? {
            MarkerFile::Installing(at) => Some(Marker::Installing(at)),
            MarkerFile::Recovering => Some(Marker::Recovering),
            MarkerFile::Wiped => Some(Marker::Wiped),
            MarkerFile::Diverged => None,
        }
    }
}

impl EntryKind {
    #[doc(hidden)]
    #[deprecated(note = "use `is_format_v1`")]
    pub fn is_former(self) -> bool {
        self.is_format_v1()
    }
}

impl LogOpener {
    #[doc(hidden)]
    #[deprecated(note = "use `check_identity`")]
    pub fn expect(&self, expected: Identity) -> Result<(), Error> {
        self.check_identity(expected)
    }
}

impl Marker {
    #[doc(hidden)]
    #[deprecated(note = "use `from_name`")]
    pub fn of(name: &str) -> Option<Marker> {
        Marker::from_name(name)
    }
}

impl Status {
    #[doc(hidden)]
    #[deprecated(note = "use `inline_iterations`")]
    pub fn turns_by_callers(&self) -> u64 {
        self.inline_iterations()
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
    fn apply_membership(
        &mut self,
        at: Position,
        change: MembershipChange,
        conf_state: Vec<u8>,
        ticket: Option<Self::Ticket>,
    );
    fn applied_empty(&mut self, at: Position);
    fn refused(&mut self, ticket: Self::Ticket, why: RejectReason);
    fn leadership(&mut self, leadership: Leadership);
    fn end_batch(&mut self, progress: Progress);
    fn identify(&self, proposal: &[u8]) -> Option<u64>;
    fn room(&self, _proposal: &[u8]) -> SpaceEffect {
        SpaceEffect::Needs
    }
    fn may_go_ahead(&self, _proposal: &Bytes) -> bool {
        false
    }
    fn admits(&self, _change: &MembershipChange) -> bool {
        true
    }
    fn save(&self) -> Snapshot<Self::View>;
    fn install(&mut self, snapshot: Snapshot<Self::Received>);
    fn maintain(&mut self) -> Maintenance;
    fn is_full(&self) -> bool {
        false
    }
    fn log_begins(&mut self) {}
    fn log_written(&mut self) {}
    fn log_renewed(&mut self) {}
    fn failed(&mut self, error: &Error);
}

impl<S: StateMachine> Apply for S {
    type Ticket = <S as StateMachine>::Ticket;
    fn last_applied(&self) -> Position {
        self.applied()
    }
    fn stored_conf_state(&self) -> Vec<u8> {
        self.conf_state()
    }
    fn apply_proposal(&mut self, at: Position, proposal: Bytes, ticket: Option<Self::Ticket>) {
        self.apply(at, proposal, ticket)
    }
    fn apply_conf_change(
        &mut self,
        at: Position,
        change: MembershipChange,
        conf_state: Vec<u8>,
        ticket: Option<Self::Ticket>,
    ) {
        self.apply_membership(at, change, conf_state, ticket)
    }
    fn apply_empty(&mut self, at: Position) {
        self.applied_empty(at)
    }
    fn reject(&mut self, ticket: Self::Ticket, why: RejectReason) {
        self.refused(ticket, why)
    }
    fn leadership_changed(&mut self, leadership: Leadership) {
        self.leadership(leadership)
    }
    fn publish_batch(&mut self, progress: Progress) {
        self.end_batch(progress)
    }
}

impl<S: StateMachine> Inspect for S {
    fn request_id(&self, proposal: &[u8]) -> Option<u64> {
        self.identify(proposal)
    }
    fn space_effect(&self, proposal: &[u8]) -> SpaceEffect {
        self.room(proposal)
    }
    fn can_apply_early(&self, proposal: &Bytes) -> bool {
        self.may_go_ahead(proposal)
    }
    fn is_valid_conf_change(&self, change: &MembershipChange) -> bool {
        self.admits(change)
    }
}

impl<S: StateMachine> Snapshots for S {
    type View = <S as StateMachine>::View;
    type Received = <S as StateMachine>::Received;
    fn take_snapshot(&self) -> Snapshot<Self::View> {
        self.save()
    }
    fn install_snapshot(&mut self, snapshot: Snapshot<Self::Received>) {
        self.install(snapshot)
    }
}

impl<S: StateMachine> Maintain for S {
    fn run_maintenance(&mut self) -> Maintenance {
        self.maintain()
    }
    fn is_memory_full(&self) -> bool {
        self.is_full()
    }
    fn log_write_started(&mut self) {
        self.log_begins()
    }
    fn log_write_finished(&mut self) {
        self.log_written()
    }
    fn log_restarted(&mut self) {
        self.log_renewed()
    }
    fn storage_failed(&mut self, error: &Error) {
        self.failed(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_old_marker_has_the_same_names_and_does_not_parse_diverged() {
        for name in ["installing-7-2", "recovering", "wiped"] {
            assert_eq!(Marker::from_name(name).map(Marker::name).as_deref(), Some(name));
        }
        assert_eq!(MarkerFile::from_name(DIVERGED_MARKER), Some(MarkerFile::Diverged));
        assert_eq!(Marker::from_name(DIVERGED_MARKER), None);
    }
}
