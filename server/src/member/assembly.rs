//! Builds a member and its state machine. The server (`run/assembly.rs`) and the simulation both call [`assemble`], and
//! differ only in its arguments.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context as _, Result};
use api::etcdserverpb::ResponseHeader;
use engine::Store;
use net::front::loops::{Loops, PreparedLoops};
use replication::{Proposer, Status};
use state::cluster::ClusterOptions;
use state::maintenance;

use super::environment::Environment;
use super::{RaftHandles, RequestLimits};
use crate::Member;
use crate::apply::{Applier, Dependencies, Handles, Waiter};
use crate::watch::{Hub, WatchOptions};

/// The settings of a member.
pub(crate) struct Options {
    /// The number of event loops.
    pub(crate) loops: usize,
    pub(crate) election: Duration,
    pub(crate) membership: ClusterOptions,
    pub(crate) limits: RequestLimits,
    pub(crate) watch: WatchOptions,
    pub(crate) maintenance: maintenance::Options,
    /// Keeps the values of `--max-learners` with which etcd's entries were applied.
    pub(crate) learner_limits_file: Option<PathBuf>,
}

/// A member whose raft runs. Its tasks and event loops have not started.
pub(crate) struct AssembledMember<R> {
    pub(crate) member: Arc<Member>,
    /// The result of `start_raft`.
    pub(crate) raft: R,
    pub(crate) loops: PreparedLoops,
    pub(crate) database_writes: wal::SyncMonitor,
}

/// Builds the state machine over `store`, passes it to `start_raft`, which replays the log, and builds the member.
pub(crate) fn assemble<R>(
    store: Store,
    options: Options,
    dependencies: Dependencies,
    environment: Box<dyn Environment>,
    start_raft: impl FnOnce(Applier, &Handles) -> Result<(R, RaftHandles)>,
) -> Result<AssembledMember<R>> {
    let Options { loops, election, membership, limits, watch, maintenance, learner_limits_file } = options;
    let loops = Loops::prepare(loops).on_demand().replacing_blocked_threads();
    let handles = Handles::new(store.reader(), dependencies, loops.completions(), election, membership);
    // Set once raft runs, for the term in the hub's headers and for the threads of maintenance.
    let running = Arc::new(OnceLock::<(Status, Proposer<Waiter>)>::new());

    let Handles { cluster_id, member_id, .. } = handles;
    let raft = Arc::clone(&running);
    let header = Box::new(move |revision| ResponseHeader {
        cluster_id,
        member_id,
        revision,
        raft_term: raft.get().map_or(0, |(status, _)| status.term()),
    });
    let (budget, fetch) = (Arc::clone(&handles.budget), Arc::clone(&handles.fetch));
    let hub = Arc::new(Hub::new(store.reader(), loops.inbox(), header, watch, budget, fetch));

    let maintainer = handles.start_maintainer(maintenance).context("cannot start the maintenance thread")?;
    // Without entries to apply, each few MiB of background work would otherwise wait for a tick.
    let raft = Arc::clone(&running);
    maintainer.on_done(move || {
        if let Some((_, proposer)) = raft.get() {
            proposer.request_maintenance();
        }
    });
    let database_writes = maintainer.stats().writes.clone();
    let mut applier = Applier::open(store, &handles, maintainer, Box::new(Arc::clone(&hub)))?;
    if let Some(file) = learner_limits_file {
        applier.open_learner_limits(file.clone()).with_context(|| {
            let file = base::files::shown(&file);
            format!("cannot read {file}; delete it, and start with the previous --max-learners")
        })?;
    }

    let (raft, raft_handles) = start_raft(applier, &handles)?;
    running.get_or_init(|| (raft_handles.status.clone(), raft_handles.proposer.clone()));
    let member = Member::new(handles, raft_handles, hub, &loops.inbox(), limits, environment);
    Ok(AssembledMember { member: Arc::new(member), raft, loops, database_writes })
}
