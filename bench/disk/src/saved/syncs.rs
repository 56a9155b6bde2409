//! What a saved result says about the latency of syncs.

/// A figure is known only to be within these bounds, in microseconds.
pub(super) type Bounds = [f64; 2];

/// The syncs of one job of fio, or of one member.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Syncs {
    pub(super) count: Option<f64>,
    pub(super) p50_us: Bounds,
    pub(super) p99_us: Bounds,
    /// The p99 of the time that a new write waits for the sync in progress.
    pub(super) wait_us: Bounds,
    /// The longest sync took at least this long.
    pub(super) longest_us: f64,
}
