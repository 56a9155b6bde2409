//! `gravenctl check`: the scenarios of `etcdctl check`, with its thresholds and output, plus percentiles.
//!
//! The keys use a prefix that must be empty, and are deleted afterwards, also after Ctrl-C. As in etcd, each client has
//! its own connection and one put in flight. Keys and values have etcd's sizes.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::etcdserverpb::{
    CompactionRequest, CompactionResponse, DefragmentRequest, DefragmentResponse, DeleteRangeRequest,
    DeleteRangeResponse, PutRequest, RangeRequest, RangeResponse,
};
use prost::Message;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use rustls::ClientConfig;
use server_base::prefix::end_of;

use crate::calls::{CallResult, CallSource, Login, NextCall, call_once, drive};
use crate::client::{Client, Endpoint, Method, Target, call_unary, log_in};
use crate::error::{Error, Result};
use crate::load::check_store;
use crate::measure::{Latencies, PanicCleanup, Progress, Stop, Summary, note, print_line, units};
use crate::scrape::read_metrics;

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

// Checks that the prefix is empty before a check, and deletes its keys afterwards.

/// Fails if the prefix has a key, or if the cleanup would compact or defragment other keys.
fn check_empty(check: &Check<'_>) -> Result<(), CheckError> {
    let (target, config, prefix) = (&check.target, check.request, &check.request.prefix);
    if (config.auto_compact || config.auto_defrag) && !config.allow_other_keys {
        check_store(target, prefix)?;
    }
    let request = RangeRequest {
        key: prefix.as_bytes().to_vec().into(),
        range_end: end_of(prefix.as_bytes()).into(),
        limit: 1,
        ..RangeRequest::default()
    };
    let mut client = Client::connect(target, 1)?;
    let response: RangeResponse = call_unary(&mut client, 0, Method::Range, &request)
        .map_err(|failure| Error::Usage(format!("cannot read the prefix {prefix:?}: {failure}")))?;
    if response.kvs.is_empty() { Ok(()) } else { Err(CheckError::HasKeys) }
}

/// While the returned value is alive, a panic deletes the keys with this prefix.
fn clean_on_panic(target: &Target, prefix: &str) -> PanicCleanup {
    let (target, prefix) = (target.clone(), prefix.to_owned());
    // The process is about to abort, so a failure cannot be reported.
    PanicCleanup::new(move || drop(delete(&target, None, &prefix)))
}

fn delete(target: &Target, login: Option<&dyn Login>, prefix: &str) -> Result<DeleteRangeResponse> {
    let request = DeleteRangeRequest {
        key: prefix.as_bytes().to_vec().into(),
        range_end: end_of(prefix.as_bytes()).into(),
        ..DeleteRangeRequest::default()
    };
    slow_call(target, login, 0, Method::DeleteRange, &request, "delete the keys of this check")
}

/// Deletes the check's keys, then compacts and defragments if requested.
fn clean(check: &Check<'_>) -> Result<()> {
    let (target, config, login) = (&check.target, check.request, Some(check.login));
    let deleted = delete(target, login, &config.prefix)?;
    if config.auto_compact {
        let revision = deleted.header.map_or(0, |header| header.revision);
        print_line(format_args!("Compacting with revision {revision}"));
        let request = CompactionRequest { revision, physical: true };
        let _: CompactionResponse = slow_call(target, login, 0, Method::Compact, &request, "compact")?;
        print_line(format_args!("Compacted with revision {revision}"));
    }
    if config.auto_defrag {
        for connection in 0..target.endpoints.len() {
            let name = target.endpoint(connection).to_string();
            print_line(format_args!("Defragmenting {name:?}"));
            let request = DefragmentRequest {};
            let _: DefragmentResponse =
                slow_call(target, login, connection, Method::Defragment, &request, "defragment")?;
            print_line(format_args!("Defragmented {name:?}"));
        }
    }
    Ok(())
}

/// Makes one call with a long timeout. It also runs after Ctrl-C.
pub(crate) fn slow_call<A: Message + Default>(
    target: &Target,
    login: Option<&dyn Login>,
    endpoint: usize,
    method: Method,
    request: &impl Message,
    what: &str,
) -> Result<A> {
    let mut client = Client::connect(&target.only(endpoint), 1)?;
    let response = call_once(&mut client, &Stop::default(), login, method, request)?;
    response.map_err(|why| Error::Wrong(format!("cannot {what}: {why}")))
}

// The puts of both checks: random fixed-size keys under a prefix, with values of zeros.

/// When puts are sent, and when they stop.
enum Pace {
    /// One put per interval until the deadline.
    Every { interval: Duration, until: Instant },
    /// This many puts, each as soon as a client is idle.
    Total(u64),
}

struct Puts<'a> {
    request: PutRequest,
    prefix: &'a str,
    key: Vec<u8>,
    random: ChaCha8Rng,
    pace: Pace,
    /// Puts that are later than this are skipped.
    max_lag: Duration,
    begun: Instant,
    due: Instant,
    sent: u64,
    /// The due time of each client's current put.
    intended: Vec<Instant>,
    progress: &'a mut Progress,
    stats: PutStats,
}

#[derive(Default)]
struct PutStats {
    /// Measured from when a put was sent. etcd's check uses this latency.
    latencies: Latencies,
    /// Measured from when a put was due. A user would see this latency.
    intended: Latencies,
    /// Puts that were due but never sent, because the queue (one slot per client) was full.
    skipped: u64,
    errors: BTreeMap<String, u64>,
    /// From the first put to the last response.
    duration: Duration,
    /// The failure with which a connection was first lost.
    lost: Option<String>,
}

impl<'a> Puts<'a> {
    /// `key_bytes` excludes the prefix.
    fn new(
        prefix: &'a str,
        (key_bytes, value_bytes): (usize, usize),
        clients: usize,
        pace: Pace,
        progress: &'a mut Progress,
    ) -> Puts<'a> {
        let now = Instant::now();
        let max_lag = match &pace {
            // etcd's request queue has one slot per client.
            Pace::Every { interval, .. } => *interval * u32::try_from(clients).unwrap_or(u32::MAX),
            Pace::Total(_) => Duration::MAX,
        };
        // The keys must differ from those of an earlier, interrupted check.
        let seed = std::time::SystemTime::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_nanos() as u64);
        Puts {
            request: PutRequest { value: vec![0; value_bytes].into(), ..PutRequest::default() },
            prefix,
            key: vec![0; key_bytes],
            random: ChaCha8Rng::seed_from_u64(seed),
            pace,
            max_lag,
            begun: now,
            due: now,
            sent: 0,
            intended: vec![now; clients],
            progress,
            stats: PutStats::default(),
        }
    }

    fn write(&mut self, message: &mut Vec<u8>) {
        // Encoded like Go's `binary.PutVarint`: at most ten bytes, and the rest stay zero.
        let mut number = self.random.random::<u64>();
        for byte in self.key.iter_mut().take(10) {
            *byte = number as u8 & 0x7f | if number >= 0x80 { 0x80 } else { 0 };
            number >>= 7;
        }
        self.request.key = [self.prefix.as_bytes(), &self.key].concat().into();
        self.request.encode(message).expect("writing to a Vec cannot fail");
        self.sent += 1;
    }
}

impl CallSource for Puts<'_> {
    fn next(&mut self, client: usize, now: Instant, message: &mut Vec<u8>) -> Result<NextCall> {
        if self.stats.lost.is_some() {
            return Ok(NextCall::End);
        }
        let share = match self.pace {
            Pace::Every { until, .. } if now >= until => return Ok(NextCall::End),
            Pace::Total(total) if self.sent >= total => return Ok(NextCall::End),
            Pace::Every { until, .. } => {
                (now - self.begun).as_secs_f64() / (until - self.begun).as_secs_f64()
            }
            Pace::Total(total) => self.sent as f64 / total as f64,
        };
        let latencies = &self.stats.latencies;
        self.progress.update_text(share, || {
            let p99 = units::micros(latencies.micros(0.99));
            format!("{} puts, p99 {p99}", units::number(latencies.count() as f64))
        });
        self.intended[client] = now;
        if let Pace::Every { interval, .. } = self.pace {
            if self.due > now {
                return Ok(NextCall::At(self.due));
            }
            let late = now - self.due;
            if late > self.max_lag {
                // Skip whole intervals, so that the due times stay on their grid.
                let skipped = ((late - self.max_lag).as_nanos()).div_ceil(interval.as_nanos().max(1));
                let skipped = u32::try_from(skipped).unwrap_or(u32::MAX);
                self.stats.skipped += u64::from(skipped);
                self.due += interval * skipped;
            }
            self.intended[client] = self.due;
            self.due += interval;
        }
        self.write(message);
        Ok(NextCall::Call(Method::Put))
    }

    fn done(&mut self, done: CallResult<'_>) -> Result<()> {
        let stats = &mut self.stats;
        stats.duration = done.at - self.begun;
        match done.response {
            Ok(_) => {
                stats.latencies.record(done.at - done.sent);
                stats.intended.record(done.at.saturating_duration_since(self.intended[done.client]));
            }
            Err(failure) => {
                if failure.is_lost() {
                    stats.lost.get_or_insert(failure.to_string());
                }
                *stats.errors.entry(failure.to_string()).or_default() += 1;
            }
        }
        Ok(())
    }
}

impl PutStats {
    /// An error if the server was lost.
    fn lost(&self) -> Option<Error> {
        let (why, count) = (self.lost.as_ref()?, units::number(self.latencies.count() as f64));
        Some(Error::ServerLost(format!(
            "the server was lost after {count} puts: {why}; the results are partial"
        )))
    }

    /// The throughput from the first put to the last response.
    fn per_second(&self) -> f64 {
        self.latencies.count() as f64 / self.duration.as_secs_f64().max(1e-9)
    }

    /// The standard deviation of the latencies, in seconds.
    fn deviation(&self) -> f64 {
        self.latencies.histogram().stdev() / 1e9
    }

    /// A line with the percentiles, which etcd's output lacks.
    fn percentiles(&self) -> String {
        let text = |summary: Summary| {
            let named = [
                ("p50", summary.p50_us),
                ("p90", summary.p90_us),
                ("p99", summary.p99_us),
                ("p99.9", summary.p999_us),
                ("longest", summary.max_us),
            ];
            named.map(|(name, us)| format!("{name} {}", units::micros(us))).join(", ")
        };
        let mut message = format!(
            "{} puts: {}; from when they were due: {}",
            units::number(self.latencies.count() as f64),
            text(self.latencies.summary()),
            text(self.intended.summary())
        );
        if self.skipped > 0 {
            let skipped = units::number(self.skipped as f64);
            message.push_str(&format!(
                "; another {skipped} puts were skipped because all clients were busy and the queue was full"
            ));
        }
        message
    }

    /// etcd's error lines. Empty if there were no errors.
    fn error_lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        if !self.errors.is_empty() {
            lines.push("FAIL: too many errors".to_owned());
            lines.extend(self.errors.iter().map(|(what, count)| format!("FAIL: ERROR({what}) -> {count}")));
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;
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

    #[test]
    fn keys_are_random_and_of_one_length() {
        let mut progress = Progress::silent();
        let mut puts = Puts::new("/p/", (256, 10), 2, Pace::Total(3), &mut progress);
        let mut keys = Vec::new();
        loop {
            let mut message = Vec::new();
            match puts.next(0, Instant::now(), &mut message).unwrap() {
                NextCall::Call(Method::Put) => keys.push(PutRequest::decode(&message[..]).unwrap().key),
                NextCall::End => break,
                _ => panic!("a closed loop never waits"),
            }
        }
        keys.sort();
        keys.dedup();
        assert_eq!(keys.len(), 3);
        assert!(keys.iter().all(|key| key.starts_with(b"/p/") && key.len() == 3 + 256));
    }

    #[test]
    fn keeps_the_rate_and_limits_the_lag() {
        let mut progress = Progress::silent();
        let interval = Duration::from_millis(10);
        let pace = Pace::Every { interval, until: Instant::now() + Duration::from_secs(100) };
        let mut puts = Puts::new("/p/", (256, 10), 3, pace, &mut progress);
        let begun = puts.begun;
        let mut count = |at: u64| {
            let mut calls = 0;
            while let NextCall::Call(_) =
                puts.next(0, begun + Duration::from_millis(at), &mut Vec::new()).unwrap()
            {
                calls += 1;
            }
            calls
        };
        assert_eq!([count(0), count(9), count(10), count(25)], [1, 0, 1, 1]);
        // After a one-second stall, the three queued puts and the current one are sent.
        assert_eq!(count(1030), 4);
        assert_eq!(count(1040), 1);
        // The puts due from 30 to 990 ms were skipped. Those from 1000 to 1030 ms were sent.
        assert_eq!(puts.stats.skipped, 97);
        let message = PutStats { skipped: 97, ..PutStats::default() }.percentiles();
        assert!(message.contains("another 97 puts were skipped"), "{message}");
        assert!(!PutStats::default().percentiles().contains("skipped"));
    }

    #[test]
    fn computes_the_standard_deviation() {
        let mut stats = PutStats::default();
        (1..=3).for_each(|seconds| stats.latencies.record(Duration::from_secs(seconds)));
        assert!((stats.deviation() - (2.0f64 / 3.0).sqrt()).abs() < 1e-3);
    }
}
