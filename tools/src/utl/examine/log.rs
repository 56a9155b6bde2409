//! Examines the log: every segment, frame and entry, and the state that recovery would produce.

use std::path::Path;
use std::sync::Arc;

use replication::MarkerFile;
use wal::{Error, Io as _, SegmentContent, SegmentReport, Summary};

use crate::utl::report::{Finding, HardState, Log, Segment, SegmentState, Severity, remedy};

/// Scans the log in `dir`. Returns a summary only if a member could open the log.
pub(super) fn examine(dir: &Path, findings: &mut Vec<Finding>) -> (Log, Option<Summary>) {
    let mut log = Log { dir: dir.to_path_buf(), ..Log::default() };
    let mut entries = Vec::new();
    let walked = wal::walk(dir, Arc::new(wal::OsIo::new()), &mut |segment| {
        unusable_entries(&segment, &mut entries);
        log.segments.push(line(&segment));
    });
    let walk = match walked {
        Ok(walk) => walk,
        Err(error) => {
            findings.push(error_finding(dir, &error));
            return (log, None);
        }
    };
    (log.spares, log.unfinished) = (walk.spares, walk.unfinished);
    match walk.verdict {
        Ok(summary) => {
            findings.append(&mut entries);
            torn_tail(&summary, findings);
            (log.start_index, log.last_index) = (Some(summary.start.index), Some(summary.last_index));
            log.oldest_needed = Some(summary.oldest);
            log.hard_state = summary.hard_state.map(|state| HardState {
                term: state.term,
                vote: format!("{:x}", state.vote),
                commit: state.commit,
            });
            (log, Some(summary))
        }
        Err(error) => {
            findings.push(error_finding(dir, &error));
            (log, None)
        }
    }
}

/// Examines a single segment as if it were the newest.
pub(super) fn examine_segment(path: &Path, findings: &mut Vec<Finding>) -> Option<Segment> {
    let (segment, verdict) = wal::inspect_segment(path, Arc::new(wal::OsIo::new()))?;
    if let Err(error) = verdict {
        findings.push(error_finding(path, &error));
    }
    unusable_entries(&segment, findings);
    Some(line(&segment))
}

fn torn_tail(summary: &Summary, findings: &mut Vec<Finding>) {
    if let Some(torn) = &summary.torn_tail {
        let reason = format_args!(
            "the last write was cut short ({} bytes): it had not been acknowledged, and the next start leaves it out",
            torn.bytes
        );
        findings
            .push(Finding::new(Severity::Note, &torn.file, reason, remedy::NOTHING).at_offset(torn.offset));
    }
}

/// Reports entries that have a valid frame but cannot be applied.
fn unusable_entries(segment: &SegmentReport, findings: &mut Vec<Finding>) {
    let SegmentContent::Frames { frames, .. } = &segment.content else { return };
    for frame in frames {
        for entry in &frame.entries {
            if let Err(error) = replication::check_entry(entry.clone()) {
                let reason = format_args!("entry {}: {error}", entry.index);
                findings.push(
                    Finding::new(Severity::Corruption, &segment.file, reason, remedy::REPLACE)
                        .at_offset(frame.offset),
                );
            }
        }
    }
}

fn line(segment: &SegmentReport) -> Segment {
    let empty = Segment {
        file: segment.file.clone(),
        id: segment.id,
        file_bytes: std::fs::metadata(&segment.file).map_or(0, |meta| meta.len()),
        ..Segment::default()
    };
    match &segment.content {
        SegmentContent::Unreadable(_) => empty,
        SegmentContent::Unused => Segment { state: SegmentState::Blank, ..empty },
        SegmentContent::Frames { frames, end, oldest, .. } => {
            let indexes = || frames.iter().flat_map(|frame| &frame.entries).map(|entry| entry.index);
            let last = frames.last();
            Segment {
                state: SegmentState::Begun,
                used_bytes: *end,
                frames: frames.len() as u64,
                entries: frames.iter().map(|frame| frame.entries.len() as u64).sum(),
                first_index: indexes().min(),
                last_index: indexes().max(),
                sequence: last.map_or(0, |frame| frame.sequence),
                watermark: last.map_or(0, |frame| frame.watermark),
                oldest_needed: last.map_or(*oldest, |frame| frame.oldest),
                ..empty
            }
        }
    }
}

fn error_finding(dir: &Path, error: &Error) -> Finding {
    match error {
        Error::Damaged(damage) => {
            let reason =
                format_args!("expected {}, found {} ({})", damage.expected, damage.found, damage.evidence);
            Finding::new(Severity::Corruption, &damage.path, reason, remedy::REPAIR).at_offset(damage.offset)
        }
        Error::MissingSegment { path, .. } | Error::Misplaced { path, .. } | Error::Foreign { path, .. } => {
            Finding::new(Severity::Corruption, path, error, remedy::PUT_BACK).at_offset(0)
        }
        Error::NewerVersion { path, .. } => {
            Finding::new(Severity::Unknown, path, error, remedy::NEWER).at_offset(0)
        }
        Error::NotFound { dir } => Finding::new(Severity::Rejection, dir, error, remedy::PUT_BACK),
        Error::Io { path, offset, .. } => {
            Finding::new(Severity::Unknown, path, error, remedy::READABLE).at_offset(*offset)
        }
        _ => Finding::new(Severity::Unknown, dir, error, remedy::READABLE),
    }
}

/// Examines the marks: empty files in the log directory that change how a member recovers at startup.
///
/// Returns the marks in `dir` and adds a finding for each.
pub(super) fn examine_marks(dir: &Path, findings: &mut Vec<Finding>) -> Vec<MarkerFile> {
    // The log scan already reports a directory that cannot be listed.
    let mut names = wal::OsIo::new().list(dir).unwrap_or_default();
    names.sort();
    let mut marks: Vec<_> = names.iter().filter_map(|name| MarkerFile::from_name(name)).collect();
    marks.sort_by_key(|mark| *mark == MarkerFile::Diverged);
    findings.extend(marks.iter().map(|mark| finding(dir, *mark)));
    marks
}

fn finding(dir: &Path, mark: MarkerFile) -> Finding {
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
    };
    Finding::new(severity, &dir.join(mark.name()), reason, remedy)
}
