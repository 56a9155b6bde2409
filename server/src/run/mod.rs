//! A member put together: storage, state machine and driver, peers, then clients; and taken apart in the opposite order.

mod archiving;
mod assembly;
mod bootstrap;
mod peering;
mod quota;
mod readiness;
mod removal;
mod repair;
mod secrets;
mod self_signed;
mod sockets;
mod storage;
mod whole_file;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use front::loops::{Loops, Options, Prepared};
use spans::Exporter;
use tracing::info;

use crate::auth::Rights;
use crate::config::Config;
use crate::metrics::Metrics;
use crate::services::Router;
use crate::systemd::Pulse;

use archiving::Archiving;
use assembly::Assembled;
pub use removal::{Removal, Removed};
pub use repair::allow_repair;
use secrets::Secrets;
use sockets::{Audience, Sockets};

/// A running member.
pub struct Server {
    // In the order in which they must end.
    loops: Loops,
    backup: Option<backup::Backup>,
    assembled: Assembled,
    exporter: Option<Exporter>,
    grace: Duration,
    client_addresses: Vec<SocketAddr>,
}

impl Server {
    /// Opens the data directory, replays the log, waits for a quorum and serves.
    ///
    /// # Errors
    /// [`Removed`] among them.
    pub fn start(config: &Config) -> Result<Server> {
        Server::try_start(config).inspect_err(|error| repair::attempt(error.as_ref()))
    }

    fn try_start(config: &Config) -> Result<Server> {
        // Sockets first: an address in use is found before anything is touched.
        let mut sockets = Sockets::bind(config)?;
        let mut secrets = Secrets::open(config)?;
        let mut archiving = Archiving::prepare(config)?;
        let rights = Rights::new(&config.auth, config.clients.loops, Arc::new(Instant::now))?;
        let metrics = Metrics::new(config.clients.loops, &config.membership.version)
            .with_warnings(config.slow.apply, config.slow.request);
        let metrics = Arc::new(if config.extensive_metrics { metrics.extensive() } else { metrics });
        let client = peering::client(config)?;
        repair::carry_out(config, &metrics)?;
        let mut opened = storage::open(config, &client, &metrics)?;
        archiving.attach(&mut opened.store);
        // Those that the member makes lie in its directory, which is its own from here on.
        secrets.make(config)?;
        let (assembled, loops) = assembly::assemble(config, opened, client, Arc::new(rights), metrics)?;
        let mut server = Server::run_loops(config, assembled, loops, sockets.of_clients())?;
        server.assembled.serve_peers(sockets.take(Audience::Peers, &secrets));
        server.loops.listen(sockets.take(Audience::Metrics, &secrets));
        server.assembled.wait_until_ready(config)?;
        repair::tidy(config);
        server.backup = archiving.start(config, &server.assembled.member)?;
        info!("ready to serve client requests");
        server.loops.listen(sockets.take(Audience::Clients, &secrets));
        Ok(server)
    }

    fn run_loops(
        config: &Config,
        assembled: Assembled,
        loops: Prepared,
        client_addresses: Vec<SocketAddr>,
    ) -> Result<Server> {
        let services = Arc::new(Router::new(Arc::clone(&assembled.member), config.clients.browsers.clone()));
        let (tracer, exporter) = match &config.traces {
            Some(options) => {
                let (tracer, exporter) = Exporter::start(options.clone()).context("no thread for traces")?;
                info!(address = options.address, "distributed tracing setup enabled");
                (Some(tracer), Some(exporter))
            }
            None => (None, None),
        };
        let options = Options { tracer, ..sockets::options(config) };
        let loops = loops.start(options, Vec::new(), services, assembled.member.metrics.front())?;
        Ok(Server {
            loops,
            backup: None,
            assembled,
            exporter,
            grace: config.cluster.request_timeout(),
            client_addresses,
        })
    }

    /// Where clients connect over the network, with the ports that were chosen.
    pub fn client_addresses(&self) -> &[SocketAddr] {
        &self.client_addresses
    }

    /// Tells whether the member still serves.
    pub fn pulse(&self) -> Pulse {
        Pulse::new(self.assembled.member.inbox.clone())
    }

    /// Tells when the cluster has removed it.
    pub fn removal(&self) -> Removal {
        self.assembled.links.removal.clone()
    }

    /// Hands over if it leads, lets requests in progress end, then closes the log and the engine.
    pub fn stop(self) -> Result<()> {
        info!("closing etcd server");
        self.assembled.member.hand_over();
        // May take minutes, and nobody is to wait for it now.
        self.assembled.member.defragments.close();
        self.loops.stop(self.grace);
        drop(self.backup);
        self.assembled.stop()?;
        drop(self.exporter);
        info!("closed etcd server");
        Ok(())
    }
}
