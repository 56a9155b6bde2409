//! `gravenctl check`: the scenarios of `etcdctl check`, with its thresholds and output, plus percentiles.
//!
//! The keys use a prefix that must be empty, and are deleted afterwards, also after Ctrl-C. As in etcd, each client has
//! its own connection and one put in flight. Keys and values have etcd's sizes.

mod prefix;
mod puts;

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls::ClientConfig;

use crate::calls::{Login, drive};
use crate::client::{Client, Endpoint, Target, log_in};
use crate::error::{Error, Result};
use crate::measure::{Progress, Stop, note, print_line, units};
use crate::scrape::read_metrics;
pub(crate) use prefix::slow_call;
use prefix::{check_empty, clean, clean_on_panic};
use puts::{Pace, PutStats, Puts};

const PERF_DURATION: Duration = Duration::from_secs(60);
/// The key size without the prefix, and the value size.
const PERF_SIZES: (usize, usize) = (256, 1024);
const DATASCALE_SIZES: (usize, usize) = (512, 512);
/// The throughput must exceed this fraction of the requested rate.
const MIN_RATE_RATIO: f64 = 0.9;
/// In seconds.
const MAX_LATENCY: f64 = 0.5;
/// In seconds.
const MAX_DEVIATION: f64 = 0.1;
const RESIDENT: &str = "process_resident_memory_bytes";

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

impl From<Error> for CheckError {
    fn from(error: Error) -> CheckError {
        if error.is_interruption() { CheckError::Interrupted } else { CheckError::Other(error.to_string()) }
    }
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
        // The cleanup would delete all keys.
        if request.prefix.is_empty() {
            return Err(CheckError::Other("--prefix is empty; give one that nothing else uses".to_owned()));
        }
        let size = Size::named(&request.load)
            .ok_or_else(|| CheckError::Other(format!("unknown load option {}", request.load)))?;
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
        log_in(&mut target, None)?;
        let check = Check { request, size, target, login, stop };
        check_empty(&check)?;
        let _cleanup = clean_on_panic(&check.target, &request.prefix);
        let passed = match self {
            EtcdCheck::Perf => check.perf()?,
            EtcdCheck::Datascale => check.datascale()?,
        };
        if passed { Ok(()) } else { Err(CheckError::NotPassed) }
    }
}

/// The load for a cluster size.
#[derive(Clone, Copy)]
struct Size {
    clients: usize,
    /// The rate of `perf`.
    per_second: u32,
    /// The keys of `datascale`, which puts at full speed.
    keys: u64,
}

impl Size {
    fn named(name: &str) -> Option<Size> {
        match name {
            "s" | "small" => Some(Size { clients: 50, per_second: 150, keys: 10_000 }),
            "m" | "medium" => Some(Size { clients: 200, per_second: 1_000, keys: 100_000 }),
            "l" | "large" => Some(Size { clients: 500, per_second: 8_000, keys: 1_000_000 }),
            "xl" | "xLarge" => Some(Size { clients: 1_000, per_second: 15_000, keys: 3_000_000 }),
            _ => None,
        }
    }
}

struct Check<'a> {
    request: &'a CheckRequest,
    size: Size,
    target: Target,
    login: &'a dyn Login,
    stop: Stop,
}

impl Check<'_> {
    /// Whether the cluster sustains a put rate without high latency.
    fn perf(&self) -> Result<bool, CheckError> {
        let Size { clients, per_second, .. } = self.size;
        note(format_args!(
            "{per_second} puts/s from {clients} clients for {} s under the prefix {:?}; the keys are deleted \
             afterwards",
            PERF_DURATION.as_secs(),
            self.request.prefix
        ));
        let client = Client::connect(&self.target, clients)?;
        let interval = Duration::from_secs(1) / per_second;
        let pace = Pace::Every { interval, until: Instant::now() + PERF_DURATION };
        let (stats, driven) = self.put(client, "check perf", PERF_SIZES, pace);
        let cleaned = clean(self);
        note(stats.percentiles());
        driven?;
        let (lines, passed) = verdict_lines(&stats, per_second);
        lines.iter().for_each(print_line);
        stats.lost().map_or(cleaned, Err)?;
        Ok(passed)
    }

    /// Measures the server's memory use for a number of keys. Returns whether all puts succeeded.
    fn datascale(&self) -> Result<bool, CheckError> {
        let Size { clients, keys, .. } = self.size;
        let before = memory(&self.target, "before")?;
        print_line(format_args!(
            "Start data scale check for work load [{keys} key-value pairs, {} bytes per key-value, {clients} \
             concurrent clients].",
            DATASCALE_SIZES.0 + DATASCALE_SIZES.1
        ));
        let client = Client::connect(&self.target, clients)?;
        let (stats, driven) = self.put(client, "check datascale", DATASCALE_SIZES, Pace::Total(keys));
        let after = memory(&self.target, "after");
        let cleaned = clean(self);
        note(format_args!("{}/s; {}", units::rounded(stats.per_second()), stats.percentiles()));
        driven.and(stats.lost().map_or(cleaned, Err))?;
        let megabytes = (after? - before) / f64::from(1 << 20);
        stats.error_lines().iter().for_each(print_line);
        if stats.errors.is_empty() {
            print_line(format_args!("PASS: Approximate system memory used : {megabytes:.2} MB."));
        }
        Ok(stats.errors.is_empty())
    }

    /// Also after an error there are results, and keys to delete.
    fn put(
        &self,
        mut client: Client,
        stage: &str,
        sizes: (usize, usize),
        pace: Pace,
    ) -> (PutStats, Result<()>) {
        let mut progress = Progress::new(1);
        progress.stage(stage);
        let mut puts = Puts::new(&self.request.prefix, sizes, self.size.clients, pace, &mut progress);
        let driven = drive(&mut client, self.size.clients, &self.stop, Some(self.login), &mut puts);
        (puts.stats, driven)
    }
}

/// The output lines in etcd's exact wording, and whether the check passed.
fn verdict_lines(stats: &PutStats, wanted: u32) -> (Vec<String>, bool) {
    let mut lines = stats.error_lines();
    // If the server was lost, the rest of the planned duration counts too.
    let duration = if stats.lost().is_some() { stats.duration.max(PERF_DURATION) } else { stats.duration };
    let per_second = stats.latencies.count() as f64 / duration.as_secs_f64().max(1e-9);
    let shown = per_second as u64 + 1;
    let (longest, deviation) = (stats.latencies.max().as_secs_f64(), stats.deviation());
    let is_fast = per_second / f64::from(wanted) > MIN_RATE_RATIO;
    let checks = [
        (is_fast, "PASS: Throughput is", "FAIL: Throughput too low:", format!("{shown} writes/s")),
        (
            longest <= MAX_LATENCY,
            "PASS: Slowest request took",
            "Slowest request took too long:",
            format!("{longest:.6}s"),
        ),
        (deviation <= MAX_DEVIATION, "PASS: Stddev is", "Stddev too high:", format!("{deviation:.6}s")),
    ];
    let ok = lines.is_empty() && checks.iter().all(|check| check.0);
    lines.extend(
        checks.map(|(is_met, met, missed, figure)| format!("{} {figure}", if is_met { met } else { missed })),
    );
    lines.push(if ok { "PASS" } else { "FAIL" }.to_owned());
    (lines, ok)
}

fn memory(target: &Target, when: &str) -> Result<f64, CheckError> {
    resident_bytes(target).map_err(|why| {
        print_line(format_args!(
            "FAIL: Could not read process_resident_memory_bytes {when} the put operations."
        ));
        note(why);
        CheckError::NotPassed
    })
}

/// The resident memory of the first endpoint's process, or an error message.
fn resident_bytes(target: &Target) -> Result<f64, String> {
    let page = match read_metrics(target) {
        // A port that serves only gRPC has no metrics.
        Err(error) if error.kind() == ErrorKind::InvalidData => String::new(),
        page => page.map_err(|error| format!("{}/metrics: {error}", target.name(0)))?,
    };
    base::text::metric_value(&page, RESIDENT)
        .ok_or_else(|| format!("{}/metrics has no {RESIDENT}", target.endpoint(0)))
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::calls::{CallResult, CallSource};
    use crate::client::Failure;

    /// The verdict of 100 puts in one simulated second. The first put takes `first_ms`, and the others 1 ms.
    fn verdict(wanted: u32, first_ms: u64, first_error: Option<Failure>) -> (Vec<String>, bool) {
        let mut progress = Progress::silent();
        let mut puts = Puts::new("/p/", PERF_SIZES, 1, Pace::Total(100), &mut progress);
        let sent = Instant::now();
        let at = sent + Duration::from_millis(first_ms);
        let response = first_error.as_ref().map_or(Ok(&[][..]), Err);
        puts.done(CallResult { client: 0, sent, at, response }).unwrap();
        for _ in 1..100 {
            let at = sent + Duration::from_millis(1);
            puts.done(CallResult { client: 0, sent, at, response: Ok(&[]) }).unwrap();
        }
        let mut stats = puts.stats;
        stats.duration = Duration::from_secs(1);
        verdict_lines(&stats, wanted)
    }

    #[test]
    fn a_low_rate_a_stall_or_an_error_fails_the_check() {
        assert!(verdict(100, 1, None).1);
        let rejected = Failure::Status { code: 8, message: "busy".to_owned() };
        for ((lines, passed), expected) in [
            (verdict(150, 1, None), "FAIL: Throughput too low: 101 writes/s"),
            (verdict(100, 600, None), "Slowest request took too long: 0.60"),
            (verdict(100, 1, Some(rejected)), "FAIL: ERROR(ResourceExhausted: busy) -> 1"),
        ] {
            assert!(!passed && lines.iter().any(|line| line.starts_with(expected)), "{lines:?}");
            assert_eq!(lines.last().unwrap(), "FAIL");
        }
    }
}
