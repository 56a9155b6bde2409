//! A member put together: storage, state machine and driver, then clients; and taken apart in the opposite order.

mod archiving;
mod assembly;
mod quota;
mod secrets;
mod self_signed;
mod sockets;
mod storage;
mod whole_file;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use front::loops::{LoopInbox, Loops, Options};
use replication::Driver;
use spans::Exporter;
use tracing::info;

use crate::apply::Machine;
use crate::auth::Rights;
use crate::config::{Config, InitialMember, Past};
use crate::data_dir::{self, DataDir};
use crate::member::Errands;
use crate::metrics::Metrics;
use crate::services::Router;
use crate::systemd::Pulse;
use crate::upkeep::{Defragments, Watchdog};
use crate::version::ETCD_VERSION;

use archiving::Archiving;
use assembly::Assembled;
use secrets::Secrets;
use sockets::{Sockets, Told};

/// A running member.
pub struct Server {
    // In the order in which they must end.
    loops: Loops,
    backup: Option<backup::Backup>,
    errands: Errands,
    driver: Driver<Machine>,
    watchdog: Option<Watchdog>,
    exporter: Option<Exporter>,
    defragments: Arc<Defragments>,
    grace: Duration,
    inbox: LoopInbox,
    client_addresses: Vec<SocketAddr>,
    _data_dir: DataDir,
}

impl Server {
    /// Opens the data directory, replays the log and serves.
    pub fn start(config: &Config) -> Result<Server> {
        let initial = initial_members(config)?;
        // Sockets first: an address in use is found before anything is touched.
        let sockets = Sockets::bind(config)?;
        let mut secrets = Secrets::open(config)?;
        let rights = Rights::new(&config.auth, config.clients.loops, Arc::new(Instant::now))?;
        let metrics = Metrics::new(config.clients.loops, ETCD_VERSION)
            .with_warnings(config.slow.apply, config.slow.request);
        let metrics = Arc::new(if config.extensive_metrics { metrics.extensive() } else { metrics });
        let mut archiving = Archiving::prepare(config)?;
        let mut opened = storage::open(config, &initial, &metrics)?;
        archiving.attach(&mut opened.store);
        // Those that the member makes lie in its directory, which is its own from here on.
        secrets.make(config)?;
        let assembled = assembly::assemble(config, opened, Arc::new(rights), metrics)?;
        let backup = archiving.start(config, &assembled.member)?;
        Ok(Server { backup, ..Server::listen(config, sockets, &secrets, assembled)? })
    }

    fn listen(config: &Config, sockets: Sockets, secrets: &Secrets, assembled: Assembled) -> Result<Server> {
        let Assembled { member, loops, errands, driver, watchdog, data_dir } = assembled;
        let client_addresses = sockets.of_clients();
        let (listeners, served) = sockets.into_listeners(secrets);
        let (inbox, defragments, counters) =
            (loops.inbox(), Arc::clone(&member.defragments), member.metrics.front());
        let services = Arc::new(Router::new(member, config.clients.browsers.clone()));
        let (tracer, exporter) = match &config.traces {
            Some(options) => {
                let (tracer, exporter) = Exporter::start(options.clone()).context("no thread for traces")?;
                info!(address = options.address, "distributed tracing setup enabled");
                (Some(tracer), Some(exporter))
            }
            None => (None, None),
        };
        let options = Options { tracer, ..sockets::options(config) };
        let loops = loops.start(options, listeners, services, counters)?;
        info!("ready to serve client requests");
        served.iter().for_each(Told::log);
        let grace = Duration::from_secs(5) + 2 * config.cluster.election;
        Ok(Server {
            loops,
            backup: None,
            errands,
            driver,
            watchdog,
            exporter,
            defragments,
            grace,
            inbox,
            client_addresses,
            _data_dir: data_dir,
        })
    }

    /// Where clients connect over the network, with the ports that were chosen.
    pub fn client_addresses(&self) -> &[SocketAddr] {
        &self.client_addresses
    }

    /// Tells whether the member still serves.
    pub fn pulse(&self) -> Pulse {
        Pulse::new(self.inbox.clone())
    }

    /// Lets requests in progress end, then closes the log and the engine.
    pub fn stop(self) -> Result<()> {
        info!("closing etcd server");
        // May take minutes, and nobody is to wait for it now.
        self.defragments.close();
        self.loops.stop(self.grace);
        drop(self.backup);
        drop(self.errands);
        self.driver.stop()?;
        drop(self.watchdog);
        drop(self.exporter);
        info!("closed etcd server");
        Ok(())
    }
}

/// Who the members are at bootstrap. A member that exists knows that from its log.
fn initial_members(config: &Config) -> Result<Vec<InitialMember>> {
    let storage = &config.storage;
    let past = match data_dir::holds_log(&storage.data_dir, storage.wal_dir.as_deref()) {
        true => Past::Exists,
        false => Past::New,
    };
    Ok(config.cluster.initial(past)?)
}
