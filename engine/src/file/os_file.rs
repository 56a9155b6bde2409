//! A database file of the operating system.
//!
//! # Buffered writes
//!
//! The library writes through the page cache ([`OsFile::with_buffered_writes`]). The written pages then stay cached, and
//! their neighbors are not evicted. Each chunk is passed to the device at once, because a sync of the WAL would wait
//! for all that a checkpoint's sync still has to write. A direct read first waits until its range is written. The only
//! direct writes are the few pages of a process that has changed no key (`mvcc::checkpoint`).
//!
//! # Direct writes and the memory map
//!
//! Otherwise checkpoints use O_DIRECT on local file systems, so no page of the file is ever dirty.
//! Readers access the same file through a shared map. On those file systems the two are coherent, because
//!
//! - a direct write first writes back and invalidates its range in the page cache. If that fails, the kernel falls back
//!   to a buffered write, which uses the same memory as the map;
//! - during the write, a page fault or read-ahead may load the old bytes again, but no reader uses them. The pages
//!   being written are free, and references to them are published only after the read-back. When the write completes,
//!   the kernel invalidates and unmaps the range again;
//! - if *that* fails, the kernel records an I/O error for the file, so the sync before the meta page fails and the tree
//!   is poisoned. This needs a dirty page in the range, and the engine never writes through the map.
//!
//! NFS, SMB, CephFS, FUSE and others manage the page cache in their own ways, and can keep a mapped page after a direct
//! write. So writes are buffered on every file system that is not known to be coherent. Reads that must see the device
//! are direct there too. The same holds where [`DirectAccess`] allows no direct writes, as on btrfs.
//!
//! If a page were stale anyway, its checksum would differ from the one in its parent, which is compared on every visit
//! (`btree::pager`). The result is a fatal error, never a wrong response.

use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use base::files::DirectAccess;
use rustix::io::Errno;

use super::File;
#[cfg(all(target_os = "linux", not(feature = "portable")))]
use super::linux as system;
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
use super::unix as system;
use crate::limits::PAGE_BYTES;
use crate::mmap::{CacheChecks, CacheSettings, Map, PageBuffer};

/// A file of the operating system. The caller must lock it against other processes.
#[derive(Debug)]
pub struct OsFile {
    file: std::fs::File,
    is_read_only: bool,
    /// `file` is direct, and buffered I/O opens the file again: see [`OsFile::with_one_descriptor`].
    is_file_direct: bool,
    /// `None` if the file does not support direct I/O.
    direct: Option<Direct>,
    access: DirectAccess,
    /// Held while `file` has the other kind of caching, and by a write that must not become direct in that way.
    caching: Mutex<()>,
    /// Whether the map shows direct writes.
    is_coherent: bool,
    /// See [`OsFile::with_buffered_writes`].
    buffers_writes: bool,
    name: String,
    /// For temporary files.
    directory: Option<PathBuf>,
    /// Whether the map is locked in memory (mlock).
    is_locked: bool,
    /// Whether mapping the file installs the SIGBUS handler.
    handles_signal: bool,
    cache: CacheSettings,
    /// See [`OsFile::with_io_uring`].
    rings: Option<system::ReadRings>,
    reserves_at_once: bool,
}

/// The descriptor for direct I/O.
#[derive(Debug)]
struct Direct {
    /// `None` after [`OsFile::with_one_descriptor`].
    file: Option<std::fs::File>,
    /// Set once the device has rejected page-aligned direct I/O.
    is_rejected: AtomicBool,
}

impl OsFile {
    /// Uses an open file (read and write). Writes go through the page cache.
    pub fn new(file: std::fs::File) -> Self {
        let name = "the database".into();
        OsFile {
            file,
            is_read_only: false,
            is_file_direct: false,
            direct: None,
            access: DirectAccess::default(),
            caching: Mutex::new(()),
            is_coherent: false,
            buffers_writes: false,
            name,
            directory: None,
            is_locked: false,
            handles_signal: true,
            cache: CacheSettings::default(),
            rings: None,
            reserves_at_once: false,
        }
    }

    /// Opens the file at `path`, creating it when it does not exist.
    pub fn open(path: &Path) -> io::Result<Self> {
        OsFile::open_with(path, base::files::private().create(true).truncate(false))
    }

    /// Like [`OsFile::open`], but fails if the file does not exist.
    pub fn open_existing(path: &Path) -> io::Result<Self> {
        OsFile::open_with(path, &mut std::fs::File::options())
    }

    fn open_with(path: &Path, options: &mut std::fs::OpenOptions) -> io::Result<Self> {
        let file = base::files::open_above_stdio(|| options.read(true).write(true).open(path))?;
        if file.metadata()?.len() == 0 {
            // If this fails, a checkpoint may run out of space when it overwrites pages: see `btree::checkpoint`.
            let _ = system::disable_copy_on_write(&file);
        }
        Ok(OsFile::with_direct(file, path, options.create(false)))
    }

    /// `options` open `path` a second time, for direct I/O.
    fn with_direct(file: std::fs::File, path: &Path, options: &mut std::fs::OpenOptions) -> Self {
        let access = DirectAccess::of(&file);
        let direct = Direct::open(path, options, access);
        OsFile { direct, access, is_coherent: system::is_coherent(&file), ..OsFile::new(file).named(path) }
    }

    /// Sets the path that errors show, for a file that will be renamed.
    pub fn named(self, path: &Path) -> Self {
        let directory = Path::new(".").join(path).parent().map(Path::to_path_buf);
        OsFile { name: path.display().to_string(), directory, ..self }
    }

    /// Opens the file at `path` read-only.
    pub fn open_read_only(path: &Path) -> io::Result<Self> {
        let file = base::files::open_to_read(path)?;
        Ok(OsFile {
            is_read_only: true,
            ..OsFile::with_direct(file, path, std::fs::File::options().read(true))
        })
    }

    /// Locks the file's pages in memory once they are loaded. Mapping the file fails if the OS rejects the lock.
    pub fn locked(self) -> Self {
        OsFile { is_locked: true, ..self.reserving_at_once() }
    }

    /// Has a store reserve the address space for its maximum size, so that no request waits for the page faults of a
    /// new map. This suits a process that has one store.
    pub fn reserving_at_once(self) -> Self {
        OsFile { reserves_at_once: true, ..self }
    }

    /// Keeps only the descriptor that checkpoints write to, if the system can open the other one from it. Each call
    /// that needs the other one does so, which takes a few microseconds.
    pub fn with_one_descriptor(mut self) -> Self {
        let is_direct = self.is_direct();
        let Some(direct) = &mut self.direct else { return self };
        if system::reopen_with_other_caching(&self.file, self.is_file_direct).is_err() {
            return self;
        }
        // If writes are buffered, the direct descriptor is the one that is closed.
        let direct_file = direct.file.take();
        if is_direct && let Some(file) = direct_file {
            self.file = file;
            self.is_file_direct = true;
        }
        self
    }

    /// Leaves the process's signal handlers alone. By default, mapping the file installs a SIGBUS handler, which names
    /// the unreadable page on stderr before the process dies.
    pub fn without_signal_handler(self) -> Self {
        OsFile { handles_signal: false, ..self }
    }

    /// Lets reads find out which pages are not in the page cache, with the system call `mincore`. The process and its
    /// page cache have `memory_bytes`.
    pub fn with_cache_checks(self, memory_bytes: u64) -> Self {
        let cache =
            CacheSettings { checks: CacheChecks::Always, memory_bytes: Some(memory_bytes), ..self.cache };
        OsFile { cache, ..self }
    }

    /// Like [`OsFile::with_cache_checks`], but only while the file exceeds the memory. This suits a process whose readers
    /// may all wait for the device.
    pub fn with_cache_checks_beyond_memory(self) -> Self {
        // Linux reports every page as cached to a user who may not write the file.
        let user = rustix::process::geteuid();
        if !user.is_root() && !self.file.metadata().is_ok_and(|file| file.uid() == user.as_raw()) {
            return self;
        }
        OsFile { cache: CacheSettings { checks: CacheChecks::IfFileExceedsMemory, ..self.cache }, ..self }
    }

    /// Lets a batch of reads use io_uring. If the system denies that with an error, they do without it.
    pub fn with_io_uring(self) -> Self {
        OsFile { rings: Some(system::ReadRings::default()), ..self }
    }

    /// Writes through the page cache on any file system. Call it before [`OsFile::with_one_descriptor`].
    pub fn with_buffered_writes(self) -> Self {
        OsFile { buffers_writes: true, ..self }
    }

    /// Whether reads and writes bypass the page cache. For a new file on an old kernel, this is certain only after the
    /// first write.
    pub fn is_direct(&self) -> bool {
        self.allows_direct_writes() && !self.buffers_writes && self.usable_direct().is_some()
    }

    fn allows_direct_writes(&self) -> bool {
        self.is_coherent && self.access.allows_writes()
    }

    /// Whether a file or directory is on one of the known local file systems, whose locks every process sees.
    pub fn is_local(file: &std::fs::File) -> bool {
        system::is_coherent(file)
    }

    /// For locks.
    pub(crate) fn descriptor(&self) -> &std::fs::File {
        &self.file
    }

    fn usable_direct(&self) -> Option<&Direct> {
        self.direct.as_ref().filter(|direct| !direct.is_rejected.load(Ordering::Relaxed))
    }

    /// The direct descriptor, if it is usable and the address, length and offset are aligned.
    fn direct_for(&self, bytes: &[u8], offset: u64) -> Option<&Direct> {
        let is_aligned = bytes.as_ptr().addr().is_multiple_of(PAGE_BYTES)
            && bytes.len().is_multiple_of(PAGE_BYTES)
            && offset.is_multiple_of(PAGE_BYTES as u64);
        if is_aligned { self.usable_direct() } else { None }
    }

    /// Runs `io` directly if `direct` is given and the device accepts that, and else through the page cache.
    fn transfer(
        &self,
        direct: Option<&Direct>,
        mut io: impl FnMut(&std::fs::File) -> io::Result<()>,
    ) -> io::Result<()> {
        if let Some(direct) = direct
            && let Some(result) = self.transfer_directly(direct, &mut io)
        {
            return result;
        }
        if self.is_file_direct {
            return match system::reopen_with_other_caching(&self.file, self.is_file_direct) {
                Ok(buffered) => io(&buffered),
                // The process may have no free descriptor, or may have changed its root directory or its user.
                Err(_) => self.with_other_caching(io),
            };
        }
        io(&self.file)
    }

    /// `None` if the device rejects direct I/O, or if the process cannot get a descriptor for it.
    fn transfer_directly(
        &self,
        direct: &Direct,
        io: &mut impl FnMut(&std::fs::File) -> io::Result<()>,
    ) -> Option<io::Result<()>> {
        let result = match &direct.file {
            Some(file) => io(file),
            None if self.is_file_direct => io(&self.file),
            None => match system::reopen_with_other_caching(&self.file, self.is_file_direct) {
                Ok(reopened) => io(&reopened),
                // A write of another thread may be direct meanwhile, so the map must show such writes.
                Err(_) if self.is_coherent => self.with_other_caching(io),
                Err(_) => return None,
            },
        };
        direct.accepts(result)
    }

    fn with_other_caching(&self, io: impl FnOnce(&std::fs::File) -> io::Result<()>) -> io::Result<()> {
        let _caching = base::threads::lock(&self.caching);
        system::with_other_caching(&self.file, io)
    }

    fn write(&self, is_direct: bool, offset: u64, bytes: &[u8]) -> io::Result<()> {
        base::files::check_file_size(offset + bytes.len() as u64)?;
        if !self.access.allows_writes() {
            let _caching = base::threads::lock(&self.caching);
            return self.file.write_all_at(bytes, offset);
        }
        let direct = self.direct_for(bytes, offset).filter(|_| is_direct);
        self.transfer(direct, |file| file.write_all_at(bytes, offset))
    }
}

impl Direct {
    /// Opens a descriptor for page-aligned direct I/O, if the file supports it. If the file system does not say, a trial
    /// read decides.
    fn open(path: &Path, options: &mut std::fs::OpenOptions, access: DirectAccess) -> Option<Direct> {
        if access.is_supported() == Some(false) {
            return None;
        }
        let flags = i32::try_from(system::DIRECT?.bits()).ok()?;
        let file = base::files::open_above_stdio(|| options.custom_flags(flags).open(path)).ok()?;
        if access.is_supported().is_none() {
            let mut page = PageBuffer::new(PAGE_BYTES).ok()?;
            access.read_at(&file, 0, page.fill(PAGE_BYTES)).ok()?;
        }
        Some(Direct { file: Some(file), is_rejected: AtomicBool::new(false) })
    }

    /// Passes on the result of direct I/O. Returns `None` after EINVAL, which the device reports before it does
    /// anything.
    fn accepts(&self, result: io::Result<()>) -> Option<io::Result<()>> {
        if let Err(error) = &result
            && Errno::from_io_error(error) == Some(Errno::INVAL)
        {
            self.is_rejected.store(true, Ordering::Relaxed);
            return None;
        }
        Some(result)
    }
}

/// The kernel's text for a file system without shared maps is "No such device".
fn explain_refused_map(error: io::Error) -> io::Error {
    if Errno::from_io_error(&error) != Some(Errno::NODEV) {
        return error;
    }
    let cause = "the file system refuses a shared mmap, as FUSE does without a page cache (direct_io, cache.files=off)";
    io::Error::new(io::ErrorKind::Unsupported, format!("{cause}: {error}"))
}

impl File for OsFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write(self.is_direct(), offset, bytes)
    }

    fn write_directly_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write(self.allows_direct_writes(), offset, bytes)
    }

    fn sync(&self) -> io::Result<()> {
        // On macOS this is `F_FULLFSYNC`.
        match self.file.sync_data() {
            // Opening syncs the state that it reads.
            Err(error) if self.is_read_only && base::files::has_no_sync(&error) => Ok(()),
            synced => synced,
        }
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        let len = self.len()?;
        if bytes <= len {
            return self.file.set_len(bytes);
        }
        base::files::check_file_size(bytes)?;
        if let Err(error) = system::grow(&self.file, len, bytes) {
            // The file may have grown in part.
            self.file.set_len(len)?;
            return Err(error);
        }
        Ok(())
    }

    fn available_bytes(&self) -> Option<u64> {
        let disk = rustix::fs::fstatvfs(&self.file).ok()?;
        // Some FUSE file systems report no sizes.
        let on_disk = (disk.f_blocks > 0).then(|| disk.f_bavail.saturating_mul(disk.f_frsize));
        match base::files::max_file_bytes() {
            u64::MAX => on_disk,
            limit => Some(limit.saturating_sub(self.len().ok()?).min(on_disk.unwrap_or(u64::MAX))),
        }
    }

    fn map(&self, reserve: u64) -> io::Result<Map> {
        let mut map = Map::of_file(&self.file, reserve).map_err(explain_refused_map)?;
        if self.handles_signal {
            map = map.watched(&self.name);
        }
        if !self.is_locked {
            map.cache = self.cache;
            return Ok(map);
        }
        map.locked(self.len()?).map_err(|error| {
            let needed = "its pages stay in memory only with CAP_IPC_LOCK or an unlimited `ulimit -l`";
            io::Error::new(error.kind(), format!("{needed}: {error}"))
        })
    }

    fn reserves_at_once(&self) -> bool {
        self.reserves_at_once
    }

    fn read_device_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.transfer(self.direct_for(bytes, offset), |file| self.access.read_exact_at(file, offset, bytes))
    }

    fn writes_directly(&self) -> bool {
        self.is_direct()
    }

    fn start_write_back(&self, offset: u64, bytes: u64) -> io::Result<()> {
        system::start_write_back(&self.file, offset, bytes)
    }

    fn finish_write_back(&self, offset: u64, bytes: u64) -> io::Result<()> {
        system::finish_write_back(&self.file, offset, bytes)
    }

    fn load_together(&self, ranges: &[Range<u64>]) -> bool {
        !self.is_file_direct && self.rings.as_ref().is_some_and(|rings| rings.load(&self.file, ranges))
    }

    #[cfg(target_os = "linux")]
    fn evict(&self, offset: u64, bytes: u64) {
        // A length of zero would evict the rest of the file. After a failure, the pages only stay longer.
        if let Some(bytes) = std::num::NonZeroU64::new(bytes) {
            let _ = rustix::fs::fadvise(&self.file, offset, Some(bytes), rustix::fs::Advice::DontNeed);
        }
    }

    #[cfg(target_os = "linux")]
    fn cache_unit_bytes(&self) -> u64 {
        // A file system that reports more than this means the preferred size of a request.
        const MAX_BLOCK_BYTES: u64 = 64 << 10;
        let block = rustix::fs::fstatvfs(&self.file).map_or(0, |disk| disk.f_bsize);
        let block = if block.is_power_of_two() && block <= MAX_BLOCK_BYTES { block } else { 0 };
        block.max(rustix::param::page_size() as u64)
    }

    fn temporary_file(&self) -> Option<std::fs::File> {
        let directory = self.directory.as_ref()?;
        let mut options = base::files::private();
        options.read(true).write(true).custom_flags(system::UNNAMED?.bits().cast_signed());
        base::files::open_above_stdio(|| options.open(directory)).ok()
    }

    fn describe(&self) -> String {
        self.name.clone()
    }
}

#[cfg(test)]
#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod tests {
    use std::io::IoSliceMut;

    use rustix::io::ReadWriteFlags;

    use super::*;
    use crate::file::linux::is_coherent_on as is_coherent;
    use crate::mmap::FilePage;

    fn page(byte: u8) -> PageBuffer {
        let mut page = PageBuffer::new(PAGE_BYTES).unwrap();
        page.fill(PAGE_BYTES).fill(byte);
        page
    }

    /// Whether the first page is in the page cache, tested with a nonblocking read. That read starts to fetch a missing
    /// page and succeeds if the device is quick, so the thread must also have read nothing from the device.
    fn is_cached(file: &std::fs::File) -> bool {
        let read_from_device = || {
            let counters = std::fs::read_to_string("/proc/thread-self/io").unwrap_or_default();
            counters.lines().find(|line| line.starts_with("read_bytes:")).map(str::to_owned)
        };
        let before = read_from_device();
        let mut byte = [0];
        let mut into = [IoSliceMut::new(&mut byte)];
        rustix::io::preadv2(file, &mut into, 0, ReadWriteFlags::NOWAIT).is_ok()
            && read_from_device() == before
    }

    #[test]
    fn aligned_writes_bypass_the_page_cache() {
        let dir = tempfile::tempdir().unwrap();
        let file = OsFile::open(&dir.path().join("db")).unwrap();
        let byte = vec![1];
        file.write_at(0, &byte).unwrap();
        file.sync().unwrap();
        assert!(is_cached(&file.file), "a buffered write is cached");
        file.write_at(0, page(7).filled()).unwrap();
        // tmpfs stores files in the page cache.
        let in_memory = rustix::fs::fstatfs(&file.file).unwrap().f_type as u64 == 0x0102_1994;
        if file.is_direct() && !in_memory {
            assert!(!is_cached(&file.file));
        } else {
            harness::test_size::skip("the temporary directory is in memory, or has no O_DIRECT");
        }
        let mut found = page(0);
        file.read_device_at(0, found.fill(PAGE_BYTES)).unwrap();
        assert_eq!(found.filled(), page(7).filled());
    }

    #[test]
    fn writes_are_buffered_where_the_map_could_miss_direct_ones() {
        let nfs = 0x6969;
        let smb = 0xfe53_4d42;
        let ceph = 0x00c3_6400;
        let fuse = 0x6573_5546;
        let ext4 = 0xef53;
        assert!(is_coherent(Some(ext4)));
        for file_system in [Some(nfs), Some(smb), Some(ceph), Some(fuse), None] {
            let dir = tempfile::tempdir().unwrap();
            let opened = OsFile::open(&dir.path().join("db")).unwrap();
            // A write to this direct descriptor would fail.
            let read_only = std::fs::File::open(dir.path().join("db")).unwrap();
            let direct = Some(Direct { file: Some(read_only), is_rejected: AtomicBool::new(false) });
            let file = OsFile { direct, is_coherent: is_coherent(file_system), ..opened };
            file.write_at(0, page(7).filled()).unwrap();
            assert_eq!(file.map(1 << 20).unwrap().page(FilePage(0)), page(7).filled());
            assert!(!file.writes_directly(), "{file_system:x?}");
        }
    }

    #[test]
    fn one_descriptor_serves_direct_and_buffered_io() {
        for is_coherent in [true, false] {
            let dir = tempfile::tempdir().unwrap();
            let opened = OsFile::open(&dir.path().join("db")).unwrap();
            let file =
                OsFile { is_coherent: is_coherent && opened.is_coherent, ..opened }.with_one_descriptor();
            assert!(file.direct.as_ref().is_none_or(|direct| direct.file.is_none()));
            assert_eq!(file.is_file_direct, file.is_direct());
            file.write_at(0, page(7).filled()).unwrap();
            file.write_at(1, &[8]).unwrap();
            let mut found = page(0);
            let mut bytes = [0; 3];
            file.read_device_at(0, found.fill(PAGE_BYTES)).unwrap();
            file.read_device_at(0, &mut bytes).unwrap();
            let map = file.map(1 << 20).unwrap();
            assert_eq!([&found.filled()[..3], &bytes, &map.page(FilePage(0))[..3]], [[7, 8, 7]; 3]);
        }
    }

    /// Simulates a kernel that reports no alignment, and a device that rejects direct I/O.
    #[test]
    fn probes_direct_io_and_falls_back_to_buffered() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        let mut file = OsFile::open(&path).unwrap();
        file.write_at(0, page(3).filled()).unwrap();
        let known = file.is_direct();
        let mut options = std::fs::File::options();
        file.direct = Direct::open(&path, options.read(true).write(true), DirectAccess::default());
        assert_eq!(file.is_direct(), known);
        if let Some(direct) = &file.direct {
            let rejected = direct.accepts(Err(Errno::INVAL.into()));
            assert!(rejected.is_none() && !file.is_direct());
        } else {
            harness::test_size::skip("the temporary directory has no O_DIRECT");
        }
        file.write_at(0, page(4).filled()).unwrap();
        let mut found = page(0);
        file.read_device_at(0, found.fill(PAGE_BYTES)).unwrap();
        assert_eq!(found.filled(), page(4).filled());
    }

    #[test]
    fn a_buffered_write_stays_cached_when_it_is_read_from_the_device() {
        let dir = tempfile::tempdir().unwrap();
        let file = OsFile::open(&dir.path().join("db")).unwrap().with_buffered_writes().with_one_descriptor();
        file.write_at(0, page(3).filled()).unwrap();
        file.start_write_back(0, PAGE_BYTES as u64).unwrap();
        let mut found = page(0);
        file.read_device_at(0, found.fill(PAGE_BYTES)).unwrap();
        file.finish_write_back(0, PAGE_BYTES as u64).unwrap();
        assert_eq!(found.filled(), page(3).filled());
        assert!(!file.writes_directly() && !file.is_file_direct);
        assert_eq!(file.map(1 << 20).unwrap().is_cached(0, PAGE_BYTES), Some(true));
    }

    /// `/proc` has no sync, like squashfs.
    #[test]
    fn only_a_read_only_file_needs_no_sync() {
        let path = Path::new("/proc/version");
        OsFile::open_read_only(path).unwrap().sync().unwrap();
        OsFile::new(std::fs::File::open(path).unwrap()).sync().unwrap_err();
    }

    #[test]
    fn a_read_only_file_rejects_writes() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        OsFile::open(&path).unwrap().write_at(0, page(3).filled()).unwrap();
        let file = OsFile::open_read_only(&path).unwrap();
        file.write_at(0, page(4).filled()).unwrap_err();
        file.write_at(0, &[4]).unwrap_err();
        let mut found = page(0);
        file.read_device_at(0, found.fill(PAGE_BYTES)).unwrap();
        assert_eq!(found.filled(), page(3).filled());
    }
}
