//! Examines a member's files and collects their contents and problems in a report.

mod database;
mod log;

use std::fs;
use std::path::Path;

use base::files;
use database::OpenDatabase;
use engine::SystemBucket;
use replication::{LogRange, MarkerFile};
use state::bolt;
use wal::Summary;

use super::data_dir::{DataDir, open_regular, path_error};
use super::lock::{LockTimeout, lock_member_of};
use super::report::{Database, Finding, Log, Report, Severity, Verdict, remedy};

/// Examines a data directory, a database or a segment. Returns an error if `path` cannot be examined at all.
pub(super) fn examine(path: &Path, wal_dir: Option<&Path>) -> Result<Report, String> {
    let kind = fs::metadata(path).map_err(|error| path_error(path, &error))?;
    let mut report = Report { path: path.to_path_buf(), ..Report::default() };
    if kind.is_dir() {
        member(path, wal_dir, &mut report)?;
    } else if wal_dir.is_some() {
        return Err(format!("{} is a file: --wal-dir goes with a data directory", path.display()));
    } else if let Some(description) = describe_etcd_file(path) {
        return Err(format!("{} is {description}", path.display()));
    } else if path.extension().is_some_and(|ending| ending == "wal") {
        let _locks = lock_member_of(path, LockTimeout::NONE)?;
        let segment = log::examine_segment(path, &mut report.findings)
            .ok_or_else(|| format!("{} is not the name of a segment", path.display()))?;
        let dir = path.parent().unwrap_or(Path::new("")).to_path_buf();
        report.log = Some(Log { dir, segments: vec![segment], ..Log::default() });
    } else {
        let _locks = lock_member_of(path, LockTimeout::NONE)?;
        report.database = database::examine(path, &mut report.findings).0;
        reject_empty_database(path, &mut report);
    }
    report.verdict = Verdict::of(&report.findings);
    Ok(report)
}

/// What a file in one of etcd's formats is, and which command reads it.
fn describe_etcd_file(path: &Path) -> Option<&'static str> {
    let name = path.file_name()?.to_string_lossy();
    let is_number = |digits: &str| digits.len() == 16 && u64::from_str_radix(digits, 16).is_ok();
    let is_numbered = |ending: &str| {
        let numbers = name.strip_suffix(ending).and_then(|stem| stem.split_once('-'));
        numbers.is_some_and(|(first, second)| is_number(first) && is_number(second))
    };
    if is_numbered(".wal") || is_numbered(".snap") {
        return Some("a file of etcd's log, not of Graven's: `gravenutl import` converts its data directory");
    }
    // A truncated file still has its meta pages.
    let opened = bolt::Reader::open(open_regular(path).ok()?);
    matches!(opened, Ok(_) | Err(bolt::Error::Damaged { .. })).then_some(
        "a snapshot or an etcd database, not a member's file: `gravenutl snapshot status` checks it",
    )
}

/// An empty database is normal for a new member. As a standalone file, it was most likely copied to a full disk.
fn reject_empty_database(path: &Path, report: &mut Report) {
    if let Some(Database { file_bytes, tree: Some(tree), .. }) = &report.database
        && tree.generation == 0
    {
        let reason = format_args!(
            "it has {file_bytes} bytes and no meta page that was ever written: nothing is stored in it"
        );
        report.findings.retain(|finding| finding.severity != Severity::Note);
        report.findings.push(Finding::new(Severity::Corruption, path, reason, remedy::COPY));
    }
}

fn member(path: &Path, wal_dir: Option<&Path>, report: &mut Report) -> Result<(), String> {
    let findings = &mut report.findings;
    let dir = DataDir::open(path, wal_dir, findings)?;
    let is_unknown = findings.iter().any(|finding| finding.severity == Severity::Unknown);
    let is_foreign = findings.iter().any(|finding| finding.severity == Severity::Rejection);
    if is_unknown || is_foreign {
        return Ok(());
    }
    let has_database = fs::symlink_metadata(&dir.database).is_ok();
    let mut opened = None;
    if has_database {
        (report.database, opened) = database::examine(&dir.database, findings);
    }
    let before = findings.len();
    if !dir.wal.is_dir() {
        let reason = "there is no log directory; a member with --wal-dir needs that flag here too";
        findings.push(Finding::new(Severity::Rejection, &dir.wal, reason, remedy::PUT_BACK));
        return Ok(());
    }
    let (mut log, summary) = log::examine(&dir.wal, findings);
    let marks = log::examine_marks(&dir.wal, findings);
    if let Some(summary) = &summary {
        check_consistency(&dir, &mut log, summary, &marks, has_database, opened.as_ref(), findings);
        let log_is_intact = findings[before..].iter().all(|finding| finding.severity == Severity::Note);
        if log_is_intact && summary.start.index == 0 && matches!(files::restored(&dir.wal), Ok(None)) {
            let is_database_finding = |finding: &&mut Finding| {
                finding.file == dir.database && [remedy::REPAIR, remedy::REPLACE].contains(&finding.remedy)
            };
            findings
                .iter_mut()
                .filter(is_database_finding)
                .for_each(|finding| finding.remedy = remedy::REBUILD);
        }
    }
    report.log = Some(log);
    Ok(())
}

/// Checks that the log covers the applied index of the database, and that both belong to the same member.
fn check_consistency(
    dir: &DataDir,
    log: &mut Log,
    summary: &Summary,
    marks: &[MarkerFile],
    has_database: bool,
    opened: Option<&OpenDatabase>,
    findings: &mut Vec<Finding>,
) {
    let identity = match replication::decode_identity(&summary.metadata.0) {
        Ok(identity) => identity,
        Err(error) => {
            findings.push(Finding::new(Severity::Corruption, &dir.wal, error, remedy::REPLACE));
            return;
        }
    };
    log.member_id = Some(format!("{:x}", identity.member_id));
    log.cluster_id = Some(format!("{:x}", identity.cluster_id));
    let applied = match (has_database, opened) {
        (true, None) => return,
        (true, Some(opened)) => opened.applied,
        (false, _) => engine::Applied::default(),
    };
    let range = LogRange {
        before: replication::Position { index: summary.start.index, term: summary.start.term },
        last: summary.last_index,
        commit: summary.hard_state.map_or(0, |state| state.commit),
    };
    let at = replication::Position { index: applied.index, term: applied.term };
    // If a snapshot was installed, the next start resets the log to begin after it.
    let resets_log =
        marks.contains(&MarkerFile::Installing(at)) && summary.term_at(at.index) != Some(at.term);
    if !resets_log && let Err(error) = range.check_state(at, |index| summary.term_at(index).unwrap_or(0)) {
        // The error's later sentences are a remedy, for which a finding has its own field.
        let message = error.to_string();
        let reason = message.split_once(". ").map_or(&*message, |(found, _)| found);
        findings.push(Finding::new(Severity::Corruption, &dir.database, reason, remedy::REUNITE));
    } else if let Some(reason) = mismatch_with_restore(dir, opened) {
        findings.push(Finding::new(Severity::Corruption, &dir.database, reason, remedy::COPY));
    } else if !has_database {
        let reason =
            "it is not there; the log begins with the first entry, and a member makes it anew from the log";
        findings.push(Finding::new(Severity::Note, &dir.database, reason, remedy::NOTHING));
    }
    if let Some(opened) = opened
        && applied.index > 0
        && !marks.contains(&MarkerFile::Recovering)
        && !dir.is_joining
    {
        check_membership(dir, opened, identity.member_id, findings);
    }
}

/// Restored or imported revisions are not in the log, so the database must contain them, and no others.
fn mismatch_with_restore(dir: &DataDir, opened: Option<&OpenDatabase>) -> Option<String> {
    let restored = match files::restored(&dir.wal) {
        Ok(restored) => restored,
        Err(error) => return Some(format!("{}: {error}", dir.wal.join(files::RESTORED).display())),
    };
    let applied_index = opened.map_or(0, |opened| opened.applied.index);
    if restored.is_none() && applied_index > 0 {
        return None;
    }
    let revision = opened.and_then(|opened| opened.store().ok()).map_or(0, |store| store.revision());
    if files::is_of_another_restore(applied_index, revision, restored) {
        let log = dir.wal.display();
        return Some(format!(
            "it was restored, but the log in {log} is from before: they do not belong together"
        ));
    }
    let restored = restored?;
    let reason = format!(
        "it ends at revision {revision}; the member was restored up to {restored}, which is not in its log"
    );
    (revision < restored).then_some(reason)
}

/// Once the first entry is applied, the database lists the member as current or removed.
fn check_membership(dir: &DataDir, opened: &OpenDatabase, member_id: u64, findings: &mut Vec<Finding>) {
    let known = opened.store().and_then(|store| {
        let has = |bucket| store.system_get(bucket, &member_id.to_be_bytes()).map(|found| found.is_some());
        Ok(has(SystemBucket::Members)? || has(SystemBucket::MembersRemoved)?)
    });
    // If the read failed, the database check has already reported that.
    if matches!(known, Ok(false)) {
        let reason = format_args!(
            "it does not know member {member_id:x}, whose log is in {}: they do not belong together",
            dir.wal.display()
        );
        findings.push(Finding::new(Severity::Corruption, &dir.database, reason, remedy::REUNITE));
    }
}
