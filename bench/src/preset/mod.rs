//! `perf` and `datascale`: the scenarios of `etcdctl check`, with its thresholds and output, plus percentiles.
//!
//! The keys use a prefix that must be empty, and are deleted afterwards, also after Ctrl-C. As in etcd, each client has
//! its own connection and one put in flight. Keys and values have etcd's sizes.

mod clean;
mod datascale;
mod document;
mod perf;
mod puts;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, ValueEnum};
use rustls::ClientConfig;

use crate::activity::ActivityMeter;
use crate::calls::Login;
use crate::client::{Endpoint, Servers, Target, log_in};
use crate::document::write_files;
use crate::error::{Error, Result};
use crate::load::Server;
use crate::measure::{Stop, check_outputs};

pub(crate) use clean::slow_call;
pub(crate) use document::{DATASCALE, Document, PERF};

/// The parameters of a check, from `graven-bench` or `gravenctl`.
pub(crate) struct CheckConfig<'a> {
    pub(crate) size: Size,
    pub(crate) prefix: &'a str,
    pub(crate) auto_compact: bool,
    pub(crate) auto_defrag: bool,
    pub(crate) allow_other_keys: bool,
    pub(crate) target: Target,
    pub(crate) login: Option<&'a dyn Login>,
    pub(crate) server: Server,
}

/// A cluster size, as etcd names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Size {
    /// small
    #[value(alias = "small")]
    S,
    /// medium
    #[value(alias = "medium")]
    M,
    /// large
    #[value(alias = "large")]
    L,
    /// extra large
    #[value(alias = "xLarge")]
    Xl,
}

impl Size {
    /// Parses the short or the full name.
    pub(crate) fn named(name: &str) -> Option<Size> {
        Size::from_str(name, false).ok()
    }

    /// The puts per second and the clients of `check perf`.
    fn perf(self) -> (u32, usize) {
        match self {
            Size::S => (150, 50),
            Size::M => (1_000, 200),
            Size::L => (8_000, 500),
            Size::Xl => (15_000, 1_000),
        }
    }

    /// The keys and the clients of `check datascale`, which puts at full speed.
    fn datascale(self) -> (u64, usize) {
        match self {
            Size::S => (10_000, 50),
            Size::M => (100_000, 200),
            Size::L => (1_000_000, 500),
            Size::Xl => (3_000_000, 1_000),
        }
    }
}

/// The flags that both checks share.
#[derive(Args, Clone, Debug)]
pub(crate) struct CheckFlags {
    /// The cluster size whose load is applied.
    #[arg(long, value_enum, default_value_t = Size::S)]
    load: Size,
    /// Compact the history after the check.
    #[arg(long)]
    auto_compact: bool,
    /// Defragment every endpoint after the check.
    #[arg(long)]
    auto_defrag: bool,
    /// Compact or defragment even if the store has other keys.
    #[arg(long)]
    allow_other_keys: bool,
    #[command(flatten)]
    servers: Servers,
    /// Write all results to FILE as JSON.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Write an HTML report with charts to FILE.
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
}

/// `graven-bench perf`.
#[derive(Args, Clone, Debug)]
pub(crate) struct PerfArguments {
    #[command(flatten)]
    shared: CheckFlags,
    /// The prefix of the check's keys.
    #[arg(long, default_value = "/etcdctl-check-perf/")]
    prefix: String,
    /// The duration in seconds. The results match etcd's check only with 60.
    #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    duration: u64,
}

/// `graven-bench datascale`.
#[derive(Args, Clone, Debug)]
pub(crate) struct DatascaleArguments {
    #[command(flatten)]
    shared: CheckFlags,
    /// The prefix of the check's keys.
    #[arg(long, default_value = "/etcdctl-check-datascale/")]
    prefix: String,
    /// Override the number of keys. The results then do not match etcd's check.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    keys: Option<u64>,
}

pub(crate) fn run_perf(arguments: &PerfArguments) -> Result<()> {
    let time = Duration::from_secs(arguments.duration);
    arguments.shared.run(&arguments.prefix, |config, stop| perf::check(config, time, stop))
}

pub(crate) fn run_datascale(arguments: &DatascaleArguments) -> Result<()> {
    arguments.shared.run(&arguments.prefix, |config, stop| datascale::check(config, arguments.keys, stop))
}

impl CheckFlags {
    /// Runs `check`, which prints etcd's output lines, and writes the requested files. Fails with
    /// [`Error::CheckFailed`] if a line says FAIL.
    fn run(
        &self,
        prefix: &str,
        check: impl FnOnce(&CheckConfig<'_>, &Stop) -> Result<(Document, Result<()>)>,
    ) -> Result<()> {
        check_prefix(prefix)?;
        let stop = Stop::listen()?;
        check_outputs([("--json", self.json.as_deref()), ("--html", self.html.as_deref())])?;
        let mut target = self.servers.target()?;
        let version = log_in(&mut target, self.servers.credentials()?.as_ref())?;
        let CheckFlags { load: size, auto_compact, auto_defrag, allow_other_keys, .. } = *self;
        let server_name = ActivityMeter::start(&target).and_then(|meter| meter.server_name());
        let server = Server::new(&target, version, server_name);
        let config = CheckConfig {
            size,
            prefix,
            auto_compact,
            auto_defrag,
            allow_other_keys,
            target,
            login: None,
            server,
        };
        let (document, ending) = check(&config, &stop)?;
        write_files(&document, self.json.as_deref(), self.html.as_deref())?;
        ending
    }
}

/// Rejects an empty prefix, because the cleanup would delete all keys.
fn check_prefix(prefix: &str) -> Result<()> {
    if prefix.is_empty() {
        return Err(Error::Usage("--prefix is empty; give one that nothing else uses".to_owned()));
    }
    Ok(())
}

/// The duration of etcd's `check perf`.
const PERF_DURATION: Duration = Duration::from_secs(60);

/// One of etcd's checks, `perf` or `datascale`, as a library for `gravenctl check`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EtcdCheck {
    /// Checks the put throughput and latency for a cluster size.
    Perf,
    /// Measures the server's memory use for the key count of a cluster size.
    Datascale,
}

/// The parameters of a check.
#[derive(Clone, Debug)]
pub struct CheckRequest {
    /// Hosts and ports. Connections are assigned round-robin.
    pub endpoints: Vec<(String, u16)>,
    /// The TLS configuration, or `None` for plain TCP.
    pub tls: Option<Arc<ClientConfig>>,
    /// The name to verify certificates against, instead of each endpoint's host.
    pub server_name: Option<String>,
    /// The auth token, if the servers require one.
    pub token: Option<String>,
    /// The cluster size as etcd names it: `s`, `m`, `l`, `xl`, or the full word.
    pub load: String,
    /// The prefix of the check's keys. It must have no keys yet.
    pub prefix: String,
    /// Compact the history after the check.
    pub auto_compact: bool,
    /// Defragment every endpoint after the check.
    pub auto_defrag: bool,
    /// Do either even if the store has other keys.
    pub allow_other_keys: bool,
}

/// Why a check did not pass.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CheckError {
    /// The prefix already has keys, which the check would delete.
    #[error("the prefix has keys")]
    HasKeys,
    /// The check failed. Its output on stdout gives the reason.
    #[error("the check did not pass")]
    NotPassed,
    /// Ctrl-C. The check's keys have been deleted.
    #[error("interrupted")]
    Interrupted,
    /// Any other error, as a one-line message.
    #[error("{0}")]
    Other(String),
}

impl EtcdCheck {
    /// Whether `load` names a cluster size.
    pub fn is_valid_load(load: &str) -> bool {
        Size::named(load).is_some()
    }

    /// Runs the check, prints etcd's output lines and deletes the keys. `login` replaces a token that a server rejects.
    ///
    /// # Errors
    /// If the check does not pass.
    pub fn run(self, request: &CheckRequest, login: &dyn Login) -> Result<(), CheckError> {
        self.check(request, login).map_err(|error| match error {
            Error::HasKeys { .. } => CheckError::HasKeys,
            Error::CheckFailed => CheckError::NotPassed,
            error if error.is_interruption() => CheckError::Interrupted,
            other => CheckError::Other(other.to_string()),
        })
    }

    fn check(self, request: &CheckRequest, login: &dyn Login) -> Result<()> {
        check_prefix(&request.prefix)?;
        let size = Size::named(&request.load)
            .ok_or_else(|| Error::Usage(format!("unknown load option {}", request.load)))?;
        let stop = Stop::listen()?;
        let endpoint = |(host, port): &(String, u16)| Endpoint {
            host: host.clone(),
            port: *port,
            tls: Some(request.tls.is_some()),
        };
        let mut target = Target {
            endpoints: request.endpoints.iter().map(endpoint).collect(),
            tls: request.tls.clone(),
            server_name: request.server_name.clone(),
            token: request.token.as_deref().map(Arc::from),
            credentials: None,
        };
        let version = log_in(&mut target, None)?;
        let (server, login) = (Server::new(&target, version, None), Some(login));
        let CheckRequest { ref prefix, auto_compact, auto_defrag, allow_other_keys, .. } = *request;
        let config =
            CheckConfig { size, prefix, auto_compact, auto_defrag, allow_other_keys, target, login, server };
        let (_, ending) = match self {
            EtcdCheck::Perf => perf::check(&config, PERF_DURATION, &stop)?,
            EtcdCheck::Datascale => datascale::check(&config, None, &stop)?,
        };
        ending
    }
}
