//! The settings of a [`LocalMember`](super::LocalMember).

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base::files;
use base::threads::CoreCount;
use engine::{CheckpointPolicy, TimedSlice};
use state::compaction::AutoCompaction;
use state::compression::Compression;
use state::lease::Clock;
use state::limits::{MAX_REQUEST_BYTES, MAX_SEGMENT_BYTES, min_segment_bytes};
use state::{memory, wal_method};

use super::Error;

/// The length to which segments grow. After a crash, opening reads the newest segment and the next one in full.
const SEGMENT_BYTES: u64 = 8 << 20;
/// Any request without a key fits.
const MIN_REQUEST_BYTES: usize = 256;
/// The length of a segment is a multiple of this.
pub(super) const BLOCK_BYTES: u64 = 4096;
const MIN_TICK: Duration = Duration::from_millis(1);

/// Receives each step of maintenance, on the thread that ran it. It must not block.
pub type Observer = Arc<dyn Fn(&MaintenanceStep<'_>) + Send + Sync>;

/// Returns the time since the start of a clock of the system.
pub(super) type SystemClock = Arc<dyn Fn() -> Duration + Send + Sync>;

/// One step of maintenance, which runs between two batches.
#[derive(Debug)]
#[non_exhaustive]
pub struct MaintenanceStep<'a> {
    /// Its duration.
    pub took: Duration,
    /// Its slices, timed by [`Options::clock`].
    pub slices: &'a [TimedSlice],
    /// The records that compaction has removed in it.
    pub removed_records: usize,
    /// The most threads on which a write that it has begun compresses.
    pub compression_threads: usize,
    /// The memory of the changes that wait for a checkpoint after it.
    pub changed_bytes: usize,
}

/// What opening may do to the directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// Create the member if there is none.
    Create,
    /// Fail if there is none.
    Existing,
    /// Also change no file.
    ReadOnly,
}

/// Where a write of keys is when it is acknowledged.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum WriteMode {
    /// It is durable in the log. This is the default.
    Synced,
    /// The kernel has it, in `member/unsynced`. The library calls this `sync_writes(false)`.
    Unsynced,
    /// It is only in this process. The library calls this `sync_writes(false)` with `buffer_writes(true)`.
    Buffered,
}

/// Settings. The defaults are those of the server, except that segments grow to 8 MiB and there is no quota.
#[derive(Clone)]
#[non_exhaustive]
pub struct Options {
    /// The log's own directory, if it is not in the data directory.
    pub wal_dir: Option<PathBuf>,
    /// The size limit of a request as a log entry: 1.5 MiB by default, at most 63 MiB. A request that does not fit into
    /// a segment gets a longer one.
    pub max_request_bytes: usize,
    /// When history is compacted without a call.
    pub auto_compaction: AutoCompaction,
    /// Whether the database is defragmented without a call.
    pub auto_defragment: bool,
    /// The interval of scrub passes, if scrubbing is on.
    pub scrub_interval: Option<Duration>,
    /// What is compressed in the log and the database.
    pub compression: Compression,
    /// Limits the threads of compression.
    pub cores: CoreCount,
    /// When the database is written.
    pub checkpoints: CheckpointPolicy,
    /// The log's segments and write method. [`wal::Method::Auto`] uses the server's measurement, if there is one.
    pub wal: wal::Options,
    /// The longest wait for a step of maintenance that has work, and for the write of entries that are not synced.
    pub tick: Duration,
    /// Whether an idle member reads [`Options::clock`] at every tick. A clock that jumps needs this.
    pub polls: bool,
    /// Whether a write of keys or leases is durable when it returns.
    pub syncs_writes: bool,
    /// Whether a write that is not synced returns before the kernel has it.
    pub buffers_writes: bool,
    /// Whether written pages of the database are read back from the device.
    pub reads_back: bool,
    /// The mode of the files that the member creates while it is open, instead of 0600.
    pub file_mode: Option<u32>,
    /// Returns the memory of the process, which the default of [`Options::checkpoints`] follows.
    pub read_memory: Arc<dyn Fn() -> u64 + Send + Sync>,
    /// What opening may do.
    pub mode: OpenMode,
    /// Whether one writer and any read-only members may have the directory at the same time, if they all set this.
    pub is_shared: bool,
    /// How long opening waits while the directory is locked.
    pub lock_timeout: Duration,
    /// The limit for changes that wait for a checkpoint, if it is below that of [`Options::checkpoints`].
    pub max_changed_bytes: Option<usize>,
    /// Shows the latencies of the log's writes. It takes the place of `wal.watch`, and must serve only one member.
    pub log_monitor: Option<wal::SyncMonitor>,
    /// For measurements.
    pub observer: Option<Observer>,
    /// The time for leases, auto-compaction and maintenance.
    pub clock: Clock,
    /// Whether leases age while the member is closed. They then follow [`Options::boot_clock`] while it is open.
    pub ages_leases_while_closed: bool,
    /// Returns the time since the Unix epoch.
    pub wall_clock: SystemClock,
    /// Returns the time since the machine has started, including the time for which it was suspended.
    pub boot_clock: SystemClock,
    /// It changes whenever [`Options::boot_clock`] starts again. It is 0 if that is unknown.
    pub boot_id: u64,
    /// Writes the marker and syncs directories. The directory and its lock are always real.
    pub disk: Arc<dyn files::Disk>,
    /// The log's files.
    pub wal_io: Arc<dyn wal::Io>,
    /// Replaces the file `member/db`. An empty file counts as a missing one.
    pub database: Option<Arc<dyn engine::File>>,
    /// What the defaults were derived from.
    pub(super) process_memory: u64,
}

impl Default for Options {
    fn default() -> Options {
        let process_memory = memory::bytes();
        Options {
            wal_dir: None,
            max_request_bytes: 1536 << 10,
            auto_compaction: AutoCompaction::Off,
            auto_defragment: true,
            scrub_interval: Some(Duration::from_secs(24 * 3600)),
            compression: Compression::default(),
            cores: CoreCount::detected(),
            checkpoints: CheckpointPolicy {
                dirty_bytes: CheckpointPolicy::dirty_bytes_for(process_memory),
                ..CheckpointPolicy::default()
            },
            wal: wal::Options { segment_bytes: SEGMENT_BYTES, ..wal::Options::default() },
            tick: Duration::from_millis(100),
            polls: true,
            syncs_writes: true,
            buffers_writes: false,
            reads_back: true,
            file_mode: None,
            read_memory: Arc::new(memory::recent_bytes(process_memory)),
            mode: OpenMode::Create,
            is_shared: false,
            lock_timeout: Duration::ZERO,
            max_changed_bytes: None,
            log_monitor: None,
            observer: None,
            clock: Arc::new(Instant::now),
            ages_leases_while_closed: false,
            wall_clock: Arc::new(base::text::since_epoch),
            boot_clock: Arc::new(base::threads::time_since_boot),
            boot_id: *super::leases::BOOT_ID,
            disk: Arc::new(files::OsDisk),
            wal_io: Arc::new(wal_method::os_io()),
            database: None,
            process_memory,
        }
    }
}

impl Options {
    /// Whether processes take turns at the store, so that opening and closing should be short.
    pub(super) fn takes_turns(&self) -> bool {
        !self.lock_timeout.is_zero()
    }

    pub(super) fn write_mode(&self) -> WriteMode {
        if self.syncs_writes {
            WriteMode::Synced
        } else if self.buffers_writes {
            WriteMode::Buffered
        } else {
            WriteMode::Unsynced
        }
    }

    pub(super) fn has_default_memory_limit(&self) -> bool {
        self.max_changed_bytes.is_none()
            && self.checkpoints.dirty_bytes == CheckpointPolicy::dirty_bytes_for(self.process_memory)
    }

    pub(super) fn check(&self) -> Result<(), Error> {
        let request = self.max_request_bytes;
        if !(MIN_REQUEST_BYTES..=MAX_REQUEST_BYTES).contains(&request) {
            return Err(Error::InvalidArgument {
                reason: format!(
                    "the size limit of a request must be from {MIN_REQUEST_BYTES} to {MAX_REQUEST_BYTES}, not {request}"
                ),
            });
        }

        let segment = self.wal.segment_bytes;
        let min_segment = min_segment_bytes(0);
        if !(min_segment..=MAX_SEGMENT_BYTES).contains(&segment) || !segment.is_multiple_of(BLOCK_BYTES) {
            return Err(Error::InvalidArgument {
                reason: format!(
                    "the segment size must be a multiple of {BLOCK_BYTES} from {min_segment} to {MAX_SEGMENT_BYTES}, not {segment}"
                ),
            });
        }

        if self.is_shared && !engine::ReaderLocks::IS_SUPPORTED {
            let reason =
                "a store can be shared with other processes only on Linux, without the feature `portable`";
            return Err(Error::InvalidArgument { reason: reason.to_owned() });
        }

        if self.tick < MIN_TICK {
            return Err(Error::InvalidArgument {
                reason: format!("the tick must be at least {MIN_TICK:?}, not {:?}", self.tick),
            });
        }
        Ok(())
    }
}
