//! The traits that a state implements so that entries can be applied to it, and the values passed to them.
//!
//! The replay calls them at every start. In a cluster, the driver of `graven-replication` then calls them while the
//! member runs.

use std::any::Any;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::entry::{Entry, Position};
use crate::error::Error;
use crate::membership::MembershipChange;

/// The smallest write whose entries are applied while it is in flight. That is about a dozen puts. Fewer are applied
/// faster than an asynchronous write can be started and awaited.
pub const MIN_EARLY_APPLY_BYTES: usize = 4096;

/// A proposal's effect on disk space, which decides whether it is accepted while the disk is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpaceEffect {
    /// It adds data. Rejected with [`RejectReason::NoSpace`] until there is space again.
    Needs,
    /// It frees space, or must always proceed. It may use the reserve.
    Frees,
}

/// Why a proposal or a read was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum RejectReason {
    /// No leader is known, or this member cannot keep up with it. The proposal was not applied.
    #[error("no leader")]
    NoLeader,
    /// This member does not lead in the required term, and the request cannot be forwarded. It was not applied.
    #[error("not the leader")]
    NotLeader,
    /// The state machine does not recognize the request. It was not applied.
    #[error("unknown request")]
    Unknown,
    /// Larger than `Limits::proposal_bytes`. It was not applied.
    #[error("proposal is too large")]
    TooLarge,
    /// A `Limits` bound on pending requests is exceeded. It was not applied; retry later.
    #[error("too many proposals are pending")]
    TooMany,
    /// The disk is full. It was not applied; retry when there is space.
    #[error("no space left for the log")]
    NoSpace,
    /// The log is corrupt. The proposal was not applied; retry after the state is stored and the log restarted.
    #[error("the log is corrupt")]
    LogDamaged,
    /// Another leader replaced the entry. It was not applied.
    #[error("overwritten by a new leader")]
    Overwritten,
    /// The leader changed while the request was in flight. It may or may not be applied later.
    #[error("leader changed")]
    LeaderChanged,
    /// The member is stopping. A proposal that was already in the log may or may not be applied later.
    #[error("stopped")]
    Stopped,
}

/// The current leader. Reported on every change, always before entries of the new term are applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// Member ID of the leader; 0 if there is none.
    pub leader: u64,
    /// The current term.
    pub term: u64,
    /// Whether the leader is this member.
    pub is_leader: bool,
}

/// The log's progress at the end of a batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The commit index.
    pub commit: u64,
    /// The applied index.
    pub applied: u64,
    /// The current term. During replay, the term of the last applied entry.
    pub term: u64,
}

/// The result of `Maintain::run_maintenance`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Maintenance {
    /// Entries before this index are in the stored state and may be released.
    pub release_before: Option<u64>,
    /// More work is pending. `run_maintenance` is called again after any new proposals, without waiting for a tick.
    pub again_soon: bool,
    /// The log is corrupt, so later entries might be unreadable. No entries are accepted until `release_before` covers
    /// all of them. The log then restarts, and `log_restarted` is called.
    pub log_damaged: bool,
    /// The disk is too full to store the state. The log releases its spare segments.
    pub short_of_space: bool,
    /// An erasure of the log waits while these followers need its entries.
    pub erasure_spares: Followers,
}

/// Some of a leader's followers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Followers {
    /// None of them.
    #[default]
    None,
    /// Those that respond.
    Live,
    /// Also those that are down.
    All,
}

/// The state at a log position, to send to a peer or received from one.
#[derive(Clone, Debug)]
pub struct Snapshot<S> {
    /// The last entry included.
    pub at: Position,
    /// The membership at that entry, as in [`Apply::stored_conf_state`].
    pub conf_state: Vec<u8>,
    /// The state itself.
    pub state: S,
}

/// The replicated state machine: the sum of four traits, implemented for every type that has them all.
///
/// The methods are called in log order, from one thread at a time. Raft waits for them, unless the state machine
/// implements [`Apply::detach`]. At startup, committed entries are replayed on the thread that opens the log,
/// without calls to `leadership_changed`, and unless the log is too long for memory, without `run_maintenance`.
///
/// An entry holds one proposal, except in log format 1. All proposals of such an entry are applied before
/// `publish_batch`, `run_maintenance` or a stop, so a stored state never contains part of an entry.
pub trait ReplicatedState: ReplayedState + Snapshots + Send + 'static {}

impl<S: ReplayedState + Snapshots + Send + 'static> ReplicatedState for S {}

/// The part of it that a replay needs. A store without peers has no more.
pub trait ReplayedState: Apply + Inspect + Maintain {}

impl<S: Apply + Inspect + Maintain> ReplayedState for S {}

/// Applies committed entries and completes the proposals of local callers.
pub trait Apply {
    /// Identifies the local caller that waits for a proposal.
    type Ticket: Send + 'static;

    /// The last applied entry. Replay starts after it.
    fn last_applied(&self) -> Position;

    /// The membership last passed to `apply_conf_change`, or empty if there was none.
    fn stored_conf_state(&self) -> Vec<u8>;

    /// Announces the next proposals and whether each has a ticket, so that their data can be read from disk together.
    fn prefetch(&mut self, _proposals: &mut dyn Iterator<Item = (&Bytes, bool)>) {}

    /// Applies one proposal. It has a ticket if this process proposed it.
    fn apply_proposal(&mut self, at: Position, proposal: Bytes, ticket: Option<Self::Ticket>);

    /// Like `apply_proposal` for each of these consecutive entries, with the ticket at the same place. All are of the kind
    /// [`Proposal`](crate::EntryKind::Proposal), and none is empty. It may take their data and their tickets.
    fn apply_proposals(&mut self, entries: &mut [Entry], tickets: &mut [Option<Self::Ticket>]) {
        for (entry, ticket) in entries.iter_mut().zip(tickets) {
            let at = entry.position();
            self.apply_proposal(at, mem::take(&mut entry.data), ticket.take());
        }
    }

    /// Applies a membership change. `conf_state` is the resulting membership and must be stored with the state.
    fn apply_conf_change(
        &mut self,
        at: Position,
        change: MembershipChange,
        conf_state: Vec<u8>,
        ticket: Option<Self::Ticket>,
    );

    /// Applies the empty entry of a new leader. Only the applied index moves.
    fn apply_empty(&mut self, at: Position);

    /// Fails the proposal of this ticket.
    fn reject(&mut self, ticket: Self::Ticket, why: RejectReason);

    /// Identifies the ticket's caller, so that its proposals can be canceled when it leaves. With `None` they cannot.
    fn caller_id(&self, _ticket: &Self::Ticket) -> Option<u128> {
        None
    }

    /// Lets raft go on while entries are applied. Called once, at the start.
    ///
    /// With `Some`, the state machine also gets entries that are durable on a quorum but not yet on this member, so it
    /// must obey [`Maintain::log_durable`].
    fn detach(&self) -> Option<Box<dyn Detached<Self::Ticket>>> {
        None
    }

    /// The leader or the term has changed.
    fn leadership_changed(&mut self, leadership: Leadership);

    /// Makes everything applied since the last call visible, then responds to the callers.
    fn publish_batch(&mut self, progress: Progress);

    /// The work that other threads may do before apply. Called once, at the start.
    fn concurrent_work(&self) -> Option<Arc<dyn ConcurrentWork>> {
        None
    }

    /// A result of [`ConcurrentWork::prepare`]. Its first entry is applied next. The others may follow in later batches,
    /// or be replaced by another leader's, so use each part only at the index and term of its entry.
    fn offer_prepared(&mut self, _prepared: Prepared) {}

    /// Like `publish_batch`, but may leave responses and events to `finish_batch`, which the driver calls next.
    fn publish_unfinished(&mut self, progress: Progress) {
        self.publish_batch(progress);
    }

    /// Sends what `publish_unfinished` has left. A wrapper forwards both methods or neither.
    fn finish_batch(&mut self) {}
}

/// The result of [`ConcurrentWork::prepare`]. Only the state machine knows its type.
pub type Prepared = Box<dyn Any + Send>;

/// The work of a state machine that need not wait for apply. Any threads call it, also at once, outside raft's lock.
pub trait ConcurrentWork: Send + Sync {
    /// Makes it faster to apply these consecutive entries, and changes nothing visible. They may be of any kind, and may
    /// never commit. Apply does not wait for the result.
    fn prepare(&self, entries: &[Entry]) -> Option<Prepared>;

    /// Whether `prepare` saves more time than it takes. Otherwise it is useful only on another thread.
    fn saves_cpu_time(&self) -> bool {
        true
    }
}

/// Examines proposals and membership changes without applying them.
pub trait Inspect {
    /// The proposal's cluster-wide ID, which matches a forwarded proposal to its caller. `None` if the proposal cannot be
    /// applied: it is then kept out of the log, whichever member proposed it.
    fn request_id(&self, proposal: &[u8]) -> Option<u64>;

    /// Decides whether a member that is low on disk space accepts this proposal from a peer.
    fn space_effect(&self, _proposal: &[u8]) -> SpaceEffect {
        SpaceEffect::Needs
    }

    /// Whether the proposal may be applied while its entry is still being written. Called only on the only voter, where
    /// the write either commits the entry or stops the process. No effect may be visible before `publish_batch`.
    fn can_apply_early(&self, _proposal: &Bytes) -> bool {
        false
    }

    /// Whether the proposal changes users or permissions. A member applies it only when its commit index is durable, so
    /// that a restart without a leader applies it again.
    fn changes_permissions(&self, _proposal: &[u8]) -> bool {
        false
    }

    /// Whether a committed membership change is valid. Must depend only on the state, because each member decides for
    /// itself. Raft ignores an invalid change, and `apply_conf_change` receives the unchanged membership.
    fn is_valid_conf_change(&self, _change: &MembershipChange) -> bool {
        true
    }
}

/// The part of a state machine that raft calls while another thread applies entries. Its methods replace those of the
/// same names, except for `is_valid_conf_change` and `leadership_changed`, and must not block. `T` is [`Apply::Ticket`].
pub trait Detached<T>: Inspect + Send {
    /// See [`Apply::caller_id`].
    fn caller_id(&self, ticket: &T) -> Option<u128>;

    /// Reports the change at once. [`Apply::leadership_changed`] follows, in order with the entries.
    fn leadership_changed(&self, _leadership: Leadership) {}

    /// These proposals are about to be written to the log, and will probably be applied.
    fn appended(&self, _proposals: &mut dyn Iterator<Item = &Bytes>) {}

    /// A number that changes while a batch makes progress. Such a batch does not count as hung, however long it takes.
    fn apply_steps(&self) -> u64 {
        0
    }

    /// A write of the entries up to `index` has started.
    fn log_write_started(&self, _index: u64) {}

    /// The entries up to `index` are durable.
    fn log_write_finished(&self, _index: u64) {}
}

/// Takes snapshots for peers and installs the leader's.
pub trait Snapshots {
    /// A consistent view of the state. Any thread can read it for any length of time while entries are applied.
    type View: Send + 'static;

    /// A state received from a peer. Slow work, such as opening its file, is done before the driver gets it.
    type Received: Send + 'static;

    /// The state as `publish_batch` last published it.
    fn take_snapshot(&self) -> Snapshot<Self::View>;

    /// Replaces the state, between two batches, with a newer state of the same log. Existing views do not change, and no
    /// caller gets a response for the skipped entries.
    ///
    /// Durable on return; a crash leaves the old or the new state. On failure `last_applied` must not change.
    fn install_snapshot(&mut self, snapshot: Snapshot<Self::Received>);
}

/// Stores the state, and receives notifications about the log.
pub trait Maintain {
    /// Runs one step of compaction or checkpointing, after each batch and most ticks. Only this method may change the
    /// stored state, and it is not called until the whole log has been verified.
    fn run_maintenance(&mut self) -> Maintenance;

    /// For how long `run_maintenance` has nothing to do, unless entries are applied or maintenance is requested. Called
    /// after `run_maintenance`. An idle member skips the maintenance of the ticks in this time.
    fn maintenance_delay(&self) -> Duration {
        Duration::ZERO
    }

    /// The log is durable up to `index`. Called before `run_maintenance`, and at a stop. A state with a higher applied
    /// index must not be stored yet: after a crash it would be ahead of the log.
    fn log_durable(&mut self, _index: u64) {}

    /// Backpressure: whether too many changes wait for `run_maintenance` to store them. While this is true, a member
    /// accepts no entries from peers that need space, and a replay stops.
    fn is_memory_full(&self) -> bool {
        false
    }

    /// Whether there is no memory even for entries that free space. Implies `is_memory_full`.
    fn is_memory_exhausted(&self) -> bool {
        self.is_memory_full()
    }

    /// While the disk is too full to store the state: the bytes of entries that may still be applied. It should reach 0
    /// before `is_memory_full`, because more entries may be in flight.
    fn memory_left_on_full_disk(&self) -> Option<u64> {
        None
    }

    /// A write of entries has started.
    fn log_write_started(&mut self) {}

    /// The entries are durable.
    fn log_write_finished(&mut self) {}

    /// The log has restarted because of `Maintenance::log_damaged`. Its older segments are no longer needed.
    fn log_restarted(&mut self) {}

    /// Whether the log must remove all entries so far from its files; see `Maintenance::erasure_spares`. Called
    /// after `run_maintenance`. From then on that must report `release_before`, until `log_erased`.
    fn take_log_erasure_request(&mut self) -> bool {
        false
    }

    /// The erasure of the log has ended. The error says why some entries remain.
    fn log_erased(&mut self, _result: Result<(), String>) {}

    /// Storage has failed, and `Config::fail_stop` is called next. No response may be sent after this.
    fn storage_failed(&mut self, error: &Error);
}
