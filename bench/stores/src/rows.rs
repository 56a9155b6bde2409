//! The rows of the table: what each needs in a store, and what it leaves there.

use std::time::Duration;

use crate::data::Dataset;
use crate::directory::Stage;

/// The rows run in this order, so that each finds what an earlier one has left.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Row {
    /// One transaction deletes a range and puts two keys in it, for half as many ranges as --keys. Only Graven and redb
    ReplaceRanges,
    /// One transaction puts all keys in random order
    Load,
    /// Random gets after `load`
    LoadedGet,
    /// Ranges of --range-keys from a random key, after `load`
    Range,
    /// The same in a write transaction
    TransactionRange,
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
    /// The same with 64 keys in each call. A store without such a call uses its gets
    AscendingGetMany,
    /// Only prepares the next rows: one update of each key, in random order
    #[value(hide = true)]
    Age,
    /// Ranges of --range-keys after `ascending-load` and one update of each key, in random order
    AgedRange,
    /// Random gets in that store
    AgedGet,
    /// Commits of 64 random updates after `ascending-load`
    #[value(name = "ascending-commit-64")]
    AscendingCommit64,
    /// Two threads commit about 1 MiB of random updates at a time, after `ascending-load`
    #[value(name = "ascending-commit-1mib")]
    AscendingCommit1Mib,
    /// Opening after the process of `ascending-commit-64` is killed. The rate counts all keys of the store
    OpenAfterKill,
    /// --threads commit --commit-keys random updates at a time, after `ascending-load`. The rate leaves out the first
    /// quarter of the time
    Updates,
    /// Ranges of --range-keys after `updates`
    UpdatedRange,
    /// Random gets after `updates`
    UpdatedGet,

    /// Random gets. This row and all below have pods' names as keys, loaded in many commits
    Get,
    /// Ranges of --range-keys
    Scan,
    #[value(name = "scan-100")]
    Scan100,
    #[value(name = "scan-10000")]
    Scan10000,
    MaintainedGet,
    #[value(name = "maintained-scan-100")]
    MaintainedScan100,
    #[value(name = "maintained-scan-10000")]
    MaintainedScan10000,
    /// Commits of one update
    #[value(name = "commit-1")]
    Commit1,
    /// Commits of 64 updates
    #[value(name = "commit-64")]
    Commit64,
    #[value(name = "threads-64")]
    Threads64,
    #[value(name = "transactions-32")]
    Transactions32,
    #[value(name = "hot-transactions-32")]
    HotTransactions32,
}

impl Row {
    /// Whether the row runs without `--rows`.
    pub fn is_default(self) -> bool {
        (Row::Load..=Row::AscendingRange).contains(&self) || matches!(self, Row::Scan | Row::Commit64)
    }

    pub fn title(self, range_keys: usize) -> String {
        match self {
            Row::ReplaceRanges => "a range deletion for every two puts, in one transaction".into(),
            Row::Load => "a load in random order, in one transaction".into(),
            Row::LoadedGet => "random gets".into(),
            Row::Range => format!("ranges of {range_keys}, after a load in random order"),
            Row::TransactionRange => format!("ranges of {range_keys}, in a write transaction"),
            Row::Insert1000 => "commits of 1,000 new keys".into(),
            Row::Insert1 => "commits of one new key".into(),
            Row::DeleteRandom => "deleting half of the keys at random".into(),
            Row::DeleteAlternate => "walking all keys and deleting every other".into(),
            Row::Pop => "taking the first and the last key in turn".into(),
            Row::Compact => "compaction and defragmentation after those".into(),
            Row::AscendingLoad => "a load of ascending keys, in one transaction".into(),
            Row::AscendingRange => format!("ranges of {range_keys}, after a load of ascending keys"),
            Row::AscendingGet => "random gets, after a load of ascending keys".into(),
            Row::AscendingGetMany => "random gets, 64 at a time, after a load of ascending keys".into(),
            Row::Age => "one update of each key, in random order".into(),
            Row::AgedRange => format!("ranges of {range_keys}, after random updates"),
            Row::AgedGet => "random gets, after random updates".into(),
            Row::AscendingCommit64 => "commits of 64 updates, after a load of ascending keys".into(),
            Row::AscendingCommit1Mib => "2 threads, commits of 1 MiB, after a load of ascending keys".into(),
            Row::OpenAfterKill => "opening after a kill".into(),
            Row::Updates => "steady random updates, after a load of ascending keys".into(),
            Row::UpdatedRange => format!("ranges of {range_keys}, after steady updates"),
            Row::UpdatedGet => "random gets, after steady updates".into(),
            Row::Get => "random gets, after a load in many commits".into(),
            Row::Scan => format!("ranges of {range_keys}, after a load in many commits"),
            Row::Scan100 => "scans of 100".into(),
            Row::Scan10000 => "scans of 10,000".into(),
            Row::MaintainedGet => "random gets, after maintenance".into(),
            Row::MaintainedScan100 => "scans of 100, after maintenance".into(),
            Row::MaintainedScan10000 => "scans of 10,000, after maintenance".into(),
            Row::Commit1 => "commits of one update".into(),
            Row::Commit64 => "commits of 64 updates".into(),
            Row::Threads64 => "64 threads, one update each".into(),
            Row::Transactions32 => "32 threads, read-modify-write of a random key".into(),
            Row::HotTransactions32 => "32 threads, read-modify-write of one key".into(),
        }
    }

    pub fn dataset(self) -> Dataset {
        match self {
            _ if self < Row::AscendingLoad => Dataset::Random,
            _ if self < Row::Get => Dataset::Ascending,
            _ => Dataset::Pods,
        }
    }

    /// Whether the row runs once for each value of `--range-keys`.
    pub fn has_range_keys(self) -> bool {
        matches!(
            self,
            Row::Range
                | Row::TransactionRange
                | Row::AscendingRange
                | Row::AgedRange
                | Row::UpdatedRange
                | Row::Scan
        )
    }

    pub fn stage_before(self) -> Stage {
        match self {
            Row::ReplaceRanges | Row::Load | Row::AscendingLoad => Stage::Empty,
            Row::LoadedGet | Row::Range | Row::TransactionRange => Stage::Loaded,
            Row::AscendingRange | Row::AscendingGet | Row::AscendingGetMany | Row::Age => Stage::Loaded,
            Row::AgedRange | Row::AgedGet => Stage::Aged,
            Row::Insert1000 | Row::Insert1 | Row::DeleteRandom => Stage::Loaded,
            Row::DeleteAlternate => Stage::Halved,
            Row::Pop => Stage::Quartered,
            Row::Compact => Stage::Popped,
            Row::Get | Row::Scan | Row::Scan100 | Row::Scan10000 => Stage::Loaded,
            Row::MaintainedGet | Row::MaintainedScan100 | Row::MaintainedScan10000 => Stage::Maintained,
            Row::Commit1 | Row::Commit64 | Row::AscendingCommit64 => Stage::Overwritten,
            Row::AscendingCommit1Mib | Row::OpenAfterKill | Row::Updates => Stage::Overwritten,
            Row::UpdatedRange | Row::UpdatedGet => Stage::Updated,
            Row::Threads64 | Row::Transactions32 | Row::HotTransactions32 => Stage::Overwritten,
        }
    }

    pub fn stage_after(self) -> Stage {
        match self {
            Row::ReplaceRanges => Stage::Replaced,
            Row::Load | Row::AscendingLoad => Stage::Loaded,
            Row::Insert1000 | Row::Insert1 => Stage::Grown,
            Row::DeleteRandom => Stage::Halved,
            Row::DeleteAlternate => Stage::Quartered,
            Row::Pop => Stage::Popped,
            Row::Compact => Stage::Compacted,
            Row::Age => Stage::Aged,
            Row::Updates => Stage::Updated,
            _ => self.stage_before(),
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
        !matches!(
            self,
            Row::DeleteRandom | Row::DeleteAlternate | Row::Pop | Row::Compact | Row::OpenAfterKill
        )
    }

    /// A row of one transaction ignores it.
    pub fn default_duration(self) -> Duration {
        Duration::from_secs(match self {
            Row::Updates => 160,
            Row::Commit64 | Row::AscendingCommit64 => 60,
            Row::AscendingCommit1Mib | Row::OpenAfterKill => 20,
            _ => 5,
        })
    }
}
