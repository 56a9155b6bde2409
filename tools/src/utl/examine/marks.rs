//! Examines the marks: empty files in the log directory that change how a member recovers at startup.

use std::path::Path;

use replication::MarkerFile;
use wal::Io as _;

use crate::utl::finding::{Finding, Severity, remedy};

/// Returns the marks in `dir` and adds a finding for each.
pub(super) fn examine(dir: &Path, findings: &mut Vec<Finding>) -> Vec<MarkerFile> {
    // The log scan already reports a directory that cannot be listed.
    let mut names = wal::OsIo::new().list(dir).unwrap_or_default();
    names.sort();
    let mut marks: Vec<_> = names.iter().filter_map(|name| MarkerFile::from_name(name)).collect();
    marks.sort_by_key(|mark| *mark == MarkerFile::Diverged);
    findings.extend(marks.iter().filter_map(|mark| finding(dir, *mark)));
    marks
}

fn finding(dir: &Path, mark: MarkerFile) -> Option<Finding> {
    let (severity, reason, remedy) = match mark {
        MarkerFile::Installing(_) => (
            Severity::Note,
            "a peer's snapshot was being installed; the next start completes that or does without it",
            remedy::NOTHING,
        ),
        MarkerFile::Recovering => (
            Severity::Note,
            "the member may lack entries that it has acknowledged, and does not vote until it has them",
            remedy::CATCH_UP,
        ),
        MarkerFile::Wiped => {
            (Severity::Rejection, "the member has run before and has lost its data since", remedy::REPLACE)
        }
        MarkerFile::Diverged => (
            Severity::Rejection,
            "the member has another history than its cluster, and may have the only copy of some writes",
            remedy::KEEP_AND_REPLACE,
        ),
        _ => return None,
    };
    Some(Finding::new(severity, &dir.join(mark.name()), reason, remedy))
}
