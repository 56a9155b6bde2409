//! The sorted base: each key's newest state from before the compact revision, in key order, with its value.
//!
//! The buckets `keys` and `revisions` are the *young layer*. They have the history since the compact revision, and what
//! the *sweep* has not yet moved to the base. So old values are never read in the order of their revisions: not by a
//! range, and not by a compaction.
//!
//! ```text
//!   young layer    heads and records, newest of all
//!                 ---------------------------------------------------------------
//!                  | delta run  |                       | delta run |
//!   base           | delta run  | delta run             | delta run |
//!                  | base run   | base run              | base run  | base run
//!   partitions       ""           "f"                     "m"         "t"
//! ```
//!
//! The keys are divided into *partitions* of a few MiB. A partition has a *base run* and a few *delta runs*, each of which
//! is a sorted list of *entries*. A *step* of the sweep visits one partition. It writes the partition's young keys as a new
//! delta, and removes their heads. Once the deltas have brought half the size of the base run, a step *folds* all runs
//! into one instead. In a *rotation* each partition has one step. An extent that every partition has passed is deleted.
//!
//! # Reads
//!
//! A read at a revision asks the young layer first. If that has no record of the key at or below the revision, the newest
//! entry decides. The runs need no history, because no revision below the compact one can be read.
//!
//! Each head and each entry says whether it *shadows* a live key of the layers below it. So a count adds up the layers.
//!
//! # Blind puts
//!
//! A put needs the key's create revision and version, which may cost a read of the device. A *blind* put omits that
//! lookup, and numbers the key as if it were new. Whatever meets the key's older entry corrects the numbers
//! ([`entry::Entry::over`]), so every reader gets the exact ones. A count must look up each such key.
//!
//! # Crash safety
//!
//! The base is in the same tree as the young layer. A step's runs, its partitions and the removal of its heads are one
//! change of the working state, so a checkpoint has all of them or none. Each partition stores how far it is swept, and a
//! restart continues with the oldest. `btree::space::lent_pages` explains how the runs reach the file before that.
//!
//! | file | job |
//! |---|---|
//! | `entry`, `run`, `partition` | the formats, and reading them |
//! | `lookup`, `cursor`, `count` | gets, ranges and counts |
//! | `tables`, `run_table`, `range_table`, `key_hints` | the tables in memory, which serve most gets and ranges |
//! | `deleted` | passing many deleted keys at once |
//! | `young`, `step` | a step, on any thread |
//! | `sweep`, `install`, `extents` | the writer's part: choosing a step, storing its result, deleting extents |
//! | `store_calls` | the methods of `Store` that call the writer's part |
//! | `load` | the puts of a very large write, which skip the young layer |
//! | `layers` | both layers as they are stored, for exports, sizes and checks |
//! | `range_sizes` | the sizes of a range, from the sums of the runs and a sample of the changes |
//! | `room` | the sweep on a full disk |
//! | `rewrite` | erasing, and changing the compression of values |
//! | `upgrade` | opening a store of a release that had no base |
//! | `invariants`, `audit` | checking the result of a step, and all that is stored |

mod audit;
mod count;
pub(super) mod cursor;
mod deleted;
pub(super) mod entry;
mod extents;
mod install;
mod invariants;
mod key_hints;
pub(super) mod layers;
mod load;
mod lookup;
mod partition;
mod range_sizes;
mod range_table;
mod rewrite;
mod room;
mod run;
mod run_table;
mod step;
mod store_calls;
mod sweep;
mod tables;
#[cfg(test)]
mod tests;
mod upgrade;
mod young;

pub(super) use install::Recoded;
pub(super) use load::DirectLoad;
pub(crate) use lookup::Numbers;
pub(super) use room::copied_key_bytes;
pub use step::{SweepStep, Swept};
pub use sweep::BaseShape;
pub(crate) use sweep::{Sweep, SweepPace, SweepPurpose};
pub(super) use tables::Probe;
pub(crate) use tables::{Tables, WorkingTables};

use crate::mvcc::Revision;
use crate::mvcc::reserve::LongestKeys;

/// The counters of the base, which are part of the store's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BaseState {
    /// The history is complete from this main revision on, and the sweep moves only older records.
    pub(crate) history_from: i64,
    /// The extents have no record below this revision, except those that entries refer to.
    pub(crate) floor: Revision,
    /// The main revision of the last blind put, or 0.
    pub(crate) last_blind_put: i64,
    pub(crate) next_run: u64,
    pub(crate) longest_keys: LongestKeys,
    /// The sum of [`copied_key_bytes`] over the heads.
    pub(crate) copied_key_bytes: u64,
    /// See [`Contents::replaced_bytes`](crate::Contents::replaced_bytes).
    pub(crate) replaced_bytes: u64,
    /// The size of all entries before compression. A key counts in each run that has it.
    pub(crate) data_bytes: u64,
    /// The part of `data_bytes` that compression saves.
    pub(crate) saved_bytes: u64,
}

impl BaseState {
    pub(crate) const EMPTY: BaseState = BaseState {
        history_from: 0,
        floor: Revision { main: 0, sub: 0 },
        last_blind_put: 0,
        next_run: 0,
        longest_keys: LongestKeys { pages: 0, count: 0 },
        copied_key_bytes: 0,
        replaced_bytes: 0,
        data_bytes: 0,
        saved_bytes: 0,
    };

    /// The sweep is finished when it has passed this revision.
    pub(crate) fn limit(&self) -> Revision {
        Revision::new(self.history_from, 0)
    }

    pub(crate) fn is_swept(&self) -> bool {
        self.floor >= self.limit()
    }
}
