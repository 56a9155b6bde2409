//! The public options of a store. `member/settings.rs` has their values.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

#[cfg(doc)]
use crate::Error;
use crate::Retention;
use crate::member::Settings;

/// The settings of a [`Store`](crate::Store).
///
/// The store and its snapshots remember the [retention](Options::retention), the [compression](Options::compression)
/// with its [prefixes](Options::uncompressed_prefix), and the [file mode](Options::file_mode). An opening for writing
/// changes only those that it names. The other settings apply to one opening.
///
/// ```
/// use graven::{Options, Retention};
/// # let dir = tempfile::tempdir()?;
///
/// let store = Options::new().retention(Retention::Revisions(10_000)).open(&dir)?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
#[must_use]
pub struct Options(pub(crate) Settings);

impl Options {
    /// The defaults, which [`Store::open`](crate::Store::open) uses.
    pub fn new() -> Options {
        Options(Settings::new())
    }

    /// Sets how much history is kept. A server's directory keeps all of it until this is named.
    pub fn retention(mut self, retention: Retention) -> Options {
        self.0.retention = Some(retention);
        self
    }

    /// Whether opening creates a store that does not exist, which is the default. Otherwise it fails with
    /// [`Error::NotFound`], and creates nothing.
    pub fn create_if_missing(mut self, creates: bool) -> Options {
        self.0.creates = creates;
        self
    }

    /// Sets how long opening waits while the store is in use, before it fails with [`Error::Locked`]. By default it does not
    /// wait, and with [`Duration::MAX`] it waits without a limit. A wait that fails has changed nothing.
    ///
    /// The wait ends when the holder has dropped the store, or has ended in any way. On Linux, waiters get the store in the
    /// order of their arrival, so none starves. They pass a waiter that has been stopped for a second. An opening without
    /// this option ignores that order, as do other systems and the feature `portable`.
    ///
    /// To release the lock sooner, closing then writes no checkpoint for a few small writes. They are durable in the log.
    ///
    /// ```
    /// # let dir = tempfile::tempdir()?;
    /// let store = graven::Options::new().lock_timeout(std::time::Duration::from_secs(10)).open(&dir)?;
    /// store.put("last run", "today")?;
    /// store.close()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn lock_timeout(mut self, timeout: Duration) -> Options {
        self.0.lock_timeout = timeout;
        self
    }

    /// Sets how long the thread that has used an [exclusive transaction](crate::Store::begin_exclusive) last waits for
    /// another thread to use or end it. The waiting call then fails with [`Error::WouldDeadlock`] and has changed nothing,
    /// and that thread's further calls fail at once until the transaction is used again. The default is five seconds.
    ///
    /// If a transaction moves through a pool of threads, choose more than its longest pause between two jobs. If it stays
    /// on one thread, zero reports a deadlock at once. The closure of [`Store::transaction`](crate::Store::transaction)
    /// never waits for its own transaction.
    ///
    /// ```
    /// # let dir = tempfile::tempdir()?;
    /// let store = graven::Options::new().deadlock_timeout(std::time::Duration::ZERO).open(&dir)?;
    /// let txn = store.begin_exclusive()?;
    /// assert_eq!(store.put("other", ""), Err(graven::Error::WouldDeadlock));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn deadlock_timeout(mut self, timeout: Duration) -> Options {
        self.0.deadlock_timeout = timeout;
        self
    }

    /// Opens an existing store without changing any file, so its directory may be read-only. The store has no threads,
    /// and writes fail with [`Error::ReadOnly`].
    ///
    /// Several processes may read a store in this way, but none while it is open for writing, unless it is
    /// [shared](Options::shared). After a crash, the writes that only the log has are applied in memory.
    pub fn read_only(mut self, is_read_only: bool) -> Options {
        self.0.is_read_only = is_read_only;
        self
    }

    /// Lets other processes read the store while one writes it. The writer and the readers all set this, and the readers
    /// also [`Options::read_only`]. They may start and end in any order. While one of them has the store, opening it
    /// for writing without this option fails with [`Error::Locked`], as does a server.
    ///
    /// A reader sees only whole, durable revisions, and stays at one until [`Store::refresh`](crate::Store::refresh).
    /// It never blocks a write, even if it is stopped or killed. But until it refreshes, the writer can neither reuse
    /// nor erase the pages that it may read: see [`Store::readers`](crate::Store::readers). On btrfs, the kernel makes a
    /// write wait for a read of the same range, so give no reader an I/O limit there. All processes must reach the store
    /// through the same file system, and never through a layer of an overlay.
    ///
    /// A reader holds the writes since the last checkpoint in its own memory. So the writer lowers its
    /// [`Options::memory_bytes`] to 16 MiB, and a reader needs at most about twice that. The frequent checkpoints make
    /// heavy writes slower, above all random ones in a large store.
    ///
    /// A reader hides a key after the deadline that its revision has, so it must refresh to see a renewal.
    ///
    /// It needs Linux. On other systems, opening fails with [`Error::InvalidArgument`]. It fails with [`Error::Unusable`]
    /// unless the file system is one of the usual local ones, such as ext4, XFS, btrfs, ZFS or tmpfs.
    ///
    /// ```
    /// # let dir = tempfile::tempdir()?;
    /// let options = graven::Options::new().shared(true);
    /// # if matches!(options.open(&dir), Err(graven::Error::InvalidArgument { .. })) { return Ok(()); }
    /// let writer = options.open(&dir)?;
    /// // Usually in another process:
    /// let reader = options.read_only(true).open(&dir)?;
    ///
    /// writer.put("greeting", "hello")?;
    /// assert_eq!(reader.get("greeting")?, None);
    /// reader.refresh()?;
    /// assert_eq!(reader.get("greeting")?.unwrap(), b"hello");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn shared(mut self, is_shared: bool) -> Options {
        self.0.is_shared = is_shared;
        self
    }

    /// Whether a write of keys, or a grant, renewal or revocation of a lease, waits until it is durable, which is the
    /// default.
    ///
    /// Otherwise it returns once it is visible and the kernel has it. It survives any end of the program, but a crash
    /// of the machine may lose it. The store then has all writes up to some revision, and none after that. Writes become
    /// durable about every 100 ms, and by [`Store::sync`](crate::Store::sync) and by closing.
    ///
    /// ```
    /// # let dir = tempfile::tempdir()?;
    /// let store = graven::Options::new().sync_writes(false).open(&dir)?;
    /// for number in 0..1000_u32 {
    ///     store.put(number.to_be_bytes(), "")?;
    /// }
    /// store.sync()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn sync_writes(mut self, syncs: bool) -> Options {
        self.0.syncs_writes = syncs;
        self
    }

    /// Whether a write that is not [synced](Options::sync_writes) stays in the program's memory until it becomes durable.
    /// That saves a system call, but an exit without closing the store, or a kill, may then lose it too. It is off by
    /// default.
    pub fn buffer_writes(mut self, buffers: bool) -> Options {
        self.0.buffers_writes = buffers;
        self
    }

    /// Whether the pages that are written to the database are read back from the device, which is the default. That finds
    /// a write which the device has lost or misdirected while the log still has the data. The store is then poisoned,
    /// and opening it again loses nothing. This needs Linux and a file system with direct I/O. Elsewhere the page cache
    /// answers the read.
    ///
    /// Without it, the device has about a third less to do under heavy writes. A lost write is then found only by the
    /// scrub or a later read, as [`Error::Corrupt`], and its data may be gone. Crashes and power cuts lose nothing either
    /// way, and no read returns a wrong value.
    pub fn read_back(mut self, reads_back: bool) -> Options {
        self.0.reads_back = reads_back;
        self
    }

    /// Sets the mode of the store's files and snapshots, such as `0o640`, whatever the umask is. `member/` and the
    /// directories that opening creates get it too, and may be searched by those who may read.
    ///
    /// Until a mode is named, new files have `0o600`, new directories `0o700`, and existing ones keep their modes.
    pub fn file_mode(mut self, mode: u32) -> Options {
        self.0.file_mode = Some(mode);
        self
    }

    /// Limits the memory of changes that wait for a checkpoint, to at least 4 MiB. Writes that add data wait at half of
    /// it, and all others at the limit. The default follows the machine's memory or the cgroup's current limit: an
    /// eighth of the first 8 GiB and a quarter of the rest, from 128 MiB to 8 GiB, and just an eighth of less than 256
    /// MiB. Random writes are fastest while the index of the keys fits into a quarter of the limit. So the default
    /// rises to at most half of the memory for an index that then fits. In a [shared](Options::shared) store, the limit
    /// is at most 16 MiB.
    ///
    /// Up to a quarter of the limit is for tables of keys, which make gets and short ranges about twice as fast. They
    /// take up to 25 bytes for each key that is read often. Only deletions can take the changes and the tables beyond the limit.
    ///
    /// A write whose changes would take more than a quarter of the limit goes directly to the database. The limit does not
    /// count the copies of a request in progress, what views and watchers hold, a few MiB of old values that are being
    /// sorted, or the page cache.
    pub fn memory_bytes(mut self, bytes: usize) -> Options {
        self.0.memory_bytes = Some(bytes);
        self
    }

    /// Sets how much memory the store plans for, including the page cache, such as its share among several stores. The
    /// default, and the most, is the machine's memory or the cgroup's limit. It must be at least 1 MiB.
    ///
    /// It limits nothing. It decides from which size the database is compressed and is read page by page, and the default
    /// of [`Options::memory_bytes`] follows it.
    pub fn total_memory_bytes(mut self, bytes: u64) -> Options {
        self.0.total_memory_bytes = Some(bytes);
        self
    }

    /// Sets how many cores the store plans for, like the server's `--cores`. It compresses on half of them, with one to
    /// four threads. With 0, opening fails with [`Error::InvalidArgument`].
    ///
    /// The default is the cores that the process may use. The library ignores `GOMAXPROCS`.
    pub fn cores(mut self, count: usize) -> Options {
        self.0.cores = Some(count);
        self
    }

    /// Keeps the log in a directory of its own, such as on a faster disk, like the server's `--wal-dir`. It must be
    /// given each time the store is opened. The log of another store is rejected with [`Error::Unusable`].
    pub fn wal_dir(mut self, dir: impl Into<PathBuf>) -> Options {
        self.0.wal_dir = Some(dir.into());
        self
    }

    /// Turns compression of the log and the database on or off, like the server's `--compression`.
    ///
    /// By default the log is compressed, and the database only once it takes half of the memory, or has compressed
    /// values. In a smaller one, compression saves no read from the device, and makes reads twice as slow. With `true`,
    /// a small store is compressed too, and may take half the space.
    pub fn compression(mut self, is_enabled: bool) -> Options {
        self.0.compression = self.0.compression.enabled(is_enabled);
        self
    }

    /// Never compresses the keys with this prefix, so that sizes reveal nothing about their values, like the server's
    /// `--uncompressed-prefixes`. Each call adds a prefix to `/registry/secrets/` and those that the store remembers.
    pub fn uncompressed_prefix(mut self, prefix: impl AsRef<[u8]>) -> Options {
        self.0.compression = self.0.compression.with_uncompressed_prefix(prefix.as_ref());
        self
    }

    /// For Graven's own tests and benchmarks: replaces the disk or the clock. This is not part of the stable API.
    #[doc(hidden)]
    pub fn member_options(mut self, change: impl FnOnce(&mut Settings)) -> Options {
        change(&mut self.0);
        self
    }
}

impl Default for Options {
    fn default() -> Options {
        Options::new()
    }
}

impl fmt::Debug for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Options")
            .field("retention", &self.0.retention)
            .field("create_if_missing", &self.0.creates)
            .field("lock_timeout", &self.0.lock_timeout)
            .field("deadlock_timeout", &self.0.deadlock_timeout)
            .field("read_only", &self.0.is_read_only)
            .field("shared", &self.0.is_shared)
            .field("sync_writes", &self.0.syncs_writes)
            .field("buffer_writes", &self.0.buffers_writes)
            .field("read_back", &self.0.reads_back)
            .field("file_mode", &self.0.file_mode.map(|mode| format!("{mode:#o}")))
            .field("memory_bytes", &self.0.memory_bytes)
            .field("total_memory_bytes", &self.0.total_memory_bytes)
            .field("cores", &self.0.cores)
            .field("wal_dir", &self.0.wal_dir)
            .field("compression", &self.0.compression.is_enabled())
            .field("compresses_only_large_store", &self.0.compression.waits_for_large_store())
            .finish_non_exhaustive()
    }
}
