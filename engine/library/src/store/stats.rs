//! What takes the space of a store.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use super::Store;
use crate::member::oldest_revision;
use crate::{Result, Revision, reserved};

/// The sizes of a store, from [`Store::stats`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stats {
    /// The data of the whole store.
    pub data: DataStats,
    /// The data of each table and keyspace that has keys or history, by its name.
    pub tables: BTreeMap<String, DataStats>,
    /// The length of the database file. Writes since the last checkpoint are only in the log.
    pub database_bytes: u64,
    /// The part of the database file that later writes can reuse, or that [`Store::defragment`] can give back.
    pub free_bytes: u64,
    /// The length of the log's files, including the space that is reserved for later writes.
    pub log_bytes: u64,
    /// For each [`Feed`](crate::Feed) by its name, the revision after which it continues. `None` if it has ended.
    pub feeds: BTreeMap<String, Option<Revision>>,
}

/// The sizes of some keys. They count the lengths of keys and values, without compression. A key includes the name of
/// its table, and an expired key counts until it is deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DataStats {
    /// The number of keys.
    pub keys: u64,
    /// The keys and their current values. For a key that was written more than once, it may be off by a few bytes.
    pub live_bytes: u64,
    /// The deletions, and the values that were replaced or deleted, since [`Store::oldest_revision`].
    pub history_bytes: u64,
}

impl DataStats {
    fn add(&mut self, sizes: engine::KeySizes) {
        self.keys += sizes.keys.cast_unsigned();
        self.live_bytes += sizes.live_bytes.cast_unsigned();
        self.history_bytes += sizes.history_bytes.cast_unsigned();
    }
}

/// # Statistics
impl Store {
    /// The sizes of the data, the history, the log and the free space. It reads the index of the keys and the records of
    /// the history, but no other values. Reads and writes continue meanwhile.
    ///
    /// ```
    /// # let store = graven::Store::temporary()?;
    /// store.keyspace("users")?.put("ada", "Ada Lovelace")?;
    /// let stats = store.stats()?;
    /// assert_eq!((stats.tables["users"].keys, stats.data.live_bytes), (1, 21));
    /// # Ok::<(), graven::Error>(())
    /// ```
    pub fn stats(&self) -> Result<Stats> {
        let view = self.newest()?;
        let sizes = self.member.sizes();
        let mut stats = Stats {
            database_bytes: sizes.file_bytes,
            free_bytes: sizes.file_bytes.saturating_sub(sizes.live_bytes),
            log_bytes: self.member.log_bytes()?,
            ..Stats::default()
        };
        stats.count(&view).map_err(|error| self.member.read_failed(error))?;
        Ok(stats)
    }
}

impl Stats {
    fn count(&mut self, view: &engine::View) -> Result<(), engine::Error> {
        for (name, feed) in state::feeds::Feed::all(view.contents())? {
            self.feeds.insert(name, (feed.position >= oldest_revision(view)).then_some(feed.position));
        }

        // The keys of a table follow each other.
        let mut tables: Vec<(Vec<u8>, DataStats)> = Vec::new();
        let _ = view.contents().estimated_key_sizes(&engine::KeyRange::all(), |key, sizes| {
            if reserved::contains(key) {
                return ControlFlow::Continue(());
            }
            self.data.add(sizes);
            if !tables.last().is_some_and(|(prefix, _)| key.starts_with(prefix)) {
                let length = key.iter().position(|byte| *byte == b'/');
                let is_name = |length: &usize| *length > 0 && str::from_utf8(&key[..*length]).is_ok();
                let Some(length) = length.filter(is_name) else { return ControlFlow::Continue(()) };
                tables.push((key[..=length].to_vec(), DataStats::default()));
            }
            if let Some((_, table)) = tables.last_mut() {
                table.add(sizes);
            }
            ControlFlow::Continue(())
        })?;
        for (prefix, table) in tables {
            self.tables.insert(String::from_utf8_lossy(&prefix[..prefix.len() - 1]).into_owned(), table);
        }
        Ok(())
    }
}
