//! Sizes, counts and shares that choose a path through the code.
//!
//! A path that needs a gigabyte is one that no model takes. So each crate lists its thresholds in one table, and a model
//! runs each seed under a `Draw`, which replaces them with small random values. The path behind a threshold is marked
//! with [`crossed!`](crate::crossed). That line counts the uses of the path, and holds a bug that a test can plant.
//!
//! ```text
//! base::thresholds! {
//!     /// A write that has put this many bytes bypasses the young layer.
//!     DIRECT_LOAD_BYTES: u64 = 1 << 30, shrunk = 4 << 10..=256 << 10;
//! }
//!
//! if written > DIRECT_LOAD_BYTES.get() {
//!     crossed!(DIRECT_LOAD_BYTES, return Ok(()));
//!     ...
//! }
//! ```
//!
//! Only dev-dependencies enable the feature `planting`. Without it a threshold is a constant, and `crossed!` is no code.

#[cfg(feature = "planting")]
mod draw;
#[cfg(feature = "planting")]
mod paths;

#[cfg(feature = "planting")]
pub use draw::Draw;
#[cfg(feature = "planting")]
pub use paths::Paths;

pub use crate::crossed;

/// Declares a crate's thresholds, and `TABLE`, which lists them. `shrunk` has the values that a model may draw.
#[macro_export]
macro_rules! thresholds {
    ($($(#[$attribute:meta])* $name:ident: $type:ty = $value:expr, shrunk = $shrunk:expr;)*) => {
        $($(#[$attribute])*
        pub const $name: $crate::thresholds::Threshold<$type> = $crate::thresholds::Threshold::new(
            concat!(env!("CARGO_CRATE_NAME"), "::", stringify!($name)),
            $value,
            $shrunk,
        );)*

        /// All thresholds of this crate.
        pub const TABLE: &[$crate::thresholds::Row] = &[$($name.row()),*];
    };
}

/// Marks the path that a threshold has chosen, and counts its use. The second argument is a bug, in either form of
/// [`fault!`](crate::fault), which runs only if a test has planted it. Leave it out only if the path cannot change a result.
#[macro_export]
macro_rules! crossed {
    ($threshold:expr) => {
        $threshold.row().count_use();
    };
    ($threshold:expr, let $variable:ident = $wrong:expr) => {
        let $variable = if $threshold.row().count_use_with_bug() { $wrong } else { $variable };
    };
    ($threshold:expr, $wrong:expr) => {
        if $threshold.row().count_use_with_bug() {
            $wrong;
        }
    };
}

/// An integer that chooses a path. A share is a percentage or a divisor.
#[derive(Clone, Copy, Debug)]
pub struct Threshold<T> {
    row: Row,
    real: T,
}

/// What a model knows of a threshold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Row {
    /// With the name of its crate, as in `engine::DIRECT_LOAD_BYTES`.
    pub name: &'static str,
    hash: u64,
    min: u64,
    max: u64,
}

impl<T: Copy + TryFrom<u64>> Threshold<T> {
    /// For [`thresholds!`](crate::thresholds!).
    pub const fn new(name: &'static str, real: T, shrunk: std::ops::RangeInclusive<u64>) -> Threshold<T> {
        let (min, max) = (*shrunk.start(), *shrunk.end());
        assert!(min <= max && max < u64::MAX);
        Threshold { row: Row { name, hash: hash(name), min, max }, real }
    }

    /// The value in effect. It does not change during a test, in any thread that works for that test.
    #[inline(always)]
    pub fn get(&self) -> T {
        #[cfg(feature = "planting")]
        if let Some(shrunk) = draw::value_of(&self.row) {
            return T::try_from(shrunk).ok().expect("the shrunk values fit the threshold's type");
        }
        self.real
    }

    /// The value outside of models, for constants that depend on it.
    pub const fn real(&self) -> T {
        self.real
    }

    /// Its row in the table.
    pub const fn row(&self) -> Row {
        self.row
    }
}

impl Row {
    /// For [`crossed!`](crate::crossed).
    #[inline(always)]
    pub fn count_use(&self) {
        #[cfg(feature = "planting")]
        draw::count_use(self, draw::Site::Plain);
    }

    /// For [`crossed!`](crate::crossed). Returns whether the path's bug is planted.
    #[inline(always)]
    pub fn count_use_with_bug(&self) -> bool {
        cfg_select! {
            feature = "planting" => draw::count_use(self, draw::Site::WithBug),
            _ => false,
        }
    }
}

/// Makes `work` use the calling thread's thresholds, on whichever thread it runs.
#[inline(always)]
pub fn inherited<T>(work: impl FnOnce() -> T) -> impl FnOnce() -> T {
    cfg_select! {
        feature = "planting" => {
            let draw = draw::current();
            move || draw::run_with(draw, work)
        }
        _ => work,
    }
}

/// FNV-1a. A threshold's value depends on its name, so a new row changes no other value of a seed.
const fn hash(name: &str) -> u64 {
    let (mut hash, mut at) = (0xcbf2_9ce4_8422_2325_u64, 0);
    while at < name.len() {
        hash = (hash ^ name.as_bytes()[at] as u64).wrapping_mul(0x0100_0000_01b3);
        at += 1;
    }
    hash
}
