//! The amounts of a limit, as flags and as text.

use base::text::{byte_size, quote};
use server_base::admin_api::gravenpb::limit_bound::Measure;

use crate::cli::Exit;
use crate::cli::table::count;

pub(super) fn flag(measure: Measure) -> &'static str {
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

pub(super) fn show(measure: Measure, amount: u64) -> String {
    (if is_count(measure) { count(amount) } else { byte_size(amount) }) + time_unit(measure)
}

pub(super) fn parse(measure: Measure, text: &str) -> Result<u64, Exit> {
    let number = text.strip_suffix(time_unit(measure)).unwrap_or(text);
    let (amount, expected) = match is_count(measure) {
        true => (number.parse().ok(), "a whole number"),
        false => (parse_bytes(number), "a size such as 4096, 500kB or 1.5GiB"),
    };
    amount.ok_or_else(|| {
        Exit::bad_args(format!("--{} must be {expected}, not {}", flag(measure), quote(text.as_bytes())))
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
