//! What takes the space of a store, and where its writes spend their time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base::threads::{Stage, StageTotals};
use engine::{Contents, End, KeyRange};

use super::Store;
use crate::key_range::successor;
use crate::member::oldest_revision;
use crate::{Result, Revision, reserved};

/// The keys outside of all keyspaces that the search for names visits one by one.
const MAX_VISITED_KEYS: usize = 16 << 10;
/// The most keyspaces that it lists. In keys like `ID/profile`, each looks like one.
const MAX_KEYSPACES: usize = 16 << 10;

/// The sizes of a store, from [`Store::stats`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stats {
    /// The data of the whole store.
    pub data: DataStats,
    /// The data of each table and keyspace that has keys or history, by its name. Of those without a record of types,
    /// it has at most the first 16,384. In a store with over 16,384 keys outside of all keyspaces, it can lack a keyspace whose
    /// name begins like those keys or has a control character.
    pub tables: BTreeMap<String, DataStats>,
    /// The length of the database file. Writes since the last checkpoint are only in the log.
    pub database_bytes: u64,
    /// The part of the database file that later writes can reuse, or that [`Store::defragment`] can give back.
    pub free_bytes: u64,
    /// How far the background work is behind: the history before [`Store::oldest_revision`] that still takes space.
    pub unswept_bytes: u64,
    /// The length of the log's files, including the space that is reserved for later writes.
    pub log_bytes: u64,
    /// For each [`Feed`](crate::Feed) by its name, the revision after which it continues. `None` if it has ended.
    pub feeds: BTreeMap<String, Option<Revision>>,
    /// See [`Store::stages`].
    pub stages: Stages,
}

/// The sizes of some keys. They count the lengths of keys and values, without compression. A key includes the name of
/// its table, and an expired key counts until it is deleted.
///
/// If more than some thousand keys of a table have changed lately, its bytes are estimated from a sample of the changes,
/// usually within a few percent. In a store beyond the memory, so is the number of its keys.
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
    /// The sizes of the data, the history, the log and the free space. It reads stored sums and a sample of the
    /// recent changes, so its time follows the number of tables and not their size. Reads and writes continue meanwhile.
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
            unswept_bytes: sizes.unswept_bytes,
            log_bytes: self.member.log_bytes()?,
            stages: self.stages(),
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

        let contents = view.contents().verifying_again();
        // The total is the sum of the tables, and of the keys between them.
        let mut rest = KeyRange::all();
        for prefix in table_prefixes(contents)? {
            let range = KeyRange::prefix(&prefix);
            self.add_outside_tables(
                contents,
                &KeyRange { start: rest.start, end: End::Before(range.start.clone()) },
            )?;
            let sizes = contents.range_sizes(&range)?;
            if sizes != engine::KeySizes::default() {
                let name = String::from_utf8_lossy(&prefix[..prefix.len() - 1]).into_owned();
                self.tables.entry(name).or_default().add(sizes);
                self.data.add(sizes);
            }
            let End::Before(end) = range.end else { unreachable!("the prefix ends with a `/`") };
            rest.start = end;
        }
        self.add_outside_tables(contents, &rest)
    }

    fn add_outside_tables(&mut self, contents: Contents<'_>, range: &KeyRange) -> Result<(), engine::Error> {
        let parts = reserved::around(range)
            .map_or_else(|| vec![range.clone()], |parts| parts.map(|part| part.0).into());
        parts.iter().try_for_each(|part| contents.range_sizes(part).map(|sizes| self.data.add(sizes)))
    }
}

/// The names of the tables and keyspaces that may have keys or history, each with its `/`.
fn table_prefixes(contents: Contents<'_>) -> Result<BTreeSet<Vec<u8>>, engine::Error> {
    let mut prefixes = BTreeSet::new();
    let mut recorded = contents.range(&reserved::all(), 0).heads_only();
    while let Some(item) = recorded.try_next()? {
        prefixes.extend(reserved::table_of(item.key).map(|table| [table, b"/"].concat()));
    }

    let mut from = Some(bytes::Bytes::new());
    let mut visited = 0;
    // The first key since the last keyspace that has the first byte of the current key.
    let mut first_outside = Vec::new();
    let max_prefixes = prefixes.len() + MAX_KEYSPACES;
    while prefixes.len() < max_prefixes
        && let Some(key) = from.map_or(Ok(None), |from| contents.first_stored_key(&from))?
    {
        let after_prefix = |len: usize| match key.get(..len).map(|prefix| KeyRange::prefix(prefix).end) {
            None => Some(successor(&key)),
            Some(End::Before(end)) => Some(end),
            Some(_) => None,
        };
        let is_skipping = visited >= MAX_VISITED_KEYS;
        let stop = key.iter().position(|byte| *byte == b'/' || (is_skipping && byte.is_ascii_control()));
        from = match stop {
            Some(stop) if stop > 0 && key[stop] == b'/' && str::from_utf8(&key[..stop]).is_ok() => {
                prefixes.insert(key[..=stop].to_vec());
                first_outside.clear();
                after_prefix(stop + 1)
            }
            Some(stop) => {
                visited += 1;
                after_prefix(stop + 1)
            }
            // Each step passes a larger family of keys, so their number matters little.
            None if is_skipping && first_outside.first() == key.first() => after_prefix(
                first_outside.iter().zip(&key).take_while(|(one, other)| one == other).count() + 1,
            ),
            None => {
                visited += 1;
                first_outside.clone_from(&key);
                Some(successor(&key))
            }
        };
    }
    Ok(prefixes)
}

/// The time of each stage of writing since the store was opened, from [`Store::stages`]. No total ever falls.
///
/// A thread works for one stage at a time. Idle time and deliberate pauses count for none. Commits take turns at `log`
/// and `apply`, so those two together never exceed the elapsed time. The other stages run beside them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stages {
    /// Encoding, writing and syncing the log, and waiting for its next segment. It counts syncs.
    pub log: StageTime,
    /// The rest of a commit: checking, applying and publishing it, and taking the results of the background work. It
    /// counts groups of commits.
    pub apply: StageTime,
    /// Moving compacted values into key order. It counts steps, each of a few MiB.
    pub sweep: StageTime,
    /// Compressing and writing the changes to the database, also between two checkpoints. It counts checkpoints.
    pub checkpoint: StageTime,
    /// Reading and verifying what checkpoints and the sweep have written. It counts batches of reads.
    pub read_back: StageTime,
    /// The time in which a write has waited for a checkpoint or the sweep, or has paused for them.
    pub stalled: Duration,
}

/// The time of one stage. `busy + waiting` never exceeds the elapsed time, even if several threads work for the stage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct StageTime {
    /// One of its threads was on a CPU, was ready for one, or was in a page fault.
    pub busy: Duration,
    /// It had work, but all its threads were in system calls that slept for the device.
    pub waiting: Duration,
    /// The finished pieces of work.
    pub count: u64,
}

/// # Stages
impl Store {
    /// Where the writes have spent their time. The totals advance also during long work, and the call waits for no
    /// work, so it suits sampling many times a second. In the child of a `fork` all are zero.
    ///
    /// ```
    /// # let store = graven::Store::temporary()?;
    /// let before = store.stages();
    /// store.put("greeting", "hello")?;
    /// assert!(store.stages().apply.busy > before.apply.busy);
    /// # Ok::<(), graven::Error>(())
    /// ```
    pub fn stages(&self) -> Stages {
        // In the child of a `fork`, the locks of the clocks may be held forever.
        if self.member.shared.check_process().is_err() {
            return Stages::default();
        }
        let clocks = &self.member.shared.stages;
        let time = |stage| {
            let StageTotals { busy, waiting, count } = clocks.totals(stage);
            StageTime { busy, waiting, count }
        };
        Stages {
            log: time(Stage::Log),
            apply: time(Stage::Apply),
            sweep: time(Stage::Sweep),
            checkpoint: time(Stage::Checkpoint),
            read_back: time(Stage::ReadBack),
            stalled: clocks.stalled(),
        }
    }
}
