//! The rows of the table: what each needs in a store, and what it leaves there.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::data::Dataset;

/// The rows run in this order, so that each finds what an earlier one has left.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum, Serialize, Deserialize)]
pub enum Row {
    /// One transaction deletes a range and puts two keys in it, for half as many ranges as --keys. Only Graven and redb
    ReplaceRanges,
    /// One transaction puts all keys in random order
    Load,
    /// Random gets after `load`
    LoadedGet,
    /// Ranges of --range-keys from a random key, after `load`
    Range,
    /// Commits of 1,000 new keys, after `load`
    #[value(name = "insert-1000")]
    Insert1000,
    /// Commits of one new key, after `load`
    #[value(name = "insert-1")]
    Insert1,
    /// One transaction deletes a random half of the keys, after `load`
    DeleteRandom,
    /// Then one transaction walks all keys and deletes every other
    DeleteAlternate,
    /// Then one transaction takes the first and the last key in turn, a tenth of --keys in all
    Pop,
    /// Then compaction and defragmentation
    Compact,

    /// One transaction puts all keys in ascending order
    AscendingLoad,
    /// Ranges of --range-keys after `ascending-load`
    AscendingRange,
    /// Random gets after `ascending-load`, which is the fastest way to a very large store
    AscendingGet,
    /// Two threads commit about 1 MiB of random updates at a time, after `ascending-load`
    #[value(name = "ascending-commit-1mib")]
    AscendingCommit1Mib,
    /// Opening after the process of commits of 64 random updates is killed. The rate counts all keys of the store
    OpenAfterKill,
    /// --threads commit --commit-keys random updates at a time, after `ascending-load`. The rate leaves out the first
    /// quarter of the time
    Updates,
    /// Ranges of --range-keys after `updates`
    UpdatedRange,
    /// Random gets after `updates`
    UpdatedGet,

    /// Ranges of --range-keys. This row and the next have pods' names as keys, loaded in many commits
    Scan,
    /// Commits of 64 updates
    #[value(name = "commit-64")]
    Commit64,
}

impl Row {
    /// The stage that the row needs, the one that it leaves, and its title, in which `N` is the length of a range.
    fn definition(self) -> (Stage, Stage, &'static str) {
        use Stage::{
            Compacted, Empty, Grown, Halved, Loaded, Overwritten, Popped, Quartered, Replaced, Updated,
        };
        match self {
            Row::ReplaceRanges => {
                (Empty, Replaced, "a range deletion for every two puts, in one transaction")
            }
            Row::Load => (Empty, Loaded, "a load in random order, in one transaction"),
            Row::LoadedGet => (Loaded, Loaded, "random gets"),
            Row::Range => (Loaded, Loaded, "ranges of N, after a load in random order"),
            Row::Insert1000 => (Loaded, Grown, "commits of 1,000 new keys"),
            Row::Insert1 => (Loaded, Grown, "commits of one new key"),
            Row::DeleteRandom => (Loaded, Halved, "deleting half of the keys at random"),
            Row::DeleteAlternate => (Halved, Quartered, "walking all keys and deleting every other"),
            Row::Pop => (Quartered, Popped, "taking the first and the last key in turn"),
            Row::Compact => (Popped, Compacted, "compaction and defragmentation after those"),
            Row::AscendingLoad => (Empty, Loaded, "a load of ascending keys, in one transaction"),
            Row::AscendingRange => (Loaded, Loaded, "ranges of N, after a load of ascending keys"),
            Row::AscendingGet => (Loaded, Loaded, "random gets, after a load of ascending keys"),
            Row::AscendingCommit1Mib => {
                (Overwritten, Overwritten, "2 threads, commits of 1 MiB, after a load of ascending keys")
            }
            Row::OpenAfterKill => (Overwritten, Overwritten, "opening after a kill"),
            Row::Updates => (Overwritten, Updated, "steady random updates, after a load of ascending keys"),
            Row::UpdatedRange => (Updated, Updated, "ranges of N, after steady updates"),
            Row::UpdatedGet => (Updated, Updated, "random gets, after steady updates"),
            Row::Scan => (Loaded, Loaded, "ranges of N, after a load in many commits"),
            Row::Commit64 => (Overwritten, Overwritten, "commits of 64 updates"),
        }
    }

    pub fn stage_before(self) -> Stage {
        self.definition().0
    }

    pub fn stage_after(self) -> Stage {
        self.definition().1
    }

    pub fn title(self, range_keys: usize) -> String {
        self.definition().2.replace('N', &range_keys.to_string())
    }

    /// Whether the row runs without `--rows`.
    pub fn is_default(self) -> bool {
        (Row::Load..=Row::AscendingRange).contains(&self) || self.dataset() == Dataset::Pods
    }

    pub fn dataset(self) -> Dataset {
        match self {
            _ if self < Row::AscendingLoad => Dataset::Random,
            _ if self < Row::Scan => Dataset::Ascending,
            _ => Dataset::Pods,
        }
    }

    pub fn writes(self) -> bool {
        self.stage_after() != self.stage_before() || self.stage_before() == Stage::Overwritten
    }

    pub fn has_many_commits(self) -> bool {
        (self.stage_after() == Stage::Grown || self.stage_before() == Stage::Overwritten)
            && self != Row::OpenAfterKill
    }

    /// Whether the row gets or puts the value of each key that it counts.
    pub fn transfers_values(self) -> bool {
        !(Row::DeleteRandom..=Row::Compact).contains(&self) && self != Row::OpenAfterKill
    }

    /// A row of one transaction ignores it.
    pub fn default_duration(self) -> Duration {
        Duration::from_secs(match self {
            Row::Updates => 160,
            Row::Commit64 => 60,
            Row::AscendingCommit1Mib | Row::OpenAfterKill => 20,
            _ => 5,
        })
    }
}

/// What has happened to a directory. Only loading it again leads back to an earlier stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Stage {
    Empty,
    /// With two keys in each range of `Row::ReplaceRanges`.
    Replaced,
    Loaded,
    /// With as many new keys as the store could put in its turn.
    Grown,
    Halved,
    Quartered,
    Popped,
    Compacted,
    /// Loaded, and possibly updated since.
    Overwritten,
    /// `Row::Updates` has run to its end. It counts as `Overwritten` too.
    Updated,
}

impl Stage {
    /// How many of the loaded keys the store has.
    pub fn keys(self, loaded: u64) -> u64 {
        match self {
            Stage::Empty => 0,
            Stage::Replaced => loaded / 2 * 2,
            Stage::Loaded | Stage::Grown | Stage::Overwritten | Stage::Updated => loaded,
            Stage::Halved => loaded.div_ceil(2),
            Stage::Quartered => loaded.div_ceil(4),
            Stage::Popped | Stage::Compacted => loaded.div_ceil(4) - loaded / 10,
        }
    }
}
