//! Starts a member in this order: storage, state machine and driver, peers, clients. Stops it in reverse order.

mod assembly;
mod auto_join;
mod bootstrap;
mod continuous_backup;
mod cpu_monitor;
mod diagnostic_record;
mod duplicate;
mod embedded;
mod force;
mod force_check;
mod force_requests;
mod hosting;
mod listener_tls;
mod next_start;
mod peer_links;
mod periodic_thread;
mod quota;
mod readiness;
mod removal;
mod repair;
mod replica_file;
mod required_threads;
#[cfg(test)]
pub(crate) mod simulated;
mod sockets;
mod start_log;
mod storage;
mod takeover;
mod users;
mod wal_method;
mod warm_up;
mod witness_host;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use assembly::Assembled;
use auto_join::AutoJoin;
use bootstrap::InitialPeers;
use continuous_backup::BackupSetup;
use diagnostic_record::RecordedRun;
pub use diagnostic_record::{begin_record, record_invalid_flags};
pub use embedded::{EmbeddedError, EmbeddedServer};
use features::console::Site;
use hosting::Hosting;
use listener_tls::ListenerTls;
use net::front::loops::{Loops, Options, PreparedLoops};
use net::spans::Exporter;
pub use removal::{Removal, Removed};
pub use repair::allow_repair;
use sockets::{Audience, Sockets};
pub use start_log::{is_failed_start_fatal, log_settings};
use tracing::{info, warn};
use users::DeclaredUsers;
#[cfg(test)]
pub(crate) use {
    readiness::{can_serve_alone, not_ready_reason},
    replica_file::ReplicaFile,
};

use crate::audit::{self, AuditWriter};
use crate::auth::Authorizer;
use crate::config::Config;
use crate::limits::response_memory_limit;
use crate::logging::{error_chain, events};
use crate::member::StartPhase;
use crate::memory;
use crate::metrics::Metrics;
use crate::services::Router;
use crate::systemd::ServiceManager;

/// A running member.
pub struct Server {
    // In shutdown order.
    loops: Loops,
    audit: Option<AuditWriter>,
    backup: Option<features::backup::Backup>,
    assembled: Assembled,
    exporter: Option<Exporter>,
    join: Option<Arc<AutoJoin>>,
    grace: Duration,
    client_addresses: Vec<SocketAddr>,
    record: Arc<RecordedRun>,
    pools: Vec<base::threads::Hold>,
}

impl Server {
    /// Opens the data directory, replays the log, waits for a quorum and serves. It calls `on_ready` before the probes or
    /// the log show that the member is ready.
    ///
    /// # Errors
    /// The error may be [`Removed`].
    pub fn open(config: &Config, on_ready: &dyn Fn()) -> Result<Server> {
        let record = RecordedRun::of_process();
        let record_failure = |error: &anyhow::Error| {
            if error.is::<Removed>() {
                record.end(None);
            } else {
                record.fail_start(&config.storage.data_dir, &error_chain(error.as_ref()));
            }
        };
        let join = AutoJoin::new(config).inspect_err(record_failure)?;
        // Bind first, so that an address in use fails before any file is touched.
        let sockets = Sockets::bind(config).inspect_err(record_failure)?;
        let hosting = Hosting::Standalone;
        let started = Server::try_start(config, join.as_ref(), (sockets, None), &hosting, &record, on_ready);
        started.inspect_err(|error| {
            record_failure(error);
            match &join {
                Some(join) if error.is::<Removed>() => join.restart_after_removal(),
                _ => repair::attempt(error.as_ref()),
            }
        })
    }

    /// `admitted` is the cluster of a new member that needs no bootstrap.
    fn try_start(
        config: &Config,
        join: Option<&Arc<AutoJoin>>,
        (mut sockets, admitted): (Sockets, Option<InitialPeers>),
        hosting: &Hosting,
        record: &Arc<RecordedRun>,
        on_ready: &dyn Fn(),
    ) -> Result<Server> {
        let (_reserve, mut pools) = required_threads::start(config, hosting)?;
        crate::logging::queue::release_start_writer();
        hosting.register(|resources| resources.pools.append(&mut pools));
        let audit = config.audit.as_ref().map(audit::open).transpose()?;
        let mut listener_tls = ListenerTls::open(config)?;
        let mut backup_setup = BackupSetup::prepare(config)?;
        let users = DeclaredUsers::read(config)?;
        let authorizer =
            Authorizer::new(&config.auth, config.clients.loops, config.cores, Arc::new(Instant::now))?;
        let client = peer_links::client(config)?;
        hosting.register(|resources| resources.client = Some(client.clone()));
        record.mark_directory_examined();
        let config = &*takeover::prepare(config, &client, (&sockets, &listener_tls), hosting)?;
        let mut metrics = Metrics::new(config.clients.loops, &config.membership.version);
        (metrics.slow_apply, metrics.slow_request) = (config.slow.apply, config.slow.request);
        let metrics = Arc::new(if config.extensive_metrics { metrics.extensive() } else { metrics });
        let limit = response_memory_limit(config.clients.response_memory_bytes, memory::bytes());
        metrics.front().budget().set_limit(limit);
        let _watchdog_pings = repair::run_pending(config, &client, &metrics, hosting)?;
        let entered = match join.filter(|_| admitted.is_none()) {
            Some(join) => join.enter(config, &client, (&sockets, &listener_tls), hosting)?,
            None => admitted,
        };
        let mut opened = storage::open(config, &client, &metrics, entered, hosting)?;
        let config = &opened.follow_stored_options(config)?;
        join.map_or(Ok(()), |join| join.on_log_opened(opened.first.identity, &opened.data_dir))?;
        auto_join::warn_of_data_set_aside(&config.storage.data_dir);
        backup_setup.attach(config, &opened.data_dir, &mut opened.store, opened.is_forced)?;
        // Self-signed certificates are stored in the data directory, which is locked now.
        listener_tls.make(config)?;
        listener_tls.export_expiries(config, &metrics);
        let (assembled, loops) =
            assembly::assemble(config, opened, client, Arc::new(authorizer), metrics, hosting)?;
        assembled.member.health.availability.set_start_phase(StartPhase::Starting);
        listener_tls.report_failures(&assembled.member);
        listener_tls.close_untrusted_connections(&assembled.member);
        record.attach(config, &assembled.member, &assembled.data_dir);
        let dropped = assembled.member.metrics().audit_dropped_lines_total.clone();
        let audit = audit.map(|file| AuditWriter::start(file, dropped)).transpose()?;
        assembled.attach_audit_log(audit.as_ref());
        let mut server = Server::run_loops(config, assembled, loops, audit, sockets.of_clients(), record)?;
        server.assembled.serve_peers(sockets.take(Audience::Peers, &listener_tls), join);
        server.loops.listen(sockets.take(Audience::Metrics, &listener_tls));
        start_log::now_serving(config, server.assembled.member.member_id());
        server.assembled.wait_until_ready(config, || {
            server.loops.listen(sockets.share(Audience::Clients, &listener_tls)?);
            Ok(())
        })?;
        if config.is_replica && server.assembled.member.is_voter() {
            warn!("--replica has no effect, because this member is a voter");
        }
        if let Some(users) = users {
            users.apply(&server.assembled.member, hosting)?;
            server.assembled.links.check()?;
        }
        server.join = join.inspect(|join| join.on_ready(&server.assembled.member)).cloned();
        repair::remove_old_quarantines(&server.assembled.data_dir);
        takeover::keep_version(config, &server.assembled.data_dir);
        server.backup = backup_setup.start(config, &server.assembled.member)?;
        server.assembled.member.record_serving();
        on_ready();
        // The readiness probes pass from here on.
        server.assembled.member.health.availability.set_start_phase(StartPhase::Serving);
        info!("ready to serve client requests");
        events::serving_status_changed(None);
        server.loops.listen(sockets.take(Audience::Clients, &listener_tls));
        server.pools = pools;
        server.assembled.report_forcing_complete(config);
        Ok(server)
    }

    fn run_loops(
        config: &Config,
        assembled: Assembled,
        loops: PreparedLoops,
        audit: Option<AuditWriter>,
        client_addresses: Vec<SocketAddr>,
        record: &Arc<RecordedRun>,
    ) -> Result<Server> {
        let mut router = Router::new(Arc::clone(&assembled.member), config.clients.http.clone());
        router.call_log = audit::call_log(audit.as_ref(), Arc::clone(assembled.member.authorizer()));
        let hosts = config.clients.http.own_names.iter();
        router.console = config.clients.console.then(|| Arc::new(Site::new(hosts)));
        let (tracer, exporter) = match &config.traces {
            Some(options) => {
                let (tracer, exporter) =
                    Exporter::start(options.clone()).context("cannot start the trace exporter")?;
                info!(address = options.address, "distributed tracing setup enabled");
                (Some(tracer), Some(exporter))
            }
            None => (None, None),
        };
        let unsent_bytes = assembled.member.handles.budget.limit();
        let options = Options { tracer, unsent_bytes, ..sockets::options(config) };
        let loops = loops.start(options, Vec::new(), Arc::new(router), assembled.member.metrics().front())?;
        Ok(Server {
            loops,
            audit,
            backup: None,
            assembled,
            exporter,
            join: None,
            grace: config.cluster.request_timeout(),
            client_addresses,
            record: Arc::clone(record),
            pools: Vec::new(),
        })
    }

    /// The TCP addresses for clients, with the ports actually bound.
    pub fn client_addresses(&self) -> &[SocketAddr] {
        &self.client_addresses
    }

    /// Pings the unit's watchdog, if it has one, while the event loops are alive.
    pub fn ping_watchdog(&self, manager: &ServiceManager) {
        manager.watch(self.assembled.links.peers.client(), self.assembled.member.continuations.clone());
    }

    /// Returns a handle that signals the member's removal from the cluster.
    pub fn removal(&self) -> Removal {
        self.assembled.links.removal.clone()
    }

    /// Transfers leadership, drains requests in progress, then closes the log and the engine.
    pub fn stop(self) -> Result<()> {
        if let Some(join) = &self.join {
            join.shrink_before_stop(&self.assembled.member);
            if self.assembled.links.removal.check().is_err() {
                self.assembled.links.removal.wait();
            }
        }
        info!("closing etcd server");
        self.assembled.member.writes.proposer.report_stopping();
        crate::tasks::clear_checkpoints_before_stop(&self.assembled.member);
        self.assembled.member.transfer_leadership_before_stop();
        // A defragmentation may take minutes, so do not wait for it.
        self.assembled.member.handles.defragments.close();
        self.loops.stop(self.grace);
        drop(self.audit);
        self.assembled.member.settle_witness_before_stop();
        drop(self.backup);
        self.assembled.member.record_frame(false);
        let stopped = self.assembled.stop();
        self.record.end(stopped.as_ref().err().map(|error| error_chain(error.as_ref())).as_deref());
        stopped?;
        drop(self.exporter);
        info!("closed etcd server");
        Ok(())
    }

    /// Stops as if the process had ended: without responses or a checkpoint. Calls `on_closed` once no client is
    /// connected, before it waits for storage.
    fn abandon(self, on_closed: impl FnOnce()) {
        drop(self.loops);
        on_closed();
    }
}

fn has_log(config: &Config) -> bool {
    state::data_dir::has_wal(&config.storage.data_dir, config.storage.wal_dir.as_deref())
}
