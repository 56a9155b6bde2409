//! The handles that a member's state machine shares with its handlers and tasks. To add one, list it here.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use base::threads::lock;
use engine::Reader;
use net::front::grpc::{CallId, Frame, LARGE_RESPONSE_BYTES, MemoryBudget, Status};
use net::front::loops::Completions;
use replication::{Identity, Leadership};
use state::alarm::Alarms;
use state::cluster::{ClusterOptions, Members};
use state::kv::{CompactionHashes, Quota, StoreSizes};
use state::lease::{Clock, ClockReading, Lessor};
use state::maintenance::MemoryPressure;
use tokio::sync::{oneshot, watch};

use crate::activity::Activity;
use crate::auth::Authorizer;
use crate::fetch_threads::FetchThreads;
use crate::kv::request_log::header_revision;
use crate::maintenance::DefragmentRequests;
use crate::metrics::Metrics;
use crate::witness_handle::WitnessHandle;

/// Called once, with the cause, when storage is corrupt. In the program `graven` it does not return.
pub(crate) type FailStop = Arc<dyn Fn(&(dyn std::error::Error + 'static)) + Send + Sync>;

/// The handles that exist before the member, or that a test replaces.
pub(crate) struct Dependencies {
    pub(crate) identity: Identity,
    pub(crate) authorizer: Arc<Authorizer>,
    /// The sizes that `quota` reads.
    pub(crate) sizes: Arc<StoreSizes>,
    pub(crate) quota: Quota,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) clock: Clock,
    pub(crate) fail_stop: FailStop,
}

/// The state machine publishes through these, and handlers and tasks read them.
#[derive(Clone)]
pub(crate) struct Handles {
    pub(crate) cluster_id: u64,
    pub(crate) member_id: u64,
    /// Reads the published state.
    pub(crate) reader: Reader,
    /// Reads pages from the device, so that no event loop waits for them.
    pub(crate) fetch: Arc<FetchThreads>,
    pub(crate) lessor: Arc<Lessor>,
    /// When a read of the library last hid an expired key, if the directory was the library's.
    pub(crate) library_clock: Arc<OnceLock<ClockReading>>,
    pub(crate) members: Members,
    pub(crate) alarms: Alarms,
    pub(crate) authorizer: Arc<Authorizer>,
    /// Tells tasks the results of their proposals, and changes of leadership.
    pub(crate) notifier: Arc<TaskNotifier>,
    pub(crate) activity: Arc<Activity>,
    pub(crate) witness: Arc<WitnessHandle>,
    /// Hashes computed at compactions, for `HashKV`.
    pub(crate) hashes: Arc<CompactionHashes>,
    /// The result of this member's last auto-compaction. Apply sets it, and the compaction task takes it.
    pub(crate) compaction_result: Arc<Mutex<Option<ProposalResult>>>,
    pub(crate) defragments: Arc<DefragmentRequests>,
    pub(crate) sizes: Arc<StoreSizes>,
    /// Apply reports added data to it, but never rejects a request because of it.
    pub(crate) quota: Arc<Quota>,
    /// The memory of applied data that waits for a checkpoint.
    pub(crate) memory: Arc<MemoryPressure>,
    /// The memory of responses. The event loops count their unsent bytes in it.
    pub(crate) budget: Arc<MemoryBudget>,
    /// Delivers responses to the event loops.
    pub(crate) completions: Completions,
    pub(crate) metrics: Arc<Metrics>,
    /// For leases, maintenance and metrics. No applied state depends on it. Handlers and tasks use it only in a callback
    /// that outlives them, and otherwise `Member::now`.
    pub(crate) clock: Clock,
    /// Stops the member after its storage has failed. Must be the last field: an embedded member unlocks its directory
    /// only after every clone is dropped.
    pub(crate) fail_stop: FailStop,
}

impl Handles {
    /// [`MemoryBudget::hand_over`] for the response to a write. If that is replaced, the audit log still gets its revision.
    #[inline]
    pub(super) fn hand_over(&self, id: CallId, response: Result<Frame, Status>) -> Result<Frame, Status> {
        let large = response.as_ref().ok().filter(|frame| frame.len() >= LARGE_RESPONSE_BYTES);
        let revision = large.map(|frame| frame.read_outline(header_revision));
        let response = self.budget.hand_over(id, response);
        if let Some(revision) = revision.filter(|_| response.is_err()) {
            self.completions.mark_executed(id, revision.cast_signed());
        }
        response
    }

    pub(crate) fn new(
        reader: Reader,
        dependencies: Dependencies,
        completions: Completions,
        election: Duration,
        membership: ClusterOptions,
    ) -> Handles {
        let Dependencies { identity, authorizer, sizes, quota, metrics, clock, fail_stop } = dependencies;
        Handles {
            cluster_id: identity.cluster_id,
            member_id: identity.member_id,
            reader,
            fetch: Arc::default(),
            lessor: Arc::new(Lessor::new(Arc::clone(&clock), election)),
            members: Members::new(membership),
            alarms: Alarms::default(),
            authorizer,
            notifier: Arc::default(),
            activity: Arc::default(),
            witness: Arc::default(),
            hashes: Arc::default(),
            compaction_result: Arc::default(),
            defragments: Arc::new(DefragmentRequests::new(completions.clone())),
            library_clock: Arc::default(),
            sizes,
            quota: Arc::new(quota),
            memory: Arc::default(),
            budget: Arc::clone(metrics.front().budget()),
            completions,
            metrics,
            clock,
            fail_stop,
        }
    }
}

type ProposalResult = Result<(), Status>;

/// Notifies the member's own tasks of the results of their proposals, and of leadership changes.
///
/// Shared by the state machine and the member. Notifying never blocks.
#[derive(Debug, Default)]
pub(crate) struct TaskNotifier {
    pending: Mutex<HashMap<u64, oneshot::Sender<ProposalResult>>>,
    leadership: watch::Sender<Leadership>,
}

impl TaskNotifier {
    pub(crate) fn expect(&self, id: u64) -> oneshot::Receiver<ProposalResult> {
        let (sender, receiver) = oneshot::channel();
        lock(&self.pending).insert(id, sender);
        receiver
    }

    /// Reports that the proposal was rejected, or that its effect is published.
    pub(crate) fn complete(&self, id: u64, result: ProposalResult) {
        if let Some(sender) = lock(&self.pending).remove(&id) {
            // The task may have timed out.
            let _ = sender.send(result);
        }
    }

    pub(crate) fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.subscribe()
    }

    pub(super) fn set_leadership(&self, leadership: Leadership) {
        self.leadership.send_replace(leadership);
    }
}
