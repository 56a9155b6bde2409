//! Limits as a table or as JSON, for `limit` and `top`. All text in a row is escaped.
//!
//! Amounts are parsed here too, so that flags and rows use the same units.

use std::collections::HashMap;

use base::text::{byte_size, count, quote};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;
use server_base::admin_api::gravenpb::limit_bound::Measure;
use server_base::admin_api::gravenpb::{LimitExpiry, LimitStatus};

use crate::cli::{Exit, align, printable};

/// One bound of a limit.
#[derive(Serialize)]
pub(crate) struct Row {
    id: String,
    target: String,
    scope: String,
    name: String,
    name_base64: String,
    #[serde(skip)]
    kind: Measure,
    measure: &'static str,
    max: u64,
    used: u64,
    /// The child that `used` is about.
    child: String,
    rejected: u64,
    /// Seconds since 1970. Like the next two, it is null for a permanent bound.
    expires_at: Option<u64>,
    remaining_seconds: Option<u64>,
    /// The bound that holds after the expiry, if there is one.
    permanent_max: Option<u64>,
}

impl Row {
    /// Higher for a bound that has rejected requests, and then for one that is nearly used up.
    pub(crate) fn rank(&self) -> f64 {
        f64::from(self.rejected > 0) + (self.used as f64 / self.max.max(1) as f64).min(1.0)
    }

    fn expiry(&self) -> String {
        let Some(seconds) = self.remaining_seconds else { return "never".to_owned() };
        let then = self.permanent_max.map(|max| format!(", then {}", show_amount(self.kind, max)));
        format!(
            "in {}{}",
            features::diagnosis::duration(seconds.saturating_mul(1_000_000)),
            then.unwrap_or_default()
        )
    }
}

pub(crate) fn rows(limits: &[LimitStatus], expiries: &[LimitExpiry]) -> Vec<Row> {
    let expiries: HashMap<_, _> = expiries
        .iter()
        .map(|expiry| ((&expiry.id, expiry.bound.unwrap_or_default().measure), expiry))
        .collect();
    let mut rows = Vec::new();
    for limit in limits {
        let target = limit.target.clone().unwrap_or_default();
        for usage in &limit.usage {
            let bound = usage.bound.unwrap_or_default();
            let expiry = expiries.get(&(&limit.id, bound.measure));
            rows.push(Row {
                id: printable(&limit.id),
                target: printable(&limit.description),
                scope: target.scope().as_str_name().to_lowercase(),
                name: printable(&target.name),
                name_base64: STANDARD.encode(&target.name),
                kind: bound.measure(),
                measure: amount_flag(bound.measure()),
                max: bound.max,
                used: usage.used,
                child: printable(&usage.child),
                rejected: usage.rejected,
                expires_at: expiry.map(|expiry| expiry.expires_at),
                remaining_seconds: expiry.map(|expiry| expiry.remaining_seconds),
                permanent_max: expiry.and_then(|expiry| expiry.permanent).map(|bound| bound.max),
            });
        }
    }
    rows
}

pub(crate) fn table(rows: &[Row]) -> Vec<String> {
    let cells = |row: &Row| {
        let child = if row.child.is_empty() { String::new() } else { format!(", most by {}", row.child) };
        let [max, used] = [row.max, row.used].map(|amount| show_amount(row.kind, amount));
        vec![
            max,
            used,
            count(row.rejected),
            row.measure.to_owned(),
            row.id.clone(),
            row.expiry(),
            format!("{}{child}", row.target),
        ]
    };
    align(
        &["LIMIT", "USED", "REJECTED", "MEASURE", "ID", "EXPIRES", "TARGET"],
        3,
        rows.iter().map(cells).collect(),
    )
}

pub(super) fn amount_flag(measure: Measure) -> &'static str {
    match measure {
        Measure::Writes => "writes",
        Measure::WriteBytes => "write-bytes",
        Measure::ReadBytes => "read-bytes",
        Measure::Bytes => "bytes",
        Measure::Keys => "keys",
    }
}

fn is_count(measure: Measure) -> bool {
    matches!(measure, Measure::Writes | Measure::Keys)
}

fn time_unit(measure: Measure) -> &'static str {
    if matches!(measure, Measure::Bytes | Measure::Keys) { "" } else { "/s" }
}

pub(super) fn show_amount(measure: Measure, amount: u64) -> String {
    (if is_count(measure) { count(amount) } else { byte_size(amount) }) + time_unit(measure)
}

pub(super) fn parse_amount(measure: Measure, text: &str) -> Result<u64, Exit> {
    let number = text.strip_suffix(time_unit(measure)).unwrap_or(text);
    let (amount, expected) = match is_count(measure) {
        true => (number.parse().ok(), "a whole number"),
        false => (parse_bytes(number), "a size such as 4096, 500kB or 1.5GiB"),
    };
    amount.ok_or_else(|| {
        Exit::bad_args(format!(
            "--{} must be {expected}, not {}",
            amount_flag(measure),
            quote(text.as_bytes())
        ))
    })
}

/// The `B` is optional, as in Kubernetes' quantities.
fn parse_bytes(text: &str) -> Option<u64> {
    let unit = text.trim_start_matches(|letter: char| letter.is_ascii_digit() || letter == '.');
    let number: f64 = text.strip_suffix(unit)?.parse().ok()?;
    let factor: u64 = match unit.strip_suffix('B').unwrap_or(unit).trim_start() {
        "" if number.fract() == 0.0 => 1,
        "k" | "K" => 1000,
        "M" => 1_000_000,
        "G" => 1_000_000_000,
        "T" => 1_000_000_000_000,
        "Ki" => 1 << 10,
        "Mi" => 1 << 20,
        "Gi" => 1 << 30,
        "Ti" => 1 << 40,
        _ => return None,
    };
    // The cast saturates, and the member rejects what is too large.
    let bytes = (number * factor as f64).round() as u64;
    (bytes > 0 || number == 0.0).then_some(bytes)
}
