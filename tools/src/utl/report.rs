//! The result of examining a member's files. The field names are those of `--write-out=json`.

use std::path::{Path, PathBuf};

use serde::Serialize;

#[derive(Debug, Default, Serialize)]
pub(crate) struct Report {
    pub(crate) path: PathBuf,
    pub(crate) verdict: Verdict,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) database: Option<Database>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) log: Option<Log>,
    pub(crate) findings: Vec<Finding>,
}

#[derive(Debug, Serialize)]
pub(crate) struct Database {
    pub(crate) file: PathBuf,
    pub(crate) file_bytes: u64,
    /// `None` for a meta page that is unreadable.
    pub(crate) metas: [Option<MetaPage>; 2],
    /// `None` if the tree could not be traversed.
    pub(crate) tree: Option<Tree>,
}

#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct MetaPage {
    pub(crate) generation: u64,
    pub(crate) pages: u64,
    pub(crate) revision: i64,
    pub(crate) compact_revision: i64,
    pub(crate) compaction_pending: bool,
    /// The size of the records that compaction has dropped but whose extents still exist.
    pub(crate) dropped_bytes: u64,
    pub(crate) applied_index: u64,
    pub(crate) applied_term: u64,
}

/// The newest checkpoint.
#[derive(Debug, Serialize)]
pub(crate) struct Tree {
    pub(crate) generation: u64,
    pub(crate) pages: u64,
    pub(crate) free_pages: u64,
    pub(crate) holes: u64,
    pub(crate) longest_hole_pages: u64,
    pub(crate) free_pages_at_end: u64,
    /// Bytes in the file after the last page.
    pub(crate) bytes_behind: u64,
    /// Runs of pages shared by several records.
    pub(crate) extents: u64,
    pub(crate) records: u64,
    pub(crate) dropped_records: u64,
    pub(crate) buckets: Vec<Bucket>,
}

#[derive(Debug, Serialize)]
pub(crate) struct Bucket {
    pub(crate) name: &'static str,
    pub(crate) entries: u64,
    pub(crate) live: u64,
    pub(crate) pages: u64,
    pub(crate) bytes: u64,
    /// Large values stored in their own pages.
    pub(crate) runs: u64,
}

#[derive(Debug, Default, Serialize)]
pub(crate) struct Log {
    pub(crate) dir: PathBuf,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) member_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cluster_id: Option<String>,
    /// The index before the first entry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) start_index: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) last_index: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) oldest_needed: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) hard_state: Option<HardState>,
    pub(crate) segments: Vec<Segment>,
    pub(crate) spares: Vec<PathBuf>,
    pub(crate) unfinished: Vec<PathBuf>,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct HardState {
    pub(crate) term: u64,
    pub(crate) vote: String,
    pub(crate) commit: u64,
}

#[derive(Debug, Default, Serialize)]
pub(crate) struct Segment {
    pub(crate) file: PathBuf,
    pub(crate) id: u64,
    pub(crate) state: SegmentState,
    pub(crate) file_bytes: u64,
    /// Bytes up to the end of the last frame.
    pub(crate) used_bytes: u64,
    pub(crate) frames: u64,
    pub(crate) entries: u64,
    /// The index range includes entries that were later replaced.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) first_index: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) last_index: Option<u64>,
    /// This and the next two fields come from the last frame.
    pub(crate) sequence: u64,
    pub(crate) watermark: u64,
    pub(crate) oldest_needed: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum SegmentState {
    /// Has a header and frames.
    Begun,
    /// Preallocated and not yet used.
    Blank,
    #[default]
    Unreadable,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Severity {
    /// Harmless: the member starts and repairs it.
    Note,
    /// The file could not be examined.
    Unknown,
    /// The member will not start, although no data is lost.
    #[serde(rename = "refusal")]
    Rejection,
    #[serde(rename = "damage")]
    Corruption,
}

/// A problem found in a member's files, and its consequence.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Finding {
    pub(crate) severity: Severity,
    pub(crate) file: PathBuf,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) page: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) offset: Option<u64>,
    pub(crate) reason: String,
    pub(crate) remedy: &'static str,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Verdict {
    Sound,
    Damaged,
    #[default]
    Unknown,
}

impl Verdict {
    pub(crate) fn of(findings: &[Finding]) -> Verdict {
        match findings.iter().map(|finding| finding.severity).max() {
            None | Some(Severity::Note) => Verdict::Sound,
            Some(Severity::Unknown) => Verdict::Unknown,
            Some(Severity::Rejection | Severity::Corruption) => Verdict::Damaged,
        }
    }
}

impl Finding {
    pub(crate) fn new(
        severity: Severity,
        file: &Path,
        reason: impl std::fmt::Display,
        remedy: &'static str,
    ) -> Finding {
        let (file, reason) = (file.to_path_buf(), reason.to_string());
        Finding { severity, file, page: None, offset: None, reason, remedy }
    }

    pub(crate) fn at_offset(self, offset: u64) -> Finding {
        Finding { offset: Some(offset), ..self }
    }

    pub(crate) fn at_page(self, page: u64) -> Finding {
        Finding { page: Some(page), offset: page.checked_mul(4096), ..self }
    }

    pub(crate) fn unreadable(file: &Path, action: &str, error: &std::io::Error) -> Finding {
        Finding::new(Severity::Unknown, file, format_args!("cannot {action}: {error}"), remedy::READABLE)
    }
}

/// The recommended actions, as printed.
pub(crate) mod remedy {
    pub(crate) const NOTHING: &str = "nothing to do";
    pub(crate) const REPLACE: &str = "do not start the member on it: with other members running, remove this one and add it again \
         with an empty directory; alone, restore it from a backup";
    pub(crate) const KEEP_AND_REPLACE: &str = "keep a copy, and decide which history counts: if it is the cluster's, remove this member \
         and add it again with an empty directory";
    pub(crate) const REPAIR: &str = "where the other members are a quorum, start it: it repairs itself; otherwise restore it from a backup";
    pub(crate) const REBUILD: &str = "the log still begins with the first entry: move the file away, and the member makes it anew from the log";
    pub(crate) const REUNITE: &str =
        "put the database and the log of one member together again, or restore it from a backup";
    pub(crate) const CATCH_UP: &str = "start it while the other members run";
    pub(crate) const COPY: &str = "copy it again from where it came, with enough room";
    pub(crate) const PUT_BACK: &str = "put the missing file back, or restore the member from a backup";
    pub(crate) const NEWER: &str = "use a release that reads this format";
    pub(crate) const READABLE: &str = "make it readable and check again";
    pub(crate) const MODE: &str = "make it accessible to its owner only (chmod 0700)";
    pub(crate) const IMPORT: &str = "convert it with `gravenutl import`";
    pub(crate) const MARKER: &str =
        "put the file back: \"graven data directory\" and \"format 6\", each on a line of its own";
}
