//! Read-only inspection of a store that is not in use, for tools and for diagnosing corruption.

use std::cell::Cell;
use std::sync::Arc;

use super::History;
use crate::btree::{self, Meta, Report};
use crate::error::Error;
use crate::file::File;
use crate::mvcc::layout::state::State;
use crate::mvcc::{Applied, Store};

/// The durable state that a meta page describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MetaPage {
    /// Number of completed checkpoints.
    pub generation: u64,
    /// Pages in this state, including free pages.
    pub pages: u64,
    /// The current revision.
    pub revision: i64,
    /// The oldest revision that can be read; -1 when nothing was ever compacted.
    pub compact_revision: i64,
    /// Whether the last compaction was still in progress.
    pub compaction_pending: bool,
    /// Bytes of dropped records that still occupy their extents.
    pub dropped_bytes: u64,
    /// How far the log had been applied.
    pub applied: Applied,
}

/// The result of [`inspect`].
#[derive(Debug)]
pub struct Inspection {
    /// Length of the file. Bytes beyond the pages of the newest state belong to no state.
    pub file_bytes: u64,
    /// The meta pages in the order of the file, or why one can't be read.
    pub metas: [Result<MetaPage, Error>; 2],
    /// The check of the newest state, or the error that opening the file would return.
    pub verdict: Result<Report, Error>,
    /// Statistics of the part of the history that the check reached.
    pub history: History,
}

impl Inspection {
    /// The state that opening the file would select.
    pub fn newest(&self) -> Option<&MetaPage> {
        self.metas.iter().flatten().max_by_key(|meta| meta.generation)
    }
}

/// Reads both meta pages and checks every page of the newest state. Fails only if the file cannot be read.
pub fn inspect(file: &dyn File) -> Result<Inspection, Error> {
    let file_bytes = file.len().map_err(|e| Error::io("length", 0, e))?;
    let map = file.map(btree::mapped_bytes(file_bytes)).map_err(|e| Error::io("map", 0, e))?;
    let decoded = btree::decode_meta_pages(file_bytes, |page| *map.page(page));
    let metas = decoded.map(|meta| MetaPage::of(&meta?));
    drop(map);
    let history = Cell::default();
    let verdict = super::walk(file, &history);
    Ok(Inspection { file_bytes, metas, verdict, history: history.get() })
}

/// Opens the store and runs [`crate::mvcc::Contents::audit`]. A file without a checkpoint is not opened.
pub fn audit(file: Arc<dyn File>) -> Result<Vec<String>, Error> {
    match btree::newest_meta(&*file)? {
        None => Ok(Vec::new()),
        Some(_) => Store::open(file, btree::Options::default())?.contents().audit(),
    }
}

/// The applied index of a file's newest state, read without opening the store; zero for a file without a checkpoint.
pub fn applied(file: &dyn File) -> Result<Applied, Error> {
    let named = |e: Error| e.with_file_name(&file.describe());
    match btree::newest_meta(file).map_err(named)? {
        None => Ok(Applied::default()),
        Some(meta) => Ok(State::decode(&meta.user).map_err(named)?.applied),
    }
}

impl MetaPage {
    fn of(meta: &Meta) -> Result<MetaPage, Error> {
        let state = State::decode(&meta.user)?;
        Ok(MetaPage {
            generation: meta.generation,
            pages: meta.pages,
            revision: state.revision,
            compact_revision: state.compact,
            compaction_pending: state.compaction_pending() || state.base.is_some_and(|base| !base.is_swept()),
            dropped_bytes: state.dropped_bytes,
            applied: state.applied,
        })
    }
}
