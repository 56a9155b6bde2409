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

use clap::{Args, ValueEnum};

use crate::activity::ActivityMeter;
use crate::calls::Login;
use crate::client::{Servers, Target, log_in};
use crate::document::{write_json, write_page};
use crate::error::{Error, Result};
use crate::load::Server;
use crate::measure::check_outputs;

pub(crate) use clean::slow_call;
pub(crate) use datascale::{check as check_datascale, run as run_datascale};
pub(crate) use document::{DATASCALE, Document, PERF};
pub(crate) use perf::{check as check_perf, run as run_perf};

/// The parameters of a check, from `graven-bench` or `gravenctl`.
pub(crate) struct CheckConfig<'a> {
    pub(crate) size: Size,
    pub(crate) prefix: &'a str,
    pub(crate) auto_compact: bool,
    pub(crate) auto_defrag: bool,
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

impl CheckFlags {
    /// Writes the requested files.
    fn write(&self, document: &Document) -> Result<()> {
        self.json.as_deref().map_or(Ok(()), |path| write_json(document, path))?;
        self.html.as_deref().map_or(Ok(()), |path| write_page(document, path))
    }

    /// Checks the output files, connects to the servers and authenticates.
    fn config<'a>(&self, prefix: &'a str) -> Result<CheckConfig<'a>> {
        check_outputs([("--json", self.json.as_deref()), ("--html", self.html.as_deref())])?;
        let mut target = self.servers.target()?;
        let version = log_in(&mut target, self.servers.credentials()?.as_ref())?;
        let (size, auto_compact, auto_defrag) = (self.load, self.auto_compact, self.auto_defrag);
        let server_name = ActivityMeter::start(&target).and_then(|meter| meter.server_name());
        let server = Server::new(&target, version, server_name);
        Ok(CheckConfig { size, prefix, auto_compact, auto_defrag, target, login: None, server })
    }
}

/// Rejects an empty prefix, because the cleanup would delete all keys.
pub(crate) fn check_prefix(prefix: &str) -> Result<()> {
    if prefix.is_empty() {
        return Err(Error::Usage("--prefix is empty; give one that nothing else uses".to_owned()));
    }
    Ok(())
}
