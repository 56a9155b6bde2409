//! The flags of `snapshot`.

use std::time::Duration;

use clap::Args;

use super::super::arguments::{parse_duration_or_zero, rate};

/// Snapshot streams, optionally with concurrent puts.
#[derive(Args, Clone, Debug)]
pub(crate) struct SnapshotArguments {
    /// The number of concurrent snapshots, each on its own connection. A new one starts when one ends.
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub(crate) streams: u32,
    /// Also send this many puts per second, on separate --connections, to show how snapshots affect them.
    #[arg(long, value_name = "PER_SECOND", value_parser = rate)]
    pub(crate) puts: Option<f64>,
    /// With --puts: how long the puts run alone before the first snapshot.
    #[arg(long, value_name = "TIME", value_parser = parse_duration_or_zero, default_value = "3s")]
    pub(crate) alone: Duration,
}
