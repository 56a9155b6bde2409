//! The flags of `storage`, and the sizes derived from them.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use engine::CheckpointPolicy;
use graven::{Options, Retention};

use crate::measure::WalMethod;

/// Options of `graven-bench storage`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Arguments {
    /// A directory on the disk to measure. Only a new subdirectory is written to, and it is removed at the end.
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub(crate) dir: PathBuf,
    /// Measure only this row; may be given several times. See the list of rows below.
    #[arg(long, value_name = "ROW")]
    pub(crate) only: Vec<String>,
    /// Use small sizes and short rounds, as a smoke test. The results are meaningless.
    #[arg(long)]
    pub(crate) quick: bool,
    /// The number of rounds for rows that repeat (default: 5; with --quick 1).
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=99))]
    pub(crate) rounds: Option<u16>,
    /// Also write the results to FILE after each row.
    #[arg(long, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,
    /// Keep the rows that the --json file already has, and measure the others.
    #[arg(long, requires = "json")]
    pub(crate) resume: bool,
    /// How WAL appends are made durable.
    #[arg(long, value_enum, default_value_t)]
    pub(crate) wal_method: WalMethod,
    /// The graven binary whose memory is measured. Without it that row is skipped.
    #[arg(long, value_name = "PATH")]
    pub(crate) server: Option<PathBuf>,
    /// Size of the large data set in GB (10^9 bytes of values).
    #[arg(long, value_name = "GB", default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..=4096))]
    pub(crate) large_gb: u64,
    /// Size of the file that is defragmented in MB (10^6 bytes of values; default: 4000, with --quick 24).
    #[arg(long, value_name = "MB", value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    pub(crate) defragment_mb: Option<u64>,
    /// Seconds of load before a row's compaction or defragmentation begins (default: 60).
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=3600))]
    pub(crate) before: Option<u64>,
}

/// The data sizes and durations of all rows.
#[derive(Clone, Debug)]
pub(crate) struct Sizes {
    pub(crate) rounds: usize,
    /// The number of rounds for rows whose rounds are slow.
    pub(crate) long_rounds: usize,
    /// The duration of one round of a throughput measurement.
    pub(crate) round: Duration,
    /// The duration of one baseline probe.
    pub(crate) probe: Duration,
    pub(crate) baseline_bytes: u64,
    pub(crate) segment_bytes: u64,
    /// The amount of changes that triggers a checkpoint.
    pub(crate) dirty_bytes: usize,
    /// The key count for goals that say one million.
    pub(crate) million: u64,
    /// The key count for goals that say ten million.
    pub(crate) ten_million: u64,
    /// How long the load runs before a compaction or defragmentation.
    pub(crate) minute: Duration,
    /// The idle time before the server's memory is read. It is longer than the checkpoint interval.
    pub(crate) idle: Duration,
    /// The number of overwrites and of keys in the `file-size` row.
    pub(crate) overwrites: u64,
    pub(crate) overwritten_keys: u64,
    /// Bytes of values in the file that is defragmented.
    pub(crate) defragment_bytes: u64,
    /// Bytes of values in the small and in the large data set.
    pub(crate) small_set_bytes: u64,
    pub(crate) large_set_bytes: u64,
}

const GB: u64 = 1_000_000_000;

impl Sizes {
    pub(crate) fn of(arguments: &Arguments) -> Sizes {
        let mut sizes = if arguments.quick { Sizes::quick() } else { Sizes::full(arguments.large_gb) };
        if let Some(rounds) = arguments.rounds {
            sizes.rounds = rounds.into();
            sizes.long_rounds = rounds.into();
        }
        if let Some(mb) = arguments.defragment_mb {
            sizes.defragment_bytes = mb * 1_000_000;
        }
        if let Some(seconds) = arguments.before {
            sizes.minute = Duration::from_secs(seconds);
        }
        sizes
    }

    /// The sizes without overrides, for a child process.
    pub(crate) fn plain(quick: bool) -> Sizes {
        if quick { Sizes::quick() } else { Sizes::full(1) }
    }

    fn full(large_gb: u64) -> Sizes {
        Sizes {
            rounds: 5,
            long_rounds: 3,
            round: Duration::from_secs(3),
            probe: Duration::from_millis(500),
            baseline_bytes: 64 << 20,
            segment_bytes: 64 << 20,
            dirty_bytes: CheckpointPolicy::dirty_bytes_for(crate::measure::machine::memory_bytes()),
            million: 1_000_000,
            ten_million: 10_000_000,
            minute: Duration::from_secs(60),
            idle: Duration::from_secs(75),
            overwrites: 10_000_000,
            overwritten_keys: 100_000,
            defragment_bytes: 4 * GB,
            small_set_bytes: GB,
            large_set_bytes: large_gb * GB,
        }
    }

    fn quick() -> Sizes {
        Sizes {
            rounds: 1,
            long_rounds: 1,
            round: Duration::from_millis(50),
            probe: Duration::from_millis(10),
            baseline_bytes: 1 << 20,
            segment_bytes: 4 << 20,
            dirty_bytes: 1 << 20,
            million: 12_000,
            ten_million: 15_000,
            minute: Duration::from_millis(100),
            idle: Duration::from_millis(100),
            overwrites: 20_000,
            overwritten_keys: 2_000,
            defragment_bytes: 24_000_000,
            small_set_bytes: 1_000_000,
            large_set_bytes: 8_000_000,
        }
    }

    /// The options of a store with these sizes. It compresses as a server does, and compacts and defragments only when it
    /// is asked to.
    pub(crate) fn options(&self, method: wal::Method) -> Options {
        Options::new().retention(Retention::All).compression(true).member_options(|member| {
            member.wal = self.wal(method);
            member.checkpoints.dirty_bytes = self.dirty_bytes;
            member.auto_defragment = false;
        })
    }

    /// The options of a WAL with these sizes.
    pub(crate) fn wal(&self, method: wal::Method) -> wal::Options {
        wal::Options { segment_bytes: self.segment_bytes, method, ..wal::Options::default() }
    }

    /// The disk space of the WAL: the tail, the preallocated and spare segments, and those before the last checkpoint.
    pub(crate) fn log_bytes(&self) -> u64 {
        8 * self.segment_bytes + 4 * self.dirty_bytes as u64
    }
}
