//! The top of the page: what the store gets, the ceiling, the share and the limit.

use super::charts::write_ceiling;
use super::{UNKNOWN, byte_rate, share_text, warnings};
use crate::measure::report::{Fact, Verdict};
use crate::measure::units::{bytes, rounded};
use crate::measure::{Tone, printable};
use crate::ssd::report::{Ending, Load, Report, Row};

pub(super) fn banner(report: &Report) -> Verdict {
    let commits = fastest(report, Load::Commit, |row| row.bytes_per_second);
    let headline = match commits {
        _ if report.ending == Ending::Failed => "The run failed".to_owned(),
        Some(row) => commits_text(row),
        None => "No rate of commits was measured".to_owned(),
    };
    let mut reasons = warnings(report);
    let tone = if report.ending == Ending::Failed || report.loses_writes {
        Tone::Bad
    } else if reasons.is_empty() {
        Tone::Plain
    } else {
        Tone::Warn
    };
    // A device that has returned wrong data has no result to lead with.
    if report.ending == Ending::Failed {
        return Verdict { tone, headline, reasons, figures: Vec::new() };
    }
    let evidence = commits.map(|row| printable(&row.reason)).filter(|reason| !reason.is_empty());
    let reads = fastest(report, Load::Read, |row| row.operations_per_second).map(reads_text);
    reasons.splice(..0, evidence.into_iter().chain(reads));
    Verdict { tone, headline, reasons, figures: commits.map_or_else(Vec::new, |row| figures(report, row)) }
}

fn fastest(report: &Report, load: Load, rate: fn(&Row) -> f64) -> Option<&Row> {
    report.best_rows().filter(|row| row.load == load).max_by(|one, other| rate(one).total_cmp(&rate(other)))
}

fn figures(report: &Report, commits: &Row) -> Vec<Fact> {
    let rate = |rate: Option<f64>| rate.map_or_else(|| UNKNOWN.to_owned(), byte_rate);
    vec![
        Fact::new("the device writes", rate(commits.device.map(|traffic| traffic.written_bytes_per_second))),
        Fact::new("its ceiling", rate(write_ceiling(report))),
        Fact::new("share of the nearest ceiling", share_text(commits)),
        Fact::new("the limit", commits.limit.name()),
    ]
}

fn commits_text(row: &Row) -> String {
    let subject = match row.stores {
        0 | 1 => "The store commits".to_owned(),
        stores => format!("{stores} stores commit"),
    };
    format!("{subject} {} with values of {}", byte_rate(row.bytes_per_second), bytes(row.value_bytes))
}

fn reads_text(row: &Row) -> String {
    format!(
        "The store reads {} uncached values of {} a second. Share of the ceiling: {}. Limit: {}.",
        rounded(row.operations_per_second),
        bytes(row.value_bytes),
        share_text(row),
        row.limit.name()
    )
}
