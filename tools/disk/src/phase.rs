//! What a phase of `graven-disk qualify` is, and what it works with.

use std::time::Duration;

use measure::{Stop, WorkDir};

/// What a phase takes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Cost {
    /// Bytes written, in sum.
    pub(crate) written: u64,
    /// Bytes that its files take at one time.
    pub(crate) at_once: u64,
    /// About how long, on an ordinary disk.
    pub(crate) time: Duration,
}

/// What the phases are told.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    /// Times of the phases are multiplied with this; 1 by default.
    pub(crate) scale: f64,
    /// Whether the figures only have to show that everything works.
    pub(crate) quick: bool,
    /// How the log makes appends durable.
    pub(crate) method: wal::Method,
    /// Bounds that the user gave.
    pub(crate) thresholds: Thresholds,
}

/// The user's own bounds; none where nothing was given.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Thresholds {
    pub(crate) p99: Option<Duration>,
    pub(crate) p999: Option<Duration>,
    /// Puts a second.
    pub(crate) puts: Option<u64>,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings { scale: 1.0, quick: false, method: wal::Method::Auto, thresholds: Thresholds::default() }
    }
}

impl Settings {
    /// A time of the default run, in this one.
    pub(crate) fn scaled(&self, time: Duration) -> Duration {
        time.mul_f64(self.scale)
    }
}

/// The inputs that all phases share.
pub(crate) struct Context {
    pub(crate) settings: Settings,
    pub(crate) stop: Stop,
    /// The only directory that phases write to. It is removed at the end.
    pub(crate) dir: WorkDir,
}
