//! Builds a member and its state machine. The server (`run/assembly.rs`) and the simulation both call [`assemble`], and
//! differ only in its arguments.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context as _, Result};
use api::etcdserverpb::ResponseHeader;
use engine::{Reader, Store};
use net::front::loops::{Loops, PreparedLoops};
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
    let assembly = Assembly::new(store.reader(), dependencies, loops, election, membership, watch);
    let (applier, database_writes) = assembly.applier(store, maintenance, learner_limits_file)?;
    let (raft, raft_handles) = start_raft(applier, &assembly.handles)?;
    let (member, loops) = assembly.finish(raft_handles, limits, environment);
    Ok(AssembledMember { member: Arc::new(member), raft, loops, database_writes })
}

/// The parts of a member that exist before raft runs.
pub(crate) struct Assembly {
    loops: PreparedLoops,
    hub: Arc<Hub>,
    /// For the term in the hub's response headers. Set once raft runs.
    status: Arc<OnceLock<replication::Status>>,
    /// For the threads of maintenance. Set once raft runs.
    proposer: Arc<OnceLock<replication::Proposer<Waiter>>>,
    pub(crate) handles: Handles,
}

impl Assembly {
    pub(crate) fn new(
        reader: Reader,
        dependencies: Dependencies,
        loops: usize,
        election: Duration,
        membership: ClusterOptions,
        watch: WatchOptions,
    ) -> Assembly {
        let loops = Loops::prepare(loops).on_demand().replacing_blocked_threads();
        let handles = Handles::new(reader.clone(), dependencies, loops.completions(), election, membership);
        let Handles { cluster_id, member_id, .. } = handles;
        let status = Arc::new(OnceLock::<replication::Status>::new());
        let term_of = Arc::clone(&status);
        let header = move |revision| ResponseHeader {
            cluster_id,
            member_id,
            revision,
            raft_term: term_of.get().map_or(0, replication::Status::term),
        };
        let hub = Hub::new(reader, loops.inbox(), Box::new(header), watch)
            .with_budget(&handles.budget)
            .with_fetch_threads(&handles.fetch);
        Assembly { loops, hub: Arc::new(hub), status, proposer: Arc::default(), handles }
    }

    /// Also returns the monitor of the database's writes.
    pub(crate) fn applier(
        &self,
        store: Store,
        maintenance: maintenance::Options,
        learner_limits_file: Option<PathBuf>,
    ) -> Result<(Applier, wal::SyncMonitor)> {
        let maintainer =
            self.handles.start_maintainer(maintenance).context("cannot start the maintenance thread")?;
        // Without entries to apply, each few MiB of background work would otherwise wait for a tick.
        let proposer = Arc::clone(&self.proposer);
        maintainer.on_done(move || {
            if let Some(proposer) = proposer.get() {
                proposer.request_maintenance();
            }
        });
        let database_writes = maintainer.stats().writes.clone();
        let mut applier = Applier::open(store, &self.handles, maintainer, Box::new(Arc::clone(&self.hub)))?;
        if let Some(file) = learner_limits_file {
            applier.open_learner_limits(file.clone()).with_context(|| {
                format!(
                    "cannot read {}; delete it, and start with the previous --max-learners",
                    base::files::shown(&file)
                )
            })?;
        }
        Ok((applier, database_writes))
    }

    pub(crate) fn finish(
        self,
        raft: RaftHandles,
        limits: RequestLimits,
        environment: Box<dyn Environment>,
    ) -> (Member, PreparedLoops) {
        self.status.set(raft.status.clone()).expect("set once, here");
        self.proposer.get_or_init(|| raft.proposer.clone());
        let member = Member::new(self.handles, raft, self.hub, &self.loops.inbox(), limits, environment);
        (member, self.loops)
    }
}
