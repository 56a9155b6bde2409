//! The values that one seed gives to all thresholds, and the count of the paths that were taken with them.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::Row;

/// One threshold in this many keeps its real value, so that the paths below it meet the others too.
const REAL_ONE_IN: u64 = 5;

/// Small values for the thresholds of all crates. The threads and jobs of `threads` inherit it.
#[derive(Clone)]
pub struct Draw(Arc<DrawState>);

#[derive(Default)]
struct DrawState {
    /// Without one, all thresholds keep their real values.
    seed: Option<u64>,
    /// These keep their real values with any seed.
    unshrunk: Vec<Row>,
    planted: Option<Row>,
    uses: Mutex<BTreeMap<&'static str, Uses>>,
}

#[derive(Clone, Copy, Default)]
struct Uses {
    all: u64,
    with_bug: u64,
}

/// Whether a `crossed!` holds a bug.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Site {
    Plain,
    WithBug,
}

thread_local! {
    static CURRENT: RefCell<Option<Draw>> = RefCell::new(from_environment());
}

/// `GRAVEN_TEST_THRESHOLDS` has the seed for a whole process.
fn from_environment() -> Option<Draw> {
    let seed = std::env::var("GRAVEN_TEST_THRESHOLDS").ok()?;
    Some(Draw::new(seed.parse().expect("GRAVEN_TEST_THRESHOLDS is a number")))
}

impl Draw {
    /// Equal seeds give equal values.
    pub fn new(seed: u64) -> Draw {
        Draw::except(seed, Vec::new())
    }

    /// As [`Draw::new`], but the `unshrunk` rows keep their real values.
    pub fn except(seed: u64, unshrunk: Vec<Row>) -> Draw {
        Draw(Arc::new(DrawState { seed: Some(seed), unshrunk, ..DrawState::default() }))
    }

    /// Only counts the paths.
    pub fn real() -> Draw {
        Draw(Arc::default())
    }

    /// As [`Draw::new`], and the path behind `row` runs its bug.
    pub fn with_bug(seed: u64, row: Row) -> Draw {
        Draw(Arc::new(DrawState { seed: Some(seed), planted: Some(row), ..DrawState::default() }))
    }

    /// Runs `work` with these values.
    pub fn run<T>(&self, work: impl FnOnce() -> T) -> T {
        run_with(Some(self.clone()), work)
    }

    /// How often the path behind `row` was taken.
    pub fn uses(&self, row: Row) -> u64 {
        self.counted(row).all
    }

    /// Whether a bug that is planted behind `row` would have run.
    pub fn has_reached_bug(&self, row: Row) -> bool {
        self.counted(row).with_bug > 0
    }

    fn counted(&self, row: Row) -> Uses {
        lock(&self.0.uses).get(row.name).copied().unwrap_or_default()
    }

    /// Each power of two in the range is equally likely.
    fn value_of(&self, row: &Row) -> Option<u64> {
        let choice = mix(mix(self.0.seed?) ^ row.hash);
        if choice.is_multiple_of(REAL_ONE_IN) || self.0.unshrunk.contains(row) {
            return None;
        }
        let bits = |value: u64| u64::from(value.bit_width());
        let width = bits(row.min) + mix(choice) % (bits(row.max) - bits(row.min) + 1);
        let highest = u64::MAX.unbounded_shr(u64::BITS - width as u32);
        let (min, max) = (highest.div_ceil(2).max(row.min), highest.min(row.max));
        Some(min + mix(!choice) % (max - min + 1))
    }
}

/// A planted bug may poison a lock.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The output function of SplitMix64.
fn mix(value: u64) -> u64 {
    let value = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

/// A thread that is ending has no draw.
fn with_current<T>(read: impl FnOnce(&Draw) -> T) -> Option<T> {
    CURRENT.try_with(|current| current.borrow().as_ref().map(read)).ok().flatten()
}

pub(super) fn current() -> Option<Draw> {
    with_current(Draw::clone)
}

// Tests optimize this crate. Inlined into an unoptimized one, the access would be a chain of calls.
#[inline(never)]
pub(super) fn value_of(row: &Row) -> Option<u64> {
    with_current(|draw| draw.value_of(row)).flatten()
}

/// Returns whether the bug behind `row` is planted.
#[inline(never)]
pub(super) fn count_use(row: &Row, site: Site) -> bool {
    let count = |draw: &Draw| {
        let mut uses = lock(&draw.0.uses);
        let uses = uses.entry(row.name).or_default();
        uses.all += 1;
        uses.with_bug += u64::from(site == Site::WithBug);
        draw.0.planted == Some(*row)
    };
    with_current(count).unwrap_or(false)
}

pub(super) fn run_with<T>(draw: Option<Draw>, work: impl FnOnce() -> T) -> T {
    /// It also restores the previous draw after a panic, which a planted bug may cause.
    struct Restore(Option<Draw>);

    impl Drop for Restore {
        fn drop(&mut self) {
            let _ = CURRENT.try_with(|current| current.replace(self.0.take()));
        }
    }

    let _restore = Restore(CURRENT.try_with(|current| current.replace(draw)).ok().flatten());
    work()
}
