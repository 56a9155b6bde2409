//! The values of [`Options`](crate::Options), with their defaults and their validation.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base::files;
use base::threads::CoreCount;
use engine::CheckpointPolicy;
use state::compression::Compression;
use state::lease::{BOOT_ID, Clock, SystemClock};
use state::library_records::{ALL_READ_WRITE, OWNER_READ_WRITE};
use state::limits::{MAX_SEGMENT_BYTES, min_segment_bytes};
use state::{memory, wal_method};

use super::{MaintenanceStep, Retention};
use crate::{Error, Result, directories};

/// The length to which segments grow. After a crash, opening reads the newest segment and the next one in full.
const SEGMENT_BYTES: u64 = 8 << 20;
const MIN_MEMORY_BYTES: usize = memory::MIN_LIMIT_BYTES;
/// A lower number is probably in another unit.
const MIN_TOTAL_MEMORY_BYTES: u64 = 1 << 20;
/// The readers of a shared store hold the writer's changes in their own memory, and the writer does not know their limits.
const MAX_SHARED_MEMORY_BYTES: usize = 16 << 20;
/// Longer than the usual pause between two jobs of a pool, and short enough that a deadlock does not look like a hang.
const DEFAULT_DEADLOCK_TIMEOUT: Duration = Duration::from_secs(5);
/// The length of a segment is a multiple of this.
pub(crate) const BLOCK_BYTES: u64 = 4096;
/// Twice what the writer of a shared store leaves to its readers.
const MIN_UNSTORED_BYTES: usize = 64 << 20;
const MIN_TICK: Duration = Duration::from_millis(1);

/// Receives each step of maintenance, on the thread that ran it. It must not block.
pub(crate) type Observer = Arc<dyn Fn(&MaintenanceStep) + Send + Sync>;

/// Where a write of keys is when it is acknowledged.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriteMode {
    /// It is durable in the log. This is the default.
    Synced,
    /// The kernel has it, in `member/unsynced`. This is `sync_writes(false)`.
    Unsynced,
    /// It is only in this process. This is `sync_writes(false)` with `buffer_writes(true)`.
    Buffered,
}

/// The methods of `Options` describe the private fields. Only Graven's own tests and benchmarks set the public ones.
#[derive(Clone)]
pub struct Settings {
    /// The retention, the file mode and the compression are first what the program has named. Opening adds what the store
    /// remembers (`stored_options.rs`). `None` then means that none was ever named.
    pub(crate) retention: Option<Retention>,
    /// An earlier release has written the history up to here. Without a named retention, that release's default applies
    /// while any of it is left.
    pub(crate) earlier_revision: i64,
    pub(crate) creates: bool,
    pub(crate) lock_timeout: Duration,
    pub(crate) deadlock_timeout: Duration,
    pub(crate) is_read_only: bool,
    pub(crate) is_shared: bool,
    pub(crate) syncs_writes: bool,
    pub(crate) buffers_writes: bool,
    pub(crate) reads_back: bool,
    pub(crate) file_mode: Option<u32>,
    pub(crate) memory_bytes: Option<usize>,
    pub(crate) total_memory_bytes: Option<u64>,
    pub(crate) cores: Option<usize>,
    pub(crate) wal_dir: Option<PathBuf>,
    pub(crate) compression: Compression,
    /// The memory for the writes of a transaction, instead of an eighth of the limit.
    pub buffer_bytes: Option<usize>,
    /// The history that watchers and feeds may hold.
    pub max_held_bytes: u64,
    /// The sizes in the sorted base.
    pub base_shape: engine::BaseShape,
    /// Whether puts are blind also in a store that fits into the memory.
    pub forces_blind_puts: bool,
    /// Whether checkpoints keep the log in proportion to the data.
    pub limits_files: bool,
    /// Whether the database is defragmented without a call.
    pub auto_defragment: bool,
    /// The interval of scrub passes, if scrubbing is on.
    pub scrub_interval: Option<Duration>,
    /// When the database is written.
    pub checkpoints: CheckpointPolicy,
    /// The log's segments and write method. [`wal::Method::Auto`] uses the server's measurement, if there is one.
    pub wal: wal::Options,
    /// The longest wait for a step of maintenance that has work, and for the write of entries that are not synced.
    pub tick: Duration,
    /// Whether an idle member reads [`Settings::clock`] at every tick. A clock that jumps needs this.
    pub polls: bool,
    /// Returns the memory of the process, which the default of [`Settings::checkpoints`] follows.
    pub read_memory: Arc<dyn Fn() -> u64 + Send + Sync>,
    /// The limit for changes that wait for a checkpoint, if it is below that of [`Settings::checkpoints`].
    pub max_changed_bytes: Option<usize>,
    /// For tests.
    pub observer: Option<Observer>,
    /// The time for auto-compaction and maintenance.
    pub clock: Clock,
    /// Returns the time since the Unix epoch.
    pub wall_clock: SystemClock,
    /// Returns the time since the machine has started, including the time for which it was suspended. Leases follow it.
    pub boot_clock: SystemClock,
    /// It changes whenever [`Settings::boot_clock`] starts again. It is 0 if that is unknown.
    pub boot_id: u64,
    /// Writes the marker and syncs directories. The directory and its lock are always real.
    pub disk: Arc<dyn files::Disk>,
    /// The log's files.
    pub wal_io: Arc<dyn wal::Io>,
    /// Replaces the file `member/db`. An empty file counts as a missing one.
    pub database: Option<Arc<dyn engine::File>>,
    /// What the defaults were derived from.
    pub(crate) process_memory: u64,
}

impl Settings {
    pub(crate) fn new() -> Settings {
        let process_memory = memory::bytes();
        Settings {
            retention: None,
            earlier_revision: 0,
            creates: true,
            lock_timeout: Duration::ZERO,
            deadlock_timeout: DEFAULT_DEADLOCK_TIMEOUT,
            is_read_only: false,
            is_shared: false,
            syncs_writes: true,
            buffers_writes: false,
            reads_back: true,
            file_mode: None,
            memory_bytes: None,
            total_memory_bytes: None,
            buffer_bytes: None,
            cores: None,
            wal_dir: None,
            compression: Compression::default().only_in_large_store(),
            max_held_bytes: crate::MAX_HELD_BYTES,
            base_shape: engine::BaseShape::default(),
            forces_blind_puts: false,
            limits_files: true,
            auto_defragment: true,
            scrub_interval: Some(Duration::from_secs(24 * 3600)),
            checkpoints: CheckpointPolicy {
                dirty_bytes: CheckpointPolicy::dirty_bytes_for(process_memory),
                ..CheckpointPolicy::default()
            },
            wal: wal::Options { segment_bytes: SEGMENT_BYTES, ..wal::Options::default() },
            tick: Duration::from_millis(100),
            polls: false,
            read_memory: Arc::new(memory::recent_bytes(process_memory)),
            max_changed_bytes: None,
            observer: None,
            clock: Arc::new(Instant::now),
            wall_clock: Arc::new(base::text::since_epoch),
            boot_clock: Arc::new(base::threads::time_since_boot),
            boot_id: *BOOT_ID,
            disk: Arc::new(files::OsDisk),
            wal_io: Arc::new(wal_method::os_io()),
            database: None,
            process_memory,
        }
    }

    /// Whether processes take turns at the store, so that opening and closing should be short.
    pub(crate) fn takes_turns(&self) -> bool {
        !self.lock_timeout.is_zero()
    }

    /// The size from which neither the retention, a watcher nor a feed may claim the changes of one write. `None` if
    /// the history has no limit in bytes.
    pub(super) fn unkept_write_bytes(&self) -> Option<u64> {
        match self.retention {
            None if self.earlier_revision == 0 => Some(self.max_held_bytes),
            Some(Retention::None) => Some(self.max_held_bytes),
            Some(Retention::Bytes(bytes)) => Some(bytes.max(self.max_held_bytes)),
            _ => None,
        }
    }

    pub(crate) fn write_mode(&self) -> WriteMode {
        if self.syncs_writes {
            WriteMode::Synced
        } else if self.buffers_writes {
            WriteMode::Buffered
        } else {
            WriteMode::Unsynced
        }
    }

    pub(crate) fn has_default_memory_limit(&self) -> bool {
        self.max_changed_bytes.is_none()
            && self.checkpoints.dirty_bytes == CheckpointPolicy::dirty_bytes_for(self.process_memory)
    }

    /// The default limit at the opening, if the memory is small.
    pub(crate) fn small_memory_limit(&self) -> Option<usize> {
        memory::limit_if_small(self.process_memory).filter(|_| self.has_default_memory_limit())
    }

    /// The memory that a read-only store may use for the changes that the database lacks.
    pub(crate) fn max_unstored_bytes(&self) -> usize {
        usize::try_from((self.read_memory)() / 2).unwrap_or(usize::MAX).max(MIN_UNSTORED_BYTES)
    }

    /// For the calls that always create a store.
    pub(crate) fn check_creates(&self) -> Result<()> {
        if self.is_read_only || !self.creates {
            return Err(Error::InvalidArgument { reason: "the options forbid creating a store".into() });
        }
        Ok(())
    }

    pub(crate) fn core_count(&self) -> CoreCount {
        self.cores.and_then(CoreCount::new).unwrap_or_else(CoreCount::detected)
    }

    /// The memory that one write may take, such as a batch of a loader. Writes wait at half of the memory limit, but a
    /// batch that has begun is applied whole. It gets a further quarter.
    pub(crate) fn max_write_memory_bytes(&self) -> usize {
        let max_changed_bytes = self.max_changed_bytes.or(self.small_memory_limit().map(|bytes| bytes / 2));
        let writes_wait_at = self.checkpoints.full().min(max_changed_bytes.unwrap_or(usize::MAX));
        writes_wait_at / 2
    }

    /// A copy to open a store with. It has the limits that follow from the memory, and an absolute path of the log.
    pub(crate) fn validated(&self) -> Result<Settings> {
        self.check()?;
        let mut settings = self.clone();
        settings.wal_dir = self.wal_dir.as_deref().map(directories::absolute).transpose()?;
        if let Some(bytes) = self.total_memory_bytes {
            let read_memory = Arc::clone(&self.read_memory);
            settings.read_memory = Arc::new(move || read_memory().min(bytes));
        }
        if settings.has_default_memory_limit() {
            settings.process_memory = (settings.read_memory)();
            settings.checkpoints.dirty_bytes = CheckpointPolicy::dirty_bytes_for(settings.process_memory);
        }
        if self.is_shared {
            let bytes = self.memory_bytes.or(settings.small_memory_limit()).unwrap_or(usize::MAX);
            settings.memory_bytes = Some(bytes.min(MAX_SHARED_MEMORY_BYTES));
        }
        if let Some(bytes) = settings.memory_bytes {
            // These are the ratios of the default: a checkpoint is due at an eighth of the limit, and writes that add
            // data wait at half of it.
            settings.checkpoints.dirty_bytes = bytes / 8;
            settings.max_changed_bytes = Some(bytes / 2);
        }
        Ok(settings)
    }

    fn check(&self) -> Result<()> {
        let invalid = |reason: &str| Err(Error::InvalidArgument { reason: reason.to_owned() });
        if self.is_shared && !engine::ReaderLocks::IS_SUPPORTED {
            return invalid(
                "a store can be shared with other processes only on Linux, without the feature `portable`",
            );
        }
        self.file_mode.map(check_file_mode).transpose()?;
        if let Some(bytes @ ..MIN_MEMORY_BYTES) = self.memory_bytes {
            return invalid(&format!("the memory must be at least {MIN_MEMORY_BYTES} bytes, not {bytes}"));
        }
        if let Some(bytes @ ..MIN_TOTAL_MEMORY_BYTES) = self.total_memory_bytes {
            return invalid(&format!(
                "the total memory must be at least {MIN_TOTAL_MEMORY_BYTES} bytes, not {bytes}"
            ));
        }
        if self.cores == Some(0) {
            return invalid("the number of cores must be at least 1");
        }
        if self.retention == Some(Retention::Period(Duration::ZERO)) {
            return invalid("the retention period must not be zero");
        }

        let segment = self.wal.segment_bytes;
        let min_segment = min_segment_bytes(0);
        if !(min_segment..=MAX_SEGMENT_BYTES).contains(&segment) || !segment.is_multiple_of(BLOCK_BYTES) {
            return invalid(&format!(
                "the segment size must be a multiple of {BLOCK_BYTES} from {min_segment} to {MAX_SEGMENT_BYTES}, not {segment}"
            ));
        }
        if self.tick < MIN_TICK {
            return invalid(&format!("the tick must be at least {MIN_TICK:?}, not {:?}", self.tick));
        }
        Ok(())
    }
}

fn check_file_mode(mode: u32) -> Result<()> {
    let lets_owner_write = mode & OWNER_READ_WRITE == OWNER_READ_WRITE;
    let has_other_bits = mode & !ALL_READ_WRITE != 0;
    if lets_owner_write && !has_other_bits {
        return Ok(());
    }
    let reason = format!(
        "the file mode must let the owner read and write, and have no other bits than 0o666, such as 0o640; not {mode:#o}"
    );
    Err(Error::InvalidArgument { reason })
}
