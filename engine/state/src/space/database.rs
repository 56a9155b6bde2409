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
        let in_file = match store.room_on_full_disk() {
            Some(bytes) => bytes,
            // The last checkpoint has failed, so the changes stay in memory, and only that limits them.
            None if engine.is_out_of_space() => u64::MAX,
            None => return None,
        };
        let usable_memory = memory_limit / 8 * 7;
        let in_memory = usable_memory.saturating_sub(store.checkpoint_backlog().dirty_bytes);
        Some(in_file.min(in_memory as u64))
    }

    /// Call it after each step of maintenance.
    pub(crate) fn log_changes(&mut self, store: &Store, sizes: &StoreSizes) {
        let room_bytes = store.room_on_full_disk();
        let is_disk_full = room_bytes.is_some();
        if is_disk_full == self.is_disk_full {
            return;
        }
        self.is_disk_full = is_disk_full;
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
