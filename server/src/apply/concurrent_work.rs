//! What raft's workers do for the state machine before and after the apply stage.

use std::sync::Arc;

use engine::Reader;
use replication::{ConcurrentWork, Entry, EntryKind, Prepared};

use super::finisher::Finisher;

pub(super) struct ApplyWork {
    pub(super) reader: Reader,
    pub(super) finisher: Arc<Finisher>,
}

impl ConcurrentWork for ApplyWork {
    /// The result is the engine's hints. They belong to keys, so they are harmless for other entries.
    fn prepare(&self, entries: &[Entry]) -> Option<Prepared> {
        let proposals = entries.iter().filter(|entry| entry.kind == EntryKind::Proposal);
        let hints = state::apply::prepare_writes(&self.reader, proposals.map(|entry| &entry.data[..]));
        Some(Box::new(hints))
    }

    fn finish(&self) {
        self.finisher.finish();
    }
}
