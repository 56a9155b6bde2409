//! `check perf`: checks that the cluster sustains a put rate without high latency.

use std::time::{Duration, Instant, SystemTime};

use super::CheckConfig;
use super::clean::{check_empty, clean, clean_on_panic};
use super::document::{Document, PERF, Settings};
use super::puts::{Pace, PutStats, Puts};
use crate::calls::drive;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::measure::{Progress, Stop, note, print_line, value_name};

/// The key size without the prefix, and the value size.
const SIZES: (usize, usize) = (256, 1024);
/// The throughput must exceed this fraction of the requested rate.
const MIN_RATE_RATIO: f64 = 0.9;
/// In seconds.
pub(super) const MAX_LATENCY: f64 = 0.5;
/// In seconds.
const MAX_DEVIATION: f64 = 0.1;

/// Runs the check. Returns the results and the outcome. Fails if the check stopped before it had results.
pub(crate) fn check(config: &CheckConfig<'_>, time: Duration, stop: &Stop) -> Result<(Document, Result<()>)> {
    let (per_second, clients) = config.size.perf();
    let (target, prefix) = (&config.target, config.prefix);
    check_empty(config)?;
    let _cleanup = clean_on_panic(target, prefix);
    note(format_args!(
        "{per_second} puts/s from {clients} clients for {} s under the prefix {prefix:?}; the keys are deleted \
         afterwards",
        time.as_secs()
    ));
    let mut client = Client::connect(target, clients)?;
    let mut progress = Progress::new(1);
    progress.stage("check perf");
    let started = SystemTime::now();
    let interval = Duration::from_secs(1) / per_second;
    let pace = Pace::Every { interval, until: Instant::now() + time };
    let mut puts = Puts::new(prefix, SIZES, clients, pace, &mut progress);
    let driven = drive(&mut client, clients, stop, config.login, &mut puts);
    let stats = puts.stats();
    drop((client, progress));
    let cleaned = clean(config);
    note(stats.percentiles());
    driven?;
    let (lines, passed) = verdict_lines(&stats, per_second, time);
    lines.iter().for_each(print_line);
    let settings = Settings {
        load: value_name(config.size),
        clients,
        per_second: Some(per_second),
        seconds: Some(time.as_secs_f64()),
        keys: None,
        prefix: prefix.to_owned(),
        key_bytes: SIZES.0,
        value_bytes: SIZES.1,
    };
    let results = stats.results(None);
    let document = Document::new(PERF, started, config.server.clone(), settings, results, (lines, passed));
    let ending = match stats.lost() {
        Some(why) => Err(Error::ServerLost(why)),
        None => cleaned.and(if passed { Ok(()) } else { Err(Error::CheckFailed) }),
    };
    Ok((document, ending))
}

/// The output lines in etcd's exact wording, and whether the check passed.
fn verdict_lines(stats: &PutStats, wanted: u32, planned: Duration) -> (Vec<String>, bool) {
    let mut lines = stats.error_lines();
    let mut ok = lines.is_empty();
    // If the server was lost, the rest of the planned duration counts too.
    let duration = if stats.lost().is_some() { stats.duration.max(planned) } else { stats.duration };
    let per_second = stats.latencies.count() as f64 / duration.as_secs_f64().max(1e-9);
    let shown = per_second as u64 + 1;
    if per_second / f64::from(wanted) <= MIN_RATE_RATIO {
        lines.push(format!("FAIL: Throughput too low: {shown} writes/s"));
        ok = false;
    } else {
        lines.push(format!("PASS: Throughput is {shown} writes/s"));
    }
    let longest = stats.latencies.max().as_secs_f64();
    if longest > MAX_LATENCY {
        lines.push(format!("Slowest request took too long: {longest:.6}s"));
        ok = false;
    } else {
        lines.push(format!("PASS: Slowest request took {longest:.6}s"));
    }
    let deviation = stats.deviation();
    if deviation > MAX_DEVIATION {
        lines.push(format!("Stddev too high: {deviation:.6}s"));
        ok = false;
    } else {
        lines.push(format!("PASS: Stddev is {deviation:.6}s"));
    }
    lines.push(if ok { "PASS" } else { "FAIL" }.to_owned());
    (lines, ok)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::calls::{CallResult, CallSource};
    use crate::client::Failure;

    /// The verdict of 100 puts in one simulated second. The first put takes `first_ms`, and the others 1 ms.
    fn verdict(wanted: u32, first_ms: u64, first_error: Option<Failure>) -> (Vec<String>, bool) {
        let mut progress = Progress::silent();
        let mut puts = Puts::new("/p/", SIZES, 1, Pace::Total(100), &mut progress);
        let sent = Instant::now();
        let at = sent + Duration::from_millis(first_ms);
        let response = first_error.as_ref().map_or(Ok(&[][..]), Err);
        puts.done(CallResult { client: 0, sent, at, response }).unwrap();
        for _ in 1..100 {
            let at = sent + Duration::from_millis(1);
            puts.done(CallResult { client: 0, sent, at, response: Ok(&[]) }).unwrap();
        }
        let mut stats = puts.stats();
        stats.duration = Duration::from_secs(1);
        verdict_lines(&stats, wanted, stats.duration)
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
