//! The types that all phases of `graven-disk qualify` share.

use std::time::Duration;

use measure::{Stop, WorkDir};

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Cost {
    pub(crate) written: u64,
    pub(crate) peak_bytes: u64,
    /// The approximate duration on an ordinary disk.
    pub(crate) time: Duration,
}

#[derive(Clone, Debug)]
pub(crate) struct Settings {
    /// Multiplies the durations of all phases. The default is 1.
    pub(crate) scale: f64,
    /// Whether the run is only a smoke test.
    pub(crate) quick: bool,
    /// How the log makes appends durable.
    pub(crate) method: wal::Method,
    pub(crate) thresholds: Thresholds,
}

/// The user's limits from `--p99`, `--p999` and `--puts`.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Thresholds {
    pub(crate) p99: Option<Duration>,
    pub(crate) p999: Option<Duration>,
    pub(crate) puts: Option<u64>,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings { scale: 1.0, quick: false, method: wal::Method::Auto, thresholds: Thresholds::default() }
    }
}

impl Settings {
    /// Scales a duration of the default run.
    pub(crate) fn scaled(&self, time: Duration) -> Duration {
        time.mul_f64(self.scale)
    }
}

pub(crate) struct Context {
    pub(crate) settings: Settings,
    pub(crate) stop: Stop,
    /// The only directory that phases write to. It is removed at the end.
    pub(crate) dir: WorkDir,
}
