//! Retentions that compact, and the history that a store must keep under them.
//!
//! The store's own thread compacts too, so the model cannot predict the oldest revision. It checks that the retention
//! allows each one that it sees.

use graven::{Options, Retention, Store};

use super::Test;
use super::naive::{Range, Record};

/// More than a change counts besides its key and its values.
const CHANGE_OVERHEAD_BYTES: usize = 256;

/// It is the same in all runs of a seed, because a store remembers its retention.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct History {
    kept: Kept,
    /// Instead of `MAX_HELD_BYTES`. A larger exclusive write may be a direct load.
    pub(super) max_held_bytes: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Kept {
    /// The options of each run name a retention that never compacts.
    #[default]
    All,
    ByDefault,
    Named(Retention),
}

impl History {
    /// The seeds take turns, so that a few of them have every retention.
    pub(super) fn of_seed(seed: u64) -> History {
        let round = seed / 7;
        let in_some_rounds = round.is_multiple_of(2).then_some(500);
        let (kept, max_held_bytes) = match seed % 7 {
            1 => (Kept::ByDefault, Some(1)),
            2 => (Kept::Named(Retention::Revisions(2 + round % 6)), None),
            3 => (Kept::Named(Retention::None), in_some_rounds),
            4 => (Kept::Named(Retention::Bytes(2000 << (round % 3))), in_some_rounds),
            5 => (Kept::ByDefault, in_some_rounds),
            _ => (Kept::All, None),
        };
        History { kept, max_held_bytes }
    }

    /// Whether only the calls compact.
    pub(super) fn is_whole(self) -> bool {
        self.kept == Kept::All
    }

    /// `whole` is a retention that never compacts.
    pub(super) fn apply(self, options: Options, whole: Retention) -> Options {
        let options = options.member_options(|member| {
            if let Some(bytes) = self.max_held_bytes {
                member.max_held_bytes = bytes;
                // A direct load must fill a segment.
                member.base_shape = engine::BaseShape::TINY;
            }
        });
        match self.kept {
            Kept::All => options.retention(whole),
            Kept::ByDefault => options,
            Kept::Named(retention) => options.retention(retention),
        }
    }
}

impl Test<'_> {
    pub(super) fn follow_retention(&mut self, store: &Store) {
        let oldest = store.oldest_revision().unwrap();
        self.check_oldest(oldest);
        self.model.oldest = oldest;
    }

    /// Watchers and feeds usually keep the retention from compacting as far as it wants.
    pub(super) fn write_without_holds(&mut self, store: &Store) {
        self.watches.clear();
        self.remove_feed(store);
        for _ in 0..10 {
            self.write_one(store);
            self.follow_retention(store);
        }
    }

    /// Asserts that the store may have this oldest revision.
    #[track_caller]
    pub(super) fn check_oldest(&self, oldest: i64) {
        let (known, current) = (self.model.oldest, self.model.revision());
        assert!((known..=current).contains(&oldest), "{oldest} is not within {known}..={current}");
        let is_allowed = || match self.history.kept {
            Kept::All => false,
            Kept::Named(Retention::Revisions(kept)) => {
                self.model.ordinal(current) - self.model.ordinal(oldest) >= kept.cast_signed()
            }
            Kept::Named(Retention::Bytes(kept)) => self.changed_bytes_after(oldest - 1) as u64 >= kept,
            Kept::ByDefault | Kept::Named(_) => true,
        };
        assert!(oldest == known || is_allowed(), "compacted at {oldest} of {current}");
    }

    /// A high estimate of what the retention counts.
    fn changed_bytes_after(&self, mut after: i64) -> usize {
        let value_bytes = |record: Option<Record>| record.map_or(0, |record| record.value.len());
        let mut bytes = 0;
        while let Some((revision, changes)) = self.model.next_changes(&Range::ALL, after) {
            for (key, old, new) in changes {
                bytes += 3 * key.len() + value_bytes(old) + value_bytes(new) + CHANGE_OVERHEAD_BYTES;
            }
            after = revision;
        }
        bytes
    }
}
