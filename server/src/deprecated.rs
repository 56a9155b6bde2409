//! Former names of public items. Each module is re-exported at its old path.
#![allow(deprecated, reason = "aliases")]

mod components;
pub(crate) mod config;
mod member_struct;
#[cfg(test)]
mod member_tests;
mod parts;

pub(crate) mod root {
    pub use super::components::{Components, Hooks};
    #[deprecated(note = "use `error_chain`")]
    pub fn reasons(error: &dyn std::error::Error) -> String {
        crate::error_chain(error)
    }
    #[deprecated(note = "use `unsupported_arch`")]
    pub fn refused_processor(allowed: Option<&str>) -> Option<&'static str> {
        crate::unsupported_arch(allowed)
    }
    #[deprecated(note = "use `HttpOptions`")]
    pub type Browsers = crate::HttpOptions;
    #[deprecated(note = "use `FeatureGate`")]
    pub type Gate = crate::FeatureGate;
    #[deprecated(note = "use `AllowList`")]
    pub type Names = crate::AllowList;
    #[deprecated(note = "use `LivenessProbe`")]
    pub type Pulse = crate::LivenessProbe;
    #[deprecated(note = "use `ConfigNote`")]
    pub type Remark = crate::ConfigNote;
    #[deprecated(note = "use `SlowThresholds`")]
    pub type Slow = crate::SlowThresholds;
}
/// The active alarms.
pub mod alarm {
    pub use state::alarm::{ActiveAlarms, Alarms};
    #[deprecated(note = "use `ActiveAlarms`")]
    pub type Raised = crate::alarm::ActiveAlarms;
}
pub(crate) mod apply {
    pub use super::parts::{EventSink, Parts};
    use crate::apply::{Applier, Waiter};
    use bytes::Bytes;
    use engine::{Store, View};
    use replication::*;
    pub use state::apply::Received;

    /// Implements the former trait, which a type cannot implement together with the new ones.
    #[deprecated(note = "use `Applier`")]
    pub struct Machine(Applier);
    impl Machine {
        pub fn new(store: Store, parts: Parts) -> Result<Machine, engine::Error> {
            Applier::new(store, parts).map(Machine)
        }
        pub fn store(&self) -> &Store {
            self.0.store()
        }
    }
    impl StateMachine for Machine {
        type Ticket = Waiter;
        type View = View;
        type Received = Received;
        fn applied(&self) -> Position {
            self.0.last_applied()
        }
        fn conf_state(&self) -> Vec<u8> {
            self.0.stored_conf_state()
        }
        fn identify(&self, proposal: &[u8]) -> Option<u64> {
            self.0.request_id(proposal)
        }
        fn room(&self, proposal: &[u8]) -> SpaceEffect {
            self.0.space_effect(proposal)
        }
        fn apply(&mut self, at: Position, proposal: Bytes, ticket: Option<Waiter>) {
            self.0.apply_proposal(at, proposal, ticket)
        }
        fn may_go_ahead(&self, proposal: &Bytes) -> bool {
            self.0.can_apply_early(proposal)
        }
        fn admits(&self, change: &MembershipChange) -> bool {
            self.0.is_valid_conf_change(change)
        }
        fn apply_membership(
            &mut self,
            at: Position,
            change: MembershipChange,
            state: Vec<u8>,
            ticket: Option<Waiter>,
        ) {
            self.0.apply_conf_change(at, change, state, ticket)
        }
        fn applied_empty(&mut self, at: Position) {
            self.0.apply_empty(at)
        }
        fn refused(&mut self, ticket: Waiter, why: RejectReason) {
            self.0.reject(ticket, why)
        }
        fn leadership(&mut self, leadership: Leadership) {
            self.0.leadership_changed(leadership)
        }
        fn log_begins(&mut self) {
            self.0.log_write_started()
        }
        fn log_written(&mut self) {
            self.0.log_write_finished()
        }
        fn end_batch(&mut self, progress: Progress) {
            self.0.publish_batch(progress)
        }
        fn save(&self) -> Snapshot<View> {
            self.0.take_snapshot()
        }
        fn install(&mut self, snapshot: Snapshot<Received>) {
            self.0.install_snapshot(snapshot)
        }
        fn maintain(&mut self) -> Maintenance {
            self.0.run_maintenance()
        }
        fn is_full(&self) -> bool {
            self.0.is_memory_full()
        }
        fn log_renewed(&mut self) {
            self.0.log_restarted()
        }
        fn failed(&mut self, error: &replication::Error) {
            self.0.storage_failed(error)
        }
    }
    #[deprecated(note = "use `InternalProposal`")]
    pub type Errand = crate::apply::InternalProposal;
    #[deprecated(note = "use `TaskNotifier`")]
    pub type Notices = crate::apply::TaskNotifier;
}
pub(crate) mod auth {
    pub use state::auth::{Access, AuthPolicy};
    #[deprecated(note = "use `Authorizer`")]
    pub type Rights = crate::auth::Authorizer;
    #[deprecated(note = "use `AuthPolicy`")]
    pub type Rules = crate::auth::AuthPolicy;
    #[deprecated(note = "use `Credentials`")]
    pub type Sender<'a> = crate::auth::Credentials<'a>;
}
/// Auto-compaction.
pub mod compaction {
    pub use state::compaction::AutoCompactionResult;
    #[deprecated(note = "use `AutoCompactionResult`")]
    pub type Ended = crate::compaction::AutoCompactionResult;
}
pub(crate) mod kv {
    pub use state::kv::{
        CompactionHashes, Header, Operation, Proposal, ProposalDecodeError, Quota, RequestIds, StoreSizes,
        Txn,
    };
    #[deprecated(note = "use `CompactionHashes`")]
    pub type Hashes = crate::kv::CompactionHashes;
    #[deprecated(note = "use `ProposalDecodeError`")]
    pub type Unreadable = crate::kv::ProposalDecodeError;
}
/// Leases.
pub mod lease {
    pub use state::lease::{Clock, ExpiredLease, Lessor};
}
pub(crate) mod maintenance {
    pub use super::parts::MaintainerParts;
    pub use state::maintenance::{
        CheckpointPolicy, Event, Events, LONG_VIEW_THRESHOLD, MemoryPressure, ScrubParts,
    };
}
pub(crate) mod member {
    pub use super::member_struct::{Member, Peering};
    pub use super::parts::HubSink;
    #[deprecated(note = "use `BackgroundTasks`")]
    pub type Errands = crate::tasks::BackgroundTasks;
    #[deprecated(note = "use `SnapshotSlots`")]
    pub type Snapshots = crate::member::SnapshotSlots;
    #[deprecated(note = "use `StartupCheckError`")]
    pub type Unfit = crate::tasks::StartupCheckError;
}
pub(crate) mod services {
    #[deprecated(note = "use `PeerHttpHandler`")]
    pub type PeerPages = crate::services::PeerHttpHandler;
}
pub mod upkeep {
    pub use crate::maintenance::*;
    #[deprecated(note = "use `LONG_VIEW_THRESHOLD`")]
    pub const LONG_VIEW: std::time::Duration = LONG_VIEW_THRESHOLD;
    #[deprecated(note = "use `DefragmentRequests`")]
    pub type Defragments = crate::maintenance::DefragmentRequests;
    #[deprecated(note = "use `MemoryPressure`")]
    pub type Gauge = crate::maintenance::MemoryPressure;
    #[deprecated(note = "use `Maintainer`")]
    pub type Upkeep = crate::maintenance::Maintainer;
    #[deprecated(note = "use `MaintainerParts`")]
    pub type UpkeepParts = crate::maintenance::MaintainerParts;
    #[deprecated(note = "use `WatchedDisk`")]
    pub type Watched = crate::maintenance::WatchedDisk;
}

impl crate::AllowList {
    #[deprecated(note = "use `allows_all`")]
    pub fn is_everybody(&self) -> bool {
        self.allows_all()
    }
}
impl crate::Server {
    #[deprecated(note = "use `liveness_probe`")]
    pub fn pulse(&self) -> crate::LivenessProbe {
        self.liveness_probe()
    }
}
impl crate::member::Member {
    #[deprecated(note = "use `transfer_leadership_before_stop`")]
    pub fn hand_over(self: &std::sync::Arc<Self>) {
        self.transfer_leadership_before_stop()
    }
}
impl crate::watch::Hub {
    #[deprecated(note = "use `has_watchers`")]
    pub fn is_wanted(&self) -> bool {
        self.has_watchers()
    }
}
impl crate::watch::Hub {
    #[deprecated(note = "use `drain_posts`")]
    pub fn on_post(&self, id: front::loops::LoopId, _item: std::sync::Arc<dyn std::any::Any + Send + Sync>) {
        self.drain_posts(id)
    }
}
/// The cluster's membership.
pub mod cluster {
    pub use state::cluster::{Members, Membership, cluster_id, encode_member, member_id};
    #[deprecated(note = "use `encode_member`")]
    pub fn context_of(member: &api::graven::MemberRecord) -> bytes::Bytes {
        crate::cluster::encode_member(member)
    }
}
