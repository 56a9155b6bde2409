//! The flags of the loads.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use clap::{Args, FromArgMatches};
use server_base::prefix;

use super::distributions::Distribution;
use super::embedded::EngineArguments;
use super::job::ReadOptions;
use super::job::values::ValueSizes;
use super::keys::KeyFormat;
use super::part::{Part, parse_time};
use super::plan::{Kind, usage};
use crate::client::Servers;
use crate::error::{Error, Result};
use crate::measure::{self, parse_duration, parse_duration_or_zero};

/// The flags of one load, followed by the shared ones.
#[derive(Args, Clone, Debug)]
pub(crate) struct Load<T: Args> {
    #[command(flatten)]
    pub(crate) own: T,
    #[command(flatten)]
    pub(crate) shared: LoadArguments,
}

impl<T: Args> Load<T> {
    /// `words` are those after the name of the command.
    pub(crate) fn parse<'a>(words: impl IntoIterator<Item = &'a str>) -> Result<Load<T>> {
        let command = Load::<T>::augment_args(clap::Command::new("load").no_binary_name(true));
        let load = command.try_get_matches_from(words).and_then(|matches| Load::from_arg_matches(&matches));
        load.map_err(|error| Error::Usage(error.to_string()))
    }
}

/// For a load without flags of its own.
#[derive(Args, Clone, Debug)]
pub(crate) struct NoArguments {}

/// The keys to read and the read options.
#[derive(Args, Clone, Debug)]
pub(crate) struct RangeArguments {
    /// The key, or the start of the range. If omitted, single keys from the key space are read.
    pub(crate) key: Option<String>,
    /// The exclusive end of the range.
    #[arg(requires = "key", conflicts_with = "prefix")]
    pub(crate) range_end: Option<String>,
    /// Read all keys that start with KEY.
    #[arg(long, requires = "key")]
    pub(crate) prefix: bool,
    #[command(flatten)]
    pub(crate) read_flags: ReadOptions,
}

/// Transactions of puts.
#[derive(Args, Clone, Debug)]
pub(crate) struct TxnArguments {
    /// Puts in each transaction.
    #[arg(long, visible_alias = "txn-ops", value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=128))]
    pub(crate) operations: u64,
}

/// Transactions of puts and of reads.
#[derive(Args, Clone, Debug)]
pub(crate) struct TxnMixedArguments {
    #[command(flatten)]
    pub(crate) txn: TxnArguments,
    /// Each read lists the store from its first key, whatever KEY is, as in etcd's benchmark. --limit without KEY does
    /// so too.
    #[arg(long, conflicts_with = "prefix")]
    pub(crate) list: bool,
    #[command(flatten)]
    pub(crate) mixed: MixedArguments,
}

/// Puts and reads.
#[derive(Args, Clone, Debug)]
pub(crate) struct MixedArguments {
    /// The percentage of requests that are reads.
    #[arg(long, value_name = "PERCENT", default_value_t = 50.0, value_parser = percent)]
    pub(crate) reads: f64,
    #[command(flatten)]
    pub(crate) range: RangeArguments,
}

pub(crate) fn range_options(arguments: &RangeArguments) -> Result<ReadOptions> {
    let fixed = arguments.key.as_ref().map(|key| {
        let key = key.as_bytes().to_vec();
        let end = match &arguments.range_end {
            Some(end) => end.as_bytes().to_vec(),
            None if arguments.prefix => prefix::end_of(&key),
            None => Vec::new(),
        };
        (key, end)
    });
    match &fixed {
        Some((key, _)) if key.is_empty() && !arguments.prefix => {
            return usage("an empty KEY needs --prefix, and then selects all keys");
        }
        Some((key, end)) if !end.is_empty() && *end != [0] && end <= key => {
            return usage("the range ends before it begins: give KEY and then a larger RANGE_END");
        }
        _ => {}
    }
    // The key `\0` is the smallest valid key.
    let fixed = fixed.map(|(key, end)| if key.is_empty() { (vec![0], end) } else { (key, end) });
    Ok(ReadOptions { fixed, ..arguments.read_flags.clone() })
}

impl Kind {
    pub(crate) fn mixed(own: &MixedArguments) -> Result<Kind> {
        Ok(Kind::Mixed { reads: own.reads / 100.0, options: range_options(&own.range)? })
    }

    pub(crate) fn txn_mixed(own: &TxnMixedArguments) -> Result<Kind> {
        let MixedArguments { reads, range } = &own.mixed;
        let options = if own.list || range.key.as_ref().map_or(range.read_flags.limit > 0, String::is_empty) {
            ReadOptions { fixed: Some((vec![0], vec![0])), ..range.read_flags.clone() }
        } else {
            range_options(range)?
        };
        Ok(Kind::TxnMixed { operations: own.txn.operations, reads: reads / 100.0, options })
    }
}

/// The flags that all loads share.
#[derive(Args, Clone, Debug)]
pub(crate) struct LoadArguments {
    #[command(flatten)]
    pub(crate) servers: Servers,
    /// The process id of a local server. Its CPU time, memory and writes are added to the results.
    #[arg(long, help_heading = SERVER)]
    pub(crate) pid: Option<u32>,
    /// Send all requests to the one of --endpoints that is the leader at the start.
    #[arg(long, help_heading = SERVER)]
    pub(crate) target_leader: bool,
    #[command(flatten)]
    pub(crate) engine: EngineArguments,

    /// The number of connections.
    #[arg(long, visible_alias = "conns", value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=10_000), help_heading = LOAD)]
    pub(crate) connections: u32,
    /// Requests in flight, spread over the connections. With --rate this is a limit: further requests wait, and the
    /// wait counts as latency. [default: 1; with --rate 10000, or 64 on the engine]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=1_000_000), help_heading = LOAD)]
    pub(crate) clients: Option<u32>,
    /// Measure this many requests.
    #[arg(long, value_name = "COUNT", conflicts_with = "duration", value_parser = clap::value_parser!(u64).range(1..), help_heading = LOAD)]
    pub(crate) total: Option<u64>,
    /// Measure for this long (300ms, 10s, 5m). [default: 10s]
    #[arg(long, value_name = "TIME", value_parser = parse_duration, help_heading = LOAD)]
    pub(crate) duration: Option<Duration>,
    /// Open loop: send this many requests per second, whether or not earlier ones have completed.
    #[arg(long, value_name = "PER_SECOND", value_parser = rate, help_heading = LOAD)]
    pub(crate) rate: Option<f64>,
    /// With --rate: send at fixed intervals instead of at random (Poisson) times.
    #[arg(long, requires = "rate", help_heading = LOAD)]
    pub(crate) fixed: bool,
    /// Find the highest rate that meets --p99, in steps of --duration (3s) from --rate (1000) on.
    #[arg(long, requires = "p99", conflicts_with_all = ["total", "part", "start_at"], help_heading = LOAD)]
    pub(crate) find_rate: bool,
    /// With --find-rate: the bound on the 99th percentile of the latency, such as 10ms.
    #[arg(long, value_name = "TIME", requires = "find_rate", conflicts_with_all = ["total", "part", "start_at"], value_parser = parse_duration, help_heading = LOAD)]
    pub(crate) p99: Option<Duration>,
    /// Send one machine's share of --rate, --total and sequential keys, such as 2/4. Clients, connections and threads
    /// are those of this part. `report` joins the --json files of all parts.
    #[arg(long, value_name = "NUMBER/COUNT", help_heading = LOAD)]
    pub(crate) part: Option<Part>,
    /// Begin the warm-up at this time, within an hour: 2030-01-31T12:00:00Z, or seconds since 1970.
    #[arg(long, value_name = "TIME", value_parser = parse_time, help_heading = LOAD)]
    pub(crate) start_at: Option<SystemTime>,
    /// Run the load for this long before the measurement starts. [default: 1s; 0 with YCSB's operationcount]
    #[arg(long, value_name = "TIME", value_parser = parse_duration_or_zero, help_heading = LOAD)]
    pub(crate) warm_up: Option<Duration>,
    /// The number of threads. Each gets a share of the connections and clients.
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=256), help_heading = LOAD)]
    pub(crate) threads: u32,

    /// The number of keys. [default: 100000]
    #[arg(long, visible_alias = "key-space-size", value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..=1 << 40), help_heading = DATA)]
    pub(crate) key_space: Option<u64>,
    /// Put every key of the key space once before the measurement. `ycsb` always does, and so do loads that read with
    /// --engine or --batch.
    #[arg(long, help_heading = DATA)]
    pub(crate) fill: bool,
    /// The keys that each request of `put`, `range`, `mixed` or `ycsb` reads or writes atomically.
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000_000), help_heading = DATA)]
    pub(crate) batch: u32,
    /// How keys are chosen. [default: uniform]
    #[arg(long, value_enum, help_heading = DATA)]
    pub(crate) distribution: Option<Distribution>,
    /// The format of the keys.
    #[arg(long, value_enum, default_value_t = KeyFormat::Plain, help_heading = DATA)]
    pub(crate) keys: KeyFormat,
    /// The size of a plain key. [default: 16]
    #[arg(long, value_name = "BYTES", value_parser = clap::value_parser!(u32).range(1..=1 << 20), help_heading = DATA)]
    pub(crate) key_size: Option<u32>,
    /// The size of a random value, a range of sizes (64-1024), or `pods` for generated pods of 3 to 20 KB.
    /// [default: 256]
    #[arg(long, visible_alias = "val-size", value_name = "BYTES", help_heading = DATA)]
    pub(crate) value_size: Option<ValueSizes>,
    /// Write among keys that are not from graven-bench. With `kubernetes`, compact the history of any other keys.
    #[arg(long, help_heading = DATA)]
    pub(crate) allow_other_keys: bool,
    /// The random seed. The same seed gives the same requests. [default: a new one, which is printed]
    #[arg(long, help_heading = DATA)]
    pub(crate) seed: Option<u64>,

    #[command(flatten)]
    pub(crate) files: Files,
}

#[derive(Args, Clone, Debug, Default)]
pub(crate) struct Files {
    /// Write all results to FILE as JSON.
    #[arg(long, value_name = "FILE", help_heading = RESULTS)]
    pub(crate) json: Option<PathBuf>,
    /// Write an HTML report with charts to FILE.
    #[arg(long, value_name = "FILE", help_heading = RESULTS)]
    pub(crate) html: Option<PathBuf>,
    /// Write one latency histogram per second to FILE (HdrHistogram log format V2).
    #[arg(long, value_name = "FILE", help_heading = RESULTS)]
    pub(crate) hdr: Option<PathBuf>,
}

impl Files {
    /// Checks before the measurement that the files are writable, and that none is one of `inputs`.
    pub(super) fn check_beside<'a>(&'a self, inputs: impl IntoIterator<Item = &'a Path>) -> Result<()> {
        let outputs = [("--json", &self.json), ("--html", &self.html), ("--hdr", &self.hdr)];
        measure::check_outputs_beside(inputs, outputs.map(|(option, path)| (option, path.as_deref())))
    }
}

const SERVER: &str = "Server";
const LOAD: &str = "Load";
const DATA: &str = "Keys and values";
const RESULTS: &str = "Results";

/// Parses a rate per second.
pub(crate) fn rate(text: &str) -> Result<f64, String> {
    let rate = text.parse::<f64>().ok().filter(|rate| (1e-3..=1e8).contains(rate));
    rate.ok_or_else(|| "give a rate per second, such as 5000".to_owned())
}

fn percent(text: &str) -> Result<f64, String> {
    let percent = text.parse::<f64>().ok().filter(|percent| (0.0..=100.0).contains(percent));
    percent.ok_or_else(|| "give a number from 0 to 100".to_owned())
}
