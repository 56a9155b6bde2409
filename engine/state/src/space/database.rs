//! The room of the database, and the log lines about it.

use engine::Store;

use crate::kv::StoreSizes;

#[derive(Default)]
pub(crate) struct DatabaseSpace {
    /// The last step found that the file cannot grow.
    is_disk_full: bool,
}

impl DatabaseSpace {
    /// The room in bytes; `None` if it is unlimited. Changes must fit into the file, and into `memory_limit` less an
    /// eighth for entries in flight.
    pub(crate) fn room(store: &Store, engine: &engine::Maintainer, memory_limit: usize) -> Option<u64> {
        let in_file = store.room_on_full_disk().or(engine.is_out_of_space().then_some(u64::MAX))?;
        let in_memory = (memory_limit / 8 * 7).saturating_sub(store.checkpoint_backlog().dirty_bytes);
        Some(in_file.min(in_memory as u64))
    }

    /// Call it after each step of maintenance.
    pub(crate) fn log_changes(&mut self, store: &Store, sizes: &StoreSizes) {
        let room_bytes = store.room_on_full_disk();
        if std::mem::replace(&mut self.is_disk_full, room_bytes.is_some()) == room_bytes.is_some() {
            return;
        }
        match room_bytes {
            Some(room_bytes) => tracing::warn!(
                file_bytes = sizes.file_bytes(),
                room_bytes,
                "the database cannot grow: when its room is used, only requests that free space are accepted; free space on its disk, or delete keys and compact"
            ),
            None => tracing::info!("there is space for the database again"),
        }
    }
}
