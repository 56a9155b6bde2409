//! The words of findings and tables: names, durations, reasons and remedies.

mod overload;
mod rejections;
mod replicas;

use base::text;
use server_base::admin_api::gravenpb::MemberReport;

pub use overload::Overload;
pub(super) use rejections::{OWN_METHODS, remedy, remedy_for_rejection};
pub(super) use replicas::may_be_replica;
pub use replicas::{age_of_data, lag_text, replica_facts};

/// A member's name, or its id if it has none.
pub fn display_name(member: &MemberReport) -> String {
    if member.name.is_empty() { format!("{:x}", member.id) } else { member.name.clone() }
}

/// Adds the first capital and the final period.
pub(crate) fn sentence(text: &str) -> String {
    let mut letters = text.chars();
    format!("{}{}.", letters.next().unwrap_or_default().to_uppercase(), letters.as_str())
}

/// A duration in one unit, with about two digits.
pub fn duration(micros: u64) -> String {
    const SECOND: u64 = 1_000_000;
    const MINUTE: u64 = 60 * SECOND;
    const HOUR: u64 = 60 * MINUTE;
    let units = [
        (48 * HOUR, 24 * HOUR, "days"),
        (2 * HOUR, HOUR, "h"),
        (2 * MINUTE, MINUTE, "min"),
        (SECOND, SECOND, "s"),
    ];
    let (_, unit, name) = units.into_iter().find(|(from, ..)| micros >= *from).unwrap_or((0, 1000, "ms"));
    let value = micros as f64 / unit as f64;
    let decimals = if value < 1.0 { 2 } else { usize::from(value < 10.0 && unit <= SECOND) };
    format!("{value:.decimals$} {name}")
}

pub(crate) fn millis(millis: u64) -> String {
    duration(millis.saturating_mul(1000))
}

/// A figure of the record, whose unit is "bytes", "us" or none.
pub(crate) fn amount(value: f64, unit: &str) -> String {
    match unit {
        "bytes" => text::byte_size(value as u64),
        "us" => duration(value as u64),
        _ if value < 10.0 && value.fract() > 0.0 => format!("{value:.1}"),
        _ => text::count(value.round() as u64),
    }
}

/// In UTC, as in the log.
pub(crate) fn time_of_day(time_ms: i64) -> String {
    let second = (time_ms / 1000).rem_euclid(24 * 3600);
    format!("{:02}:{:02}:{:02}", second / 3600, second / 60 % 60, second % 60)
}

pub(crate) fn moment(time_ms: i64, now_ms: i64) -> String {
    format!("{} UTC ({} ago)", time_of_day(time_ms), millis(now_ms.abs_diff(time_ms).max(1000)))
}

pub(crate) fn names(members: &[&MemberReport]) -> String {
    members.iter().map(|member| display_name(member)).collect::<Vec<_>>().join(", ")
}

/// The name is empty if the caller may not see it.
pub(crate) fn client(name: &str) -> String {
    if name.is_empty() { "a client".to_owned() } else { format!("the client {name}") }
}

/// The prefix is empty if the caller may not see it. Backticks are escaped, because they mark commands.
pub(crate) fn under(prefix: &[u8]) -> String {
    let quoted = text::quote(prefix).replace('`', "\\x60");
    if prefix.is_empty() { String::new() } else { format!(" under {quoted}") }
}

/// Whether `code` is one of the words of `codes`.
pub(crate) fn is_among(code: &str, codes: &str) -> bool {
    codes.split_whitespace().any(|one| one == code)
}
