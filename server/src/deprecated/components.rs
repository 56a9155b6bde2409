//! The released assembly of a member in three calls.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use front::loops::PreparedLoops;
use replication::{Driver, Identity};
use state::kv::{Quota, StoreSizes};
use state::lease::Clock;
use state::maintenance::{self, CheckpointPolicy, Events, ScrubParts};

use super::member_struct::{Member, Peering};
use crate::Config;
use crate::apply::{Applier, Dependencies, FailStop, Handles};
use crate::auth::Authorizer;
use crate::limits::GRPC_OVERHEAD_BYTES;
use crate::member::{Assembly, RaftHandles, RequestLimits, ServerEnvironment};
use crate::metrics::Metrics;
use crate::watch::WatchOptions;

/// The parts of a member that tests replace.
#[doc(hidden)]
pub struct Hooks {
    pub clock: Clock,
    pub fail_stop: FailStop,
    pub checkpoints: CheckpointPolicy,
    pub long_view: Duration,
    pub events: Events,
}

/// The components that the state machine shares with the services.
#[doc(hidden)]
pub struct Components {
    assembly: Assembly,
    checkpoints: CheckpointPolicy,
    long_view: Duration,
    events: Events,
}

impl Components {
    pub fn new(
        config: &Config,
        identity: Identity,
        reader: engine::Reader,
        (quota, sizes): (Quota, Arc<StoreSizes>),
        (authorizer, metrics): (Arc<Authorizer>, Arc<Metrics>),
        hooks: Hooks,
    ) -> Components {
        let Hooks { clock, fail_stop, checkpoints, long_view, events } = hooks;
        let dependencies = Dependencies { identity, authorizer, sizes, quota, metrics, clock, fail_stop };
        let watch = WatchOptions {
            progress_interval: config.clients.progress_interval,
            fragment_bytes: config.clients.max_request_bytes + GRPC_OVERHEAD_BYTES,
        };
        let membership = config.membership.clone();
        let assembly = Assembly::new(
            reader,
            dependencies,
            config.clients.loops,
            config.cluster.election,
            membership,
            watch,
        );
        Components { assembly, checkpoints, long_view, events }
    }

    /// Also returns the watch on the database's writes.
    pub fn machine(
        &self,
        config: &Config,
        store: engine::Store,
        log: impl FnOnce() -> wal::Scrub,
    ) -> Result<(Applier, wal::SyncMonitor)> {
        let storage = &config.storage;
        let Handles { reader, sizes, .. } = &self.assembly.handles;
        let options = maintenance::Options {
            checkpoints: self.checkpoints,
            auto_defragment: storage.auto_defragment,
            scrub: storage.scrub_interval.map(|interval| ScrubParts {
                interval,
                reader: reader.clone(),
                log: log(),
                sizes: Arc::clone(sizes),
            }),
            long_view: self.long_view,
        };
        let learner_limits = files::learner_limits(&storage.data_dir);
        self.assembly.applier(store, options, Arc::clone(&self.events), Some(learner_limits))
    }

    pub fn into_member(
        self,
        config: &Config,
        driver: &Driver<Applier>,
        log: wal::SyncMonitor,
    ) -> (Member, PreparedLoops) {
        let clients = &config.clients;
        let limits =
            RequestLimits::new(clients.max_request_bytes, clients.max_txn_ops, config.cluster.election);
        let environment = Box::new(ServerEnvironment::default());
        let (member, loops) = self.assembly.finish(RaftHandles::of(driver, log), limits, environment);
        let handles = member.handles().clone();
        let member = Member {
            cluster_id: handles.cluster_id,
            member_id: handles.member_id,
            limits,
            rights: handles.authorizer,
            ids: member.writes.ids().clone(),
            reader: handles.reader,
            proposer: member.writes.proposer().clone(),
            reads: member.reads.raft_reads().clone(),
            status: member.status.clone(),
            lessor: handles.lessor,
            members: handles.members,
            peering: Peering::new(handles.notifier),
            alarms: handles.alarms,
            hashes: handles.hashes,
            compactions: handles.compactions,
            sizes: handles.sizes,
            log_disk: member.health.log_disk().clone(),
            quota: handles.quota,
            memory: handles.memory,
            defragments: handles.defragments,
            snapshots: member.reads.snapshots().clone(),
            metrics: handles.metrics,
            hub: Arc::clone(&member.hub),
            completions: handles.completions,
            inbox: loops.inbox(),
            fail_stop: handles.fail_stop,
        };
        (member, loops)
    }
}
