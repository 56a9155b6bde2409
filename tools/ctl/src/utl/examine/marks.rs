//! The empty files beside the log's segments, which change what a start makes of log and database.

use std::path::Path;

use replication::Mark;
use wal::Io as _;

use crate::utl::finding::{Finding, Severity, remedy};

/// The marks in a log's directory, each with a finding.
pub(super) fn examine(dir: &Path, findings: &mut Vec<Finding>) -> Vec<Mark> {
    // The walk over the log reports a directory that can't be listed.
    let mut names = wal::OsIo::new().list(dir).unwrap_or_default();
    names.sort();
    let marks: Vec<_> = names.iter().filter_map(|name| Mark::of(name)).collect();
    findings.extend(marks.iter().map(|mark| finding(dir, *mark)));
    marks
}

fn finding(dir: &Path, mark: Mark) -> Finding {
    let (severity, reason, remedy) = match mark {
        Mark::Installing(_) => (
            Severity::Note,
            "a peer's snapshot was being installed; the next start completes that or does without it",
            remedy::NOTHING,
        ),
        Mark::Recovering => (
            Severity::Note,
            "the member may lack entries that it has acknowledged, and does not vote until it has them",
            remedy::CATCH_UP,
        ),
        Mark::Wiped => {
            (Severity::Refusal, "the member has run before and has lost its data since", remedy::REPLACE)
        }
    };
    Finding::new(severity, &dir.join(mark.name()), reason, remedy)
}
