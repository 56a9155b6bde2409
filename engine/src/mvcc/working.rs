//! The working state: the part of the store that writes, the sweep and compression all change.

use super::Contents;
use super::append::Appender;
use super::base::WorkingTables;
use super::compression::Retained;
use super::layout::state::State;
use crate::btree::Tree;

/// The writer's tree with its counters and its open extent, published or not. It has no readers and no observer.
pub(crate) struct Working {
    pub(crate) tree: Tree,
    pub(crate) state: State,
    pub(super) appender: Appender,
    /// The values that were decompressed through [`Working::contents`] since the last write or publish.
    pub(super) retained: Retained,
    pub(super) tables: WorkingTables,
}

impl Working {
    #[inline]
    pub(super) fn contents(&self) -> Contents<'_> {
        self.contents_at(self.state.revision)
    }

    /// The contents, whose last change has this revision.
    #[inline]
    pub(super) fn contents_at(&self, revision: i64) -> Contents<'_> {
        Contents::of_writer(self, revision)
    }

    pub(super) fn compaction_pending(&self) -> bool {
        !self.state.base.is_swept()
    }
}
