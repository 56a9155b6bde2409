//! Examines the database file.

use std::path::Path;
use std::sync::Arc;

use engine::{Error, OsFile};

use crate::utl::data_dir::open_regular;
use crate::utl::report::{Bucket, Database, Finding, MetaPage, Severity, Tree, remedy};

/// A readable database, kept open for further checks.
pub(super) struct OpenDatabase {
    file: Arc<OsFile>,
    pub(super) applied: engine::Applied,
}

impl OpenDatabase {
    pub(super) fn store(&self) -> Result<engine::Store, Error> {
        engine::Store::open(self.file.clone(), engine::Options::default())
    }
}

/// Checks every page, every record and every key's head.
pub(super) fn examine(path: &Path, findings: &mut Vec<Finding>) -> (Option<Database>, Option<OpenDatabase>) {
    let file = open_regular(path).and_then(|_| OsFile::open_read_only(path));
    let inspected = file.map_err(|error| Finding::unreadable(path, "open it", &error)).and_then(|file| {
        let found = engine::inspect(&file).map_err(|error| error_finding(path, &error))?;
        Ok((Arc::new(file), found))
    });
    let Ok((file, found)) = inspected.map_err(|finding| findings.push(finding)) else { return (None, None) };
    let before = findings.len();
    let newest = found.newest().copied();
    let tree = match &found.verdict {
        Ok(report) => {
            findings.extend(report.findings.iter().map(|finding| {
                Finding::new(Severity::Corruption, path, &finding.reason, remedy::REPAIR)
                    .at_page(finding.page)
            }));
            if findings.len() == before {
                audit(path, &file, findings);
            }
            notes(path, &found, report, findings);
            Some(tree(report, &found))
        }
        Err(error) => {
            findings.push(error_finding(path, error));
            None
        }
    };
    // A file without a checkpoint has applied no entry.
    let applied = newest.map_or_else(engine::Applied::default, |meta| meta.applied);
    let opened = tree.is_some().then_some(OpenDatabase { file, applied });
    let metas = found.metas.map(|meta| meta.ok().map(meta_page));
    (Some(Database { file: path.to_path_buf(), file_bytes: found.file_bytes, metas, tree }), opened)
}

fn audit(path: &Path, file: &Arc<OsFile>, findings: &mut Vec<Finding>) {
    match engine::audit(Arc::clone(file) as Arc<dyn engine::File>) {
        Ok(contradictions) => findings.extend(
            contradictions
                .iter()
                .map(|reason| Finding::new(Severity::Corruption, path, reason, remedy::REPLACE)),
        ),
        Err(error) => findings.push(error_finding(path, &error)),
    }
}

/// Reports harmless conditions, with which a member still starts.
fn notes(path: &Path, found: &engine::Inspection, report: &engine::Report, findings: &mut Vec<Finding>) {
    if report.generation == 0 {
        let reason = "nothing was ever stored in it; a member begins with an empty store and applies its log";
        findings.push(Finding::new(Severity::Note, path, reason, remedy::NOTHING));
    }
    if let Some(reason) = &report.other_meta {
        let other = found.metas.iter().position(Result::is_err).unwrap_or(0);
        let reason = format_args!(
            "{reason}; a checkpoint that was cut short leaves this, and the state before it is whole"
        );
        findings.push(Finding::new(Severity::Note, path, reason, remedy::NOTHING).at_page(other as u64));
    }
}

pub(super) fn error_finding(path: &Path, error: &Error) -> Finding {
    match error {
        Error::Damaged { page, reason, .. } => {
            Finding::new(Severity::Corruption, path, reason, remedy::REPAIR).at_page(*page)
        }
        Error::Foreign(_) => Finding::new(Severity::Corruption, path, error, remedy::REPAIR).at_page(0),
        Error::NewerFormat { .. } | Error::OlderFormat { .. } => {
            Finding::new(Severity::Unknown, path, error, remedy::NEWER)
        }
        Error::Io { offset, .. } => {
            Finding::new(Severity::Unknown, path, error, remedy::READABLE).at_offset(*offset)
        }
        _ => Finding::new(Severity::Corruption, path, error, remedy::REPLACE),
    }
}

fn tree(report: &engine::Report, found: &engine::Inspection) -> Tree {
    let bucket = |(name, bucket): (&&'static str, &engine::BucketReport)| Bucket {
        name,
        entries: bucket.entries,
        live: bucket.live,
        pages: bucket.pages,
        bytes: bucket.bytes,
        runs: bucket.spans,
    };
    Tree {
        generation: report.generation,
        pages: report.pages,
        free_pages: report.free_pages,
        holes: report.holes.count,
        longest_hole_pages: report.holes.longest,
        free_pages_at_end: report.holes.at_end,
        bytes_behind: found.file_bytes.saturating_sub(report.pages * 4096),
        extents: found.history.extents,
        records: found.history.records,
        dropped_records: found.history.dropped_records,
        buckets: report.buckets.iter().map(bucket).collect(),
    }
}

fn meta_page(meta: engine::MetaPage) -> MetaPage {
    MetaPage {
        generation: meta.generation,
        pages: meta.pages,
        revision: meta.revision,
        compact_revision: meta.compact_revision,
        compaction_pending: meta.compaction_pending,
        dropped_bytes: meta.dropped_bytes,
        applied_index: meta.applied.index,
        applied_term: meta.applied.term,
    }
}
