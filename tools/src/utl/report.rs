//! The result of examining a member's files. The field names are those of `--write-out=json`.

use std::path::PathBuf;

use serde::Serialize;

use super::finding::{Finding, Verdict};

#[derive(Debug, Serialize)]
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

#[derive(Debug, Serialize)]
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

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum SegmentState {
    /// Has a header and frames.
    Begun,
    /// Preallocated and not yet used.
    Blank,
    Unreadable,
}
