//! `check datascale`: measures the server's memory use for a number of keys.

use std::io::ErrorKind;
use std::time::SystemTime;

use super::CheckConfig;
use super::clean::{check_empty, clean, clean_on_panic};
use super::document::{DATASCALE, Document, Settings};
use super::puts::{Pace, Puts};
use crate::calls::drive;
use crate::client::{Client, Target};
use crate::error::{Error, Result};
use crate::measure::{Progress, Stop, note, print_line, value_name};
use crate::scrape::read_metrics;

/// The key size without the prefix, and the value size.
const SIZES: (usize, usize) = (512, 512);
/// Excludes the prefix, as etcd's output does.
const PAIR_BYTES: usize = SIZES.0 + SIZES.1;
const RESIDENT: &str = "process_resident_memory_bytes";

/// Runs the check with `keys` keys, by default those of the cluster size. Returns the results and the outcome. Fails if
/// the check stopped before it had results.
pub(crate) fn check(
    config: &CheckConfig<'_>,
    keys: Option<u64>,
    stop: &Stop,
) -> Result<(Document, Result<()>)> {
    let (usual, clients) = config.size.datascale();
    let keys = keys.unwrap_or(usual);
    let (target, prefix) = (&config.target, config.prefix);
    check_empty(config)?;
    let _cleanup = clean_on_panic(target, prefix);
    let before = memory(target, "before")?;
    print_line(format_args!(
        "Start data scale check for work load [{keys} key-value pairs, {PAIR_BYTES} bytes per key-value, {clients} \
         concurrent clients]."
    ));
    let started = SystemTime::now();
    let mut client = Client::connect(target, clients)?;
    let mut progress = Progress::new(1);
    progress.stage("check datascale");
    let mut puts = Puts::new(prefix, SIZES, clients, Pace::Total(keys), &mut progress);
    let driven = drive(&mut client, clients, stop, config.login, &mut puts);
    let stats = puts.stats();
    drop((client, progress));
    let after = memory(target, "after");
    let cleaned = clean(config);
    if driven.is_err() || stats.lost().is_some() {
        note(stats.percentiles());
    }
    driven?;
    if let Some(why) = stats.lost() {
        return Err(Error::ServerLost(why));
    }
    cleaned?;
    let after = after?;
    note(format_args!("{}/s; {}", crate::measure::units::rounded(stats.per_second()), stats.percentiles()));
    let mut lines = stats.error_lines();
    let passed = lines.is_empty();
    if passed {
        let megabytes = (after - before) / f64::from(1 << 20);
        lines.push(format!("PASS: Approximate system memory used : {megabytes:.2} MB."));
    }
    lines.iter().for_each(print_line);
    let settings = Settings {
        load: value_name(config.size),
        clients,
        per_second: None,
        seconds: None,
        keys: Some(keys),
        prefix: prefix.to_owned(),
        key_bytes: SIZES.0,
        value_bytes: SIZES.1,
    };
    let results = stats.results(Some(after - before));
    let document =
        Document::new(DATASCALE, started, config.server.clone(), settings, results, (lines, passed));
    Ok((document, if passed { Ok(()) } else { Err(Error::CheckFailed) }))
}

fn memory(target: &Target, when: &str) -> Result<f64> {
    resident_bytes(target).map_err(|why| {
        print_line(format_args!(
            "FAIL: Could not read process_resident_memory_bytes {when} the put operations."
        ));
        note(why);
        Error::CheckFailed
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
