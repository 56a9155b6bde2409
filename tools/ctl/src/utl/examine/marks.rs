//! Examines the marks: empty files in the log directory that change how a member recovers at startup.

use std::path::Path;

use replication::{DIVERGED_MARKER, Marker};
use wal::Io as _;

use crate::utl::finding::{Finding, Severity, remedy};

/// Returns the marks in `dir` and adds a finding for each.
pub(super) fn examine(dir: &Path, findings: &mut Vec<Finding>) -> Vec<Marker> {
    // The log scan already reports a directory that cannot be listed.
    let mut names = wal::OsIo::new().list(dir).unwrap_or_default();
    names.sort();
    let marks: Vec<_> = names.iter().filter_map(|name| Marker::from_name(name)).collect();
    findings.extend(marks.iter().map(|mark| finding(dir, *mark)));
    if names.iter().any(|name| name == DIVERGED_MARKER) {
        let reason =
            "the member has another history than its cluster, and may have the only copy of some writes";
        findings.push(Finding::new(
            Severity::Rejection,
            &dir.join(DIVERGED_MARKER),
            reason,
            remedy::KEEP_AND_REPLACE,
        ));
    }
    marks
}

fn finding(dir: &Path, mark: Marker) -> Finding {
    let (severity, reason, remedy) = match mark {
        Marker::Installing(_) => (
            Severity::Note,
            "a peer's snapshot was being installed; the next start completes that or does without it",
            remedy::NOTHING,
        ),
        Marker::Recovering => (
            Severity::Note,
            "the member may lack entries that it has acknowledged, and does not vote until it has them",
            remedy::CATCH_UP,
        ),
        Marker::Wiped => {
            (Severity::Rejection, "the member has run before and has lost its data since", remedy::REPLACE)
        }
    };
    Finding::new(severity, &dir.join(mark.name()), reason, remedy)
}
