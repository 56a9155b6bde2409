//! What raft's workers do for the state machine before the apply stage.

use engine::Reader;
use replication::{ConcurrentWork, Entry, EntryKind, Prepared};

use super::FailStop;

pub(super) struct ApplyWork {
    pub(super) reader: Reader,
    /// Must be the last field, so that it is dropped after everything that reads the database.
    pub(super) _fail_stop: FailStop,
}

impl ConcurrentWork for ApplyWork {
    /// The result is the engine's cached positions. They belong to keys, so they are harmless for other entries.
    fn prepare(&self, entries: &[Entry]) -> Option<Prepared> {
        let proposals = entries.iter().filter(|entry| entry.kind == EntryKind::Proposal);
        let positions = state::apply::prepare_writes(&self.reader, proposals.map(|entry| &entry.data[..]));
        Some(Box::new(positions))
    }

    fn saves_cpu_time(&self) -> bool {
        self.reader.is_worth_preparing()
    }
}
