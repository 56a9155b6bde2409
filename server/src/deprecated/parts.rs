//! The released constructors of the state machine and its maintainer, which take their handles one by one.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use engine::{Change, Store};
use front::loops::Completions;
use state::alarm::Alarms;
use state::cluster::Members;
use state::compaction::AutoCompactionResult;
use state::kv::{CompactionHashes, Quota, StoreSizes};
use state::lease::{Clock, Lessor};
use state::maintenance::{CheckpointPolicy, Events, MemoryPressure, Options, ScrubParts};

use crate::apply::{Applier, ChangeSink, FailStop, Handles, TaskNotifier};
use crate::auth::Authorizer;
use crate::maintenance::{DefragmentRequests, Maintainer};
use crate::metrics::Metrics;
use crate::watch::Hub;

/// The components of an [`Applier`], apart from its store.
pub struct Parts {
    /// The cluster id, for response headers.
    pub cluster_id: u64,
    /// This member's id.
    pub member_id: u64,
    /// Delivers responses to the event loops.
    pub completions: Completions,
    /// Receives the changes of each batch.
    pub events: Box<dyn EventSink>,
    /// Tracks lease expiry.
    pub lessor: Arc<Lessor>,
    /// Publishes the membership.
    pub members: Members,
    /// Reports results to the member's own tasks.
    pub notices: Arc<TaskNotifier>,
    /// Publishes the alarms.
    pub alarms: Alarms,
    /// Publishes the auth policy.
    pub rights: Arc<Authorizer>,
    /// Hashes computed at compactions, for `HashKV`.
    pub hashes: Arc<CompactionHashes>,
    /// Receives the result of this member's auto-compactions.
    pub compactions: Arc<AutoCompactionResult>,
    /// Publishes the size of the store.
    pub sizes: Arc<StoreSizes>,
    /// Is notified of added data. Apply never rejects a request because of the quota.
    pub quota: Arc<Quota>,
    /// The member's metrics.
    pub metrics: Arc<Metrics>,
    /// For metrics only; no applied state depends on it.
    pub clock: Clock,
    /// Runs between batches; no applied state depends on it.
    pub upkeep: Maintainer,
    /// Called when storage is corrupt.
    pub fail_stop: FailStop,
}

impl Applier {
    /// Takes ownership of a store. Loads leases and members, but no keys.
    pub fn new(store: Store, parts: Parts) -> Result<Applier, engine::Error> {
        let handles = Handles {
            fetch: Arc::default(),
            witness: Arc::default(),
            cluster_id: parts.cluster_id,
            member_id: parts.member_id,
            reader: store.reader(),
            lessor: parts.lessor,
            members: parts.members,
            alarms: parts.alarms,
            authorizer: parts.rights,
            activity: Arc::clone(&parts.notices.activity),
            notifier: parts.notices,
            hashes: parts.hashes,
            compactions: parts.compactions,
            // The applier does not use these two fields. The maintainer already has the real values.
            defragments: Arc::new(DefragmentRequests::new(parts.completions.clone())),
            memory: Arc::default(),
            sizes: parts.sizes,
            quota: parts.quota,
            budget: Arc::clone(parts.metrics.front().budget()),
            completions: parts.completions,
            metrics: parts.metrics,
            clock: parts.clock,
            fail_stop: parts.fail_stop,
        };
        Applier::open(store, &handles, parts.upkeep, Box::new(parts.events))
    }
}

/// The components of a [`Maintainer`].
pub struct MaintainerParts {
    /// When to checkpoint.
    pub checkpoints: CheckpointPolicy,
    /// Whether to defragment automatically.
    pub auto_defragment: bool,
    /// What to scrub, if scrubbing is on.
    pub scrub: Option<ScrubParts>,
    /// The clock.
    pub clock: Clock,
    /// The member's metrics.
    pub metrics: Arc<Metrics>,
    /// Publishes the memory pressure.
    pub gauge: Arc<MemoryPressure>,
    /// The queue of Defragment calls.
    pub defragments: Arc<DefragmentRequests>,
    /// A view that is held for this long causes a warning.
    pub long_view: Duration,
    /// Receives maintenance events.
    pub events: Events,
}

impl Maintainer {
    /// Starts the writer and background threads.
    pub fn start(parts: MaintainerParts) -> io::Result<Maintainer> {
        let MaintainerParts { checkpoints, auto_defragment, scrub, long_view, .. } = parts;
        let options = Options { checkpoints, auto_defragment, scrub, long_view };
        Maintainer::spawn(
            options,
            &parts.clock,
            &parts.metrics,
            &parts.gauge,
            &parts.defragments,
            parts.events,
        )
    }
}

/// Receives the applied changes. In a server this is the watch hub.
pub trait EventSink: Send {
    /// Receives all changes of a batch, in revision order and never empty. Readers already see them; callers have no
    /// response yet. Changes left in the list are dropped.
    fn publish(&self, changes: &mut Vec<Change>);

    /// A snapshot has replaced the state, and readers already see it. The changes up to `revision` are in its history,
    /// and in no batch.
    fn installed(&self, revision: i64);

    /// A permission may have been revoked, so watchers must be authorized again.
    fn rights_changed(&self) {}
}

impl ChangeSink for Box<dyn EventSink> {
    fn publish(&self, changes: &mut Vec<Change>) {
        EventSink::publish(&**self, changes);
    }

    fn installed(&self, revision: i64) {
        EventSink::installed(&**self, revision);
    }

    fn permissions_changed(&self) {
        self.rights_changed();
    }
}

/// Passes the changes of each batch to the watch hub.
pub struct HubSink(pub Arc<Hub>);

impl EventSink for HubSink {
    fn publish(&self, changes: &mut Vec<Change>) {
        ChangeSink::publish(&self.0, changes);
    }

    fn installed(&self, revision: i64) {
        ChangeSink::installed(&self.0, revision);
    }

    fn rights_changed(&self) {
        self.0.permissions_changed();
    }
}

impl Hub {
    /// Wakes every stream that has watchers, so that they are authorized again.
    pub fn rights_changed(&self) {
        self.permissions_changed();
    }
}
