//! The rows of a comparison of drives, and which of their figures may be ranked.

use bench::measure::Tone;
use bench::measure::units::{bytes, micros, percent, rounded};
use bench::ssd::report::{Ceiling, DeviceLoad, Limit, Load, MIN_RELIABLE_SECONDS, Report, Row as Measured};

use super::{Drive, difference, fixed_callers};
use crate::compare::ranking::{Better, Row, Value};

/// A rate comes from a few seconds, so it is uncertain by this share.
const RATE_ERROR: f64 = 0.05;

/// A drive's result for the load and the size of `kind`.
pub(super) fn result<'a>(report: &'a Report, kind: &Measured) -> Option<&'a Measured> {
    report.best_rows().find(|row| (row.load, row.value_bytes) == (kind.load, kind.value_bytes))
}

/// One result for each size that any drive has measured with this load, from the smallest.
pub(super) fn kinds(drives: &[Drive], load: Load) -> Vec<&Measured> {
    let all = drives.iter().flat_map(|drive| drive.report.best_rows());
    let mut kinds = Vec::from_iter(all.filter(|row| row.load == load));
    kinds.sort_by_key(|row| row.value_bytes);
    kinds.dedup_by_key(|row| row.value_bytes);
    kinds
}

pub(super) fn is_of_machine(limit: Limit) -> bool {
    matches!(limit, Limit::Cpu | Limit::Cgroup)
}

pub(super) fn commits(drives: &[Drive]) -> Vec<Row> {
    of_store(drives, &[Load::Commit])
}

pub(super) fn reads(drives: &[Drive]) -> Vec<Row> {
    of_store(drives, &[Load::Read, Load::ReadBesideWrites])
}

fn of_store(drives: &[Drive], loads: &[Load]) -> Vec<Row> {
    let mut rows = Vec::new();
    for kind in loads.iter().flat_map(|load| kinds(drives, *load)) {
        let detail = |name: &str, text: fn(&Measured) -> Option<String>| {
            row(drives, format!("- {name}"), |report| {
                let unknown = || Value::Text("unknown".to_owned(), Tone::Faint);
                Some(text(result(report, kind)?).map_or_else(unknown, Value::plain))
            })
        };
        rows.extend([
            rate(drives, kind),
            detail("share of the ceiling", |row| {
                Some(percent((row.share_of_ceiling? * 100.0).round() / 100.0))
            }),
            detail("limit", |row| Some(row.limit.name().to_owned())),
            // Each drive has its own number of callers, so the latencies are not ranked.
            detail("p99 of a call", |row| {
                (row.latency.count() > 0).then(|| micros(row.latency.micros(0.99)))
            }),
        ]);
    }
    rows
}

pub(super) fn rate(drives: &[Drive], kind: &Measured) -> Row {
    let rates = row(drives, kind.name(), |report| {
        let result = result(report, kind)?;
        let is_write = kind.load == Load::Commit;
        let text = if is_write {
            bytes(result.bytes_per_second as u64) + "/s"
        } else {
            rounded(result.operations_per_second) + " keys/s"
        };
        let may_be_cached =
            if is_write { may_lead_by_its_cache(drives, report) } else { report.may_read_a_cache };
        Some(Value::Figure(text, range(result.bytes_per_second, result.seconds, result.limit, may_be_cached)))
    });
    rates.ranked_if(difference(drives, fixed_callers).is_none())
}

pub(super) fn ceilings(drives: &[Drive]) -> Vec<Row> {
    let key =
        |ceiling: &Ceiling| (ceiling.load == DeviceLoad::RandomRead, ceiling.block_bytes, ceiling.depth);
    let mut kinds = Vec::from_iter(drives.iter().flat_map(|drive| &drive.report.ceilings));
    kinds.sort_by_key(|ceiling| key(ceiling));
    kinds.dedup_by_key(|ceiling| key(ceiling));
    let of_kind = |kind: &Ceiling| {
        row(drives, format!("device: {}, depth {}", kind.name(), kind.depth), |report| {
            let ceiling = report.ceilings.iter().find(|ceiling| key(ceiling) == key(kind))?;
            let text = if kind.block_bytes <= bench::measure::BLOCK as u64 {
                rounded(ceiling.operations_per_second) + " IOPS"
            } else {
                bytes(ceiling.bytes_per_second as u64) + "/s"
            };
            let may_be_cached = match kind.load {
                DeviceLoad::DurableWrite => may_lead_by_its_cache(drives, report),
                DeviceLoad::RandomRead => report.may_read_a_cache,
            };
            let Ceiling { bytes_per_second, seconds, limit, .. } = *ceiling;
            Some(Value::Figure(text, range(bytes_per_second, seconds, limit, may_be_cached)))
        })
    };
    kinds.into_iter().map(of_kind).collect()
}

/// Whether this run may have stayed in its drive's cache, while another has left it.
fn may_lead_by_its_cache(drives: &[Drive], report: &Report) -> bool {
    report.too_short_for_cache && drives.iter().any(|other| !other.report.too_short_for_cache)
}

/// The true rate of a very short measurement is unknown.
fn range(rate: f64, seconds: f64, limit: Limit, may_be_cached: bool) -> [f64; 2] {
    let is_short = seconds < MIN_RELIABLE_SECONDS;
    let low = if is_short || may_be_cached { 0.0 } else { rate / (1.0 + RATE_ERROR) };
    let high = if is_short || is_of_machine(limit) { f64::INFINITY } else { rate * (1.0 + RATE_ERROR) };
    [low, high]
}

fn row(drives: &[Drive], name: String, value: impl Fn(&Report) -> Option<Value>) -> Row {
    let values = drives.iter().map(|drive| match value(&drive.report) {
        Some(Value::Figure(text, _)) if drive.unreliability().is_some() => Value::plain(text),
        value => value.unwrap_or(Value::None),
    });
    Row { name, values: values.collect(), better: Some(Better::Higher) }
}
