//! The real files.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use rustix::fs::{Mode, OFlags};
use rustix::io::{Errno, retry_on_intr};

use super::descriptor::Descriptor;
use super::ring::{self, IdleRing, Ring};
use super::system::{self, write_dsync};
use super::write_all::write_all;
use super::{Access, AlignedBuffer, AsyncWrite, Directory, EffectiveMethod, File, Io, Method, Overwriting};

/// A file is truncated in steps of this size before it is removed.
const REMOVE_STEP: u64 = 1 << 20;
/// The pause between those steps. Unlinking 64 MiB at once stalls commits for 10 ms on a mount with `discard`.
const REMOVE_PAUSE: Duration = Duration::from_millis(2);

/// The operating system's files. With [`Method::Ring`] they share one ring.
#[derive(Clone, Default)]
pub struct OsIo {
    ring: Arc<Mutex<RingState>>,
    /// The ring for asynchronous writes.
    idle_ring: IdleRing,
    /// The last synced directory, kept open so that a sync works when file descriptors run out.
    synced_dir: Arc<Mutex<Option<SyncedDirectory>>>,
    /// Paths below it go through its descriptor.
    root: Option<Arc<Directory>>,
}

struct SyncedDirectory {
    path: PathBuf,
    file: Arc<fs::File>,
}

#[derive(Default)]
enum RingState {
    #[default]
    Untried,
    Ready(Arc<Mutex<Ring>>),
    Denied(String),
}

impl OsIo {
    /// Makes no system calls.
    pub fn new() -> Self {
        Self::default()
    }

    /// Behaves as if io_uring were denied for `reason`, without trying it.
    #[doc(hidden)]
    pub fn without_io_uring(reason: &str) -> Self {
        let ring = Arc::new(Mutex::new(RingState::Denied(format!("io_uring: {reason}"))));
        Self { ring, idle_ring: IdleRing::unavailable(), ..Self::default() }
    }

    /// Makes the system calls of io_uring once, to see whether the process survives them.
    #[doc(hidden)]
    pub fn try_io_uring() -> io::Result<()> {
        ring::try_calls()
    }

    /// Reaches the files of `directory` through its descriptor, whatever its path leads to later. A durable write to a
    /// file that was deleted from a disk fails.
    #[doc(hidden)]
    pub fn with_directory(self, directory: Arc<Directory>) -> Self {
        Self { root: Some(directory), synced_dir: Arc::default(), ..self }
    }

    fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        self.root.as_ref().map_or_else(|| Ok(path.to_owned()), |root| root.resolve(path))
    }

    /// Sets up the ring at the first call. A failure is remembered and not retried.
    fn ring(&self) -> Result<Arc<Mutex<Ring>>, String> {
        let mut state = self.ring.lock().unwrap_or_else(PoisonError::into_inner);
        if matches!(*state, RingState::Untried) {
            *state = match Ring::new() {
                Ok(ring) => RingState::Ready(Arc::new(Mutex::new(ring))),
                Err(error) => RingState::Denied(format!("io_uring: {error}")),
            };
        }
        match &*state {
            RingState::Ready(ring) => Ok(Arc::clone(ring)),
            RingState::Denied(why) => Err(why.clone()),
            RingState::Untried => unreachable!("the ring was set up above"),
        }
    }

    /// Opens a directory, or returns the cached one.
    fn directory(&self, path: &Path) -> io::Result<Arc<fs::File>> {
        let mut kept = self.synced_dir.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(dir) = kept.as_ref().filter(|dir| dir.path == path && is_at(&dir.file, path)) {
            return Ok(Arc::clone(&dir.file));
        }
        let file = Arc::new(fs::File::open(path)?);
        *kept = Some(SyncedDirectory { path: path.to_path_buf(), file: Arc::clone(&file) });
        Ok(file)
    }
}

/// Whether `path` still refers to the open directory.
fn is_at(dir: &fs::File, path: &Path) -> bool {
    let (Ok(open), Ok(named)) = (rustix::fs::fstat(dir), rustix::fs::stat(path)) else { return false };
    (open.st_dev, open.st_ino) == (named.st_dev, named.st_ino)
}

impl Io for OsIo {
    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(self.resolve(dir)?)? {
            if let Ok(name) = entry?.file_name().into_string() {
                names.push(name);
            }
        }
        Ok(names)
    }

    fn open(&self, path: &Path, access: Access, method: Method) -> io::Result<Box<dyn File>> {
        let path = &self.resolve(path)?;
        let mut refused = None;
        let mut ring = None;
        // An explicitly requested method other than `Ring` never uses io_uring.
        let allows_async = matches!(method, Method::Auto | Method::Ring);
        if method == Method::Ring && access != Access::Read {
            match self.ring() {
                Ok(ready) => ring = Some(ready),
                Err(why) => refused = Some(why),
            }
        }
        let flags = match access {
            Access::Read => OFlags::RDONLY,
            Access::Write => OFlags::RDWR,
            Access::Create => OFlags::RDWR | OFlags::CREATE,
        } | OFlags::CLOEXEC
            | OFlags::NOFOLLOW;
        let open = |flags| retry_on_intr(|| rustix::fs::open(path, flags, Mode::RUSR | Mode::WUSR));
        let direct = matches!(method, Method::Auto | Method::Ring | Method::DirectDsync);
        let opened =
            system::DIRECT.filter(|_| direct).map_or(Err(Errno::INVAL), |direct| open(flags | direct));
        let (fd, method) = match opened {
            Ok(fd) if ring.is_some() => (fd, Method::Ring),
            Ok(fd) => (fd, Method::DirectDsync),
            Err(Errno::INVAL | Errno::OPNOTSUPP) => {
                if direct {
                    refused.get_or_insert_with(|| "O_DIRECT: refused by the file system".to_owned());
                    ring = None;
                }
                let method = if method == Method::Fdatasync { method } else { Method::Dsync };
                (open(flags)?, method)
            }
            Err(error) => return Err(error.into()),
        };
        if let Some(mode) =
            self.root.as_ref().and_then(|root| root.file_mode()).filter(|_| access != Access::Read)
        {
            // The owner of the directory reports a file system without modes.
            let _ = rustix::fs::fchmod(&fd, Mode::from_raw_mode(mode as _));
        }
        let mut fd = Descriptor::new(fd);
        let needs_no_dsync = access == Access::Read || method == Method::Fdatasync;
        let method = if needs_no_dsync || system::has_durable_writes(&fd) {
            method
        } else {
            refused = Some("RWF_DSYNC: not known to flush on this file system".to_owned());
            ring = None;
            Method::Fdatasync
        };
        let idle_ring = allows_async.then(|| self.idle_ring.clone());
        if self.root.is_some() {
            fd.detect_deletion();
        }
        Ok(Box::new(OsFile {
            fd: Arc::new(fd),
            method,
            refused,
            ring,
            idle_ring,
            written: false,
            sparse_allocation: false,
        }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(self.resolve(from)?, self.resolve(to)?)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        if let Some(root) = self.root.as_ref().filter(|root| root.saves_descriptors() && root.path() == dir) {
            return root.sync();
        }
        // Syncs outside the lock, because it may take long.
        let dir = self.directory(&self.resolve(dir)?)?;
        dir.sync_all()
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let path = &self.resolve(path)?;
        let file = fs::OpenOptions::new().write(true).open(path)?;
        let mut length = file.metadata()?.len();
        while length > REMOVE_STEP {
            length -= REMOVE_STEP;
            file.set_len(length)?;
            thread::sleep(REMOVE_PAUSE);
        }
        fs::remove_file(path)
    }

    fn await_earlier_writes(&self, dir: &Path) -> io::Result<()> {
        if self.root.as_ref().is_some_and(|root| root.take_awaited_writes(dir)) {
            return Ok(());
        }
        super::await_earlier_writes(&self.resolve(dir)?, &|_, _| Ok(()))
    }

    fn for_directory(&self, directory: &Arc<Directory>) -> Option<Arc<dyn Io>> {
        Some(Arc::new(self.clone().with_directory(Arc::clone(directory))))
    }

    fn close_idle_descriptors(&self) {
        self.idle_ring.close();
    }
}

struct OsFile {
    fd: Arc<Descriptor>,
    method: Method,
    refused: Option<String>,
    ring: Option<Arc<Mutex<Ring>>>,
    idle_ring: Option<IdleRing>,
    /// A durable write has succeeded with this method, so later errors are real failures and cause no fallback.
    written: bool,
    /// The file system cannot reserve space before a write.
    sparse_allocation: bool,
}

impl OsFile {
    /// A file's first write is synchronous: it detects what the kernel and the device support.
    fn ring_for_async_write(&self) -> Option<&IdleRing> {
        self.idle_ring
            .as_ref()
            .filter(|_| !self.fd.avoids_ring.load(Ordering::Relaxed))
            .filter(|_| self.written && matches!(self.method, Method::DirectDsync | Method::Ring))
    }

    fn write_once(&mut self, offset: u64, bytes: &[u8]) -> io::Result<usize> {
        write_all(bytes.len(), |from| {
            let offset = offset + from as u64;
            let bytes = &bytes[from..];
            match self.method {
                Method::Ring => {
                    let ring = self.ring.as_ref().expect("a file with Method::Ring has the ring");
                    ring.lock().unwrap_or_else(PoisonError::into_inner).write_durable(&self.fd, offset, bytes)
                }
                Method::Fdatasync => {
                    let written = retry_on_intr(|| rustix::io::pwrite(&self.fd, bytes, offset))?;
                    self.fd.sync_data()?;
                    Ok(written)
                }
                Method::Auto | Method::DirectDsync | Method::Dsync => write_dsync(&self.fd, offset, bytes),
            }
        })
    }

    /// Falls back to the next method if the kernel does not support the current one. The kernel reports that before it
    /// writes anything, so this never retries a failed write.
    fn fall_back(&mut self, error: &io::Error) -> bool {
        let unknown = match error.raw_os_error().map(Errno::from_raw_os_error) {
            Some(Errno::OPNOTSUPP | Errno::NOSYS | Errno::PERM) => true,
            // The device needs an alignment above 4096, or the kernel is too old for the flags.
            Some(Errno::INVAL) => true,
            _ => false,
        };
        if self.written || !unknown {
            return false;
        }
        let next = match self.method {
            Method::Ring => Method::DirectDsync,
            Method::Auto | Method::DirectDsync => {
                if !self.switch_to_page_cache() {
                    return false;
                }
                Method::Dsync
            }
            Method::Dsync => Method::Fdatasync,
            Method::Fdatasync => {
                if !self.switch_to_page_cache() {
                    return false;
                }
                Method::Fdatasync
            }
        };
        self.refused.get_or_insert_with(|| format!("{:?}: {error}", self.method));
        self.method = next;
        self.ring = None;
        true
    }

    /// Switches the file to the page cache, and returns whether that is a change. A device with blocks larger than the
    /// log's rejects direct I/O with `EINVAL`, before it does anything.
    fn switch_to_page_cache(&self) -> bool {
        let flags = rustix::fs::fcntl_getfl(&self.fd).unwrap_or(OFlags::empty());
        system::DIRECT.is_some_and(|direct| {
            flags.contains(direct) && rustix::fs::fcntl_setfl(&self.fd, flags - direct).is_ok()
        })
    }
}

impl File for OsFile {
    fn length(&self) -> io::Result<u64> {
        Ok(u64::try_from(rustix::fs::fstat(&self.fd)?.st_size).unwrap_or(0))
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<usize> {
        let mut filled = 0;
        while filled < into.len() {
            match rustix::io::pread(&self.fd, &mut into[filled..], offset + filled as u64) {
                Ok(0) => break,
                Ok(bytes) => filled += bytes,
                Err(Errno::INTR) => {}
                // The file ended within a block, and `O_DIRECT` cannot continue from there.
                Err(Errno::INVAL) if !filled.is_multiple_of(512) => break,
                Err(Errno::INVAL) if filled == 0 && self.switch_to_page_cache() => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(filled)
    }

    fn write_durable(&mut self, offset: u64, bytes: &[u8]) -> io::Result<usize> {
        loop {
            match self.write_once(offset, bytes) {
                Ok(written) => {
                    self.written = true;
                    return self.fd.check_not_deleted().map(|()| written);
                }
                Err(error) if self.fall_back(&error) => {}
                Err(error) => return Err(error),
            }
        }
    }

    fn begin_durable(
        &mut self,
        offset: u64,
        buffer: AlignedBuffer,
        bytes: usize,
    ) -> Result<Box<dyn AsyncWrite>, AlignedBuffer> {
        match self.ring_for_async_write() {
            Some(idle_ring) => Ok(Box::new(idle_ring.begin(Arc::clone(&self.fd), offset, buffer, bytes)?)),
            None => Err(buffer),
        }
    }

    fn can_begin_durable(&self) -> bool {
        self.ring_for_async_write().is_some_and(IdleRing::is_available)
    }

    fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<usize> {
        loop {
            match retry_on_intr(|| rustix::io::pwrite(&self.fd, bytes, offset)) {
                Err(Errno::INVAL) if self.switch_to_page_cache() => {
                    self.refused.get_or_insert_with(|| format!("O_DIRECT: {}", Errno::INVAL));
                    if self.method != Method::Fdatasync {
                        self.method = Method::Dsync;
                    }
                }
                written => return Ok(written?),
            }
        }
    }

    /// Also with [`Method::Fdatasync`], on a file system whose durable writes are not trusted.
    fn is_direct(&self) -> bool {
        let flags = rustix::fs::fcntl_getfl(&self.fd).unwrap_or(OFlags::empty());
        system::DIRECT.is_some_and(|direct| flags.contains(direct))
    }

    fn sync(&mut self) -> io::Result<()> {
        self.fd.sync_data()
    }

    fn allocate(&mut self, bytes: u64) -> io::Result<()> {
        if self.length()? == 0 {
            // If this fails, the file is used anyway, and `keep_space` reports it.
            let _ = system::disable_copy_on_write(&self.fd);
        }
        let have = rustix::fs::fstat(&self.fd)?.st_blocks as u64 * 512;
        let space = rustix::fs::fstatvfs(&self.fd)?;
        if is_too_full(
            space.f_blocks,
            space.f_bavail.saturating_mul(space.f_frsize),
            bytes.saturating_sub(have),
        ) {
            // A failing `fallocate` would first consume the remaining space, which others need.
            return Err(Errno::NOSPC.into());
        }
        rustix::fs::ftruncate(&self.fd, bytes)?;
        match system::reserve(&self.fd, bytes) {
            Ok(()) => Ok(()),
            // Without `fallocate`, writing the zeros reserves the space.
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => {
                self.sparse_allocation = true;
                Ok(())
            }
            Err(error) => Err(error.into()),
        }
    }

    fn takes_space(&self) -> bool {
        !self.sparse_allocation
    }

    fn keep_space(&mut self, from: u64) -> io::Result<Overwriting> {
        let bytes = self.length()?.saturating_sub(from);
        // An empty range fails with `EINVAL`.
        match system::unshare(&self.fd, from, bytes) {
            Ok(()) => Ok(Overwriting::InPlace),
            Err(Errno::NOSPC | Errno::DQUOT) => Ok(Overwriting::Elsewhere),
            // This file system shares no blocks, so there is nothing to copy.
            Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL) => system::overwriting(&self.fd),
            Err(error) => Err(error.into()),
        }
    }

    fn chosen(&self) -> EffectiveMethod {
        EffectiveMethod { method: self.method, refused: self.refused.clone() }
    }
}

/// Unlimited tmpfs, ramfs and many network file systems report zero blocks.
fn is_too_full(blocks: u64, available_bytes: u64, bytes: u64) -> bool {
    blocks > 0 && available_bytes < bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A hard link shows the file's length at the time of the unlink.
    #[test]
    fn truncates_a_large_file_before_removing_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("large");
        let other = dir.path().join("other");
        fs::write(&path, vec![1; 5 * REMOVE_STEP as usize + 1]).unwrap();
        fs::hard_link(&path, &other).unwrap();
        OsIo::new().remove(&path).unwrap();
        assert!(!path.exists());
        let left = fs::metadata(&other).unwrap().len();
        assert!(left > 0 && left <= REMOVE_STEP, "{left} bytes at once");
    }

    #[test]
    fn a_file_system_with_zero_blocks_is_not_full() {
        assert!(!is_too_full(0, 0, u64::MAX));
        assert!(is_too_full(1000, 0, 1) && is_too_full(1000, 40_960, 40_961));
        assert!(!is_too_full(1000, 40_960, 40_960));
    }

    #[test]
    #[cfg(any(not(target_os = "linux"), feature = "portable"))]
    fn every_method_is_a_write_and_a_sync() {
        let dir = tempfile::tempdir().unwrap();
        for (name, method) in Method::NAMES {
            let mut file = OsIo::new().open(&dir.path().join(name), Access::Create, method).unwrap();
            assert_eq!(file.write_durable(0, AlignedBuffer::new(4096).as_ref()).unwrap(), 4096);
            assert_eq!(file.chosen().method, Method::Fdatasync);
        }
    }

    /// A misaligned buffer gets the same error as a write to a device with larger blocks.
    #[test]
    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    fn falls_back_to_the_page_cache_if_direct_io_fails() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("odd");
        let odd = 1..4097;
        let open = |access| OsIo::new().open(&path, access, Method::DirectDsync).unwrap();
        let bytes = vec![7; 8192];
        for mut file in [open(Access::Create), open(Access::Write)] {
            assert_eq!(file.write(0, &bytes[odd.clone()]).unwrap(), 4096);
            assert!(file.chosen().method == Method::Dsync);
            file.sync().unwrap();
        }
        let mut found = vec![0; 8192];
        assert_eq!(open(Access::Read).read_at(0, &mut found[odd]).unwrap(), 4096);
        assert_eq!((found[0], &found[1..4097], found[4097]), (0, &bytes[..4096], 0));
    }

    /// Only one at a time, only after a first synchronous write, and not with another explicitly requested method.
    #[test]
    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    fn writes_asynchronously_where_supported() {
        let dir = tempfile::tempdir().unwrap();
        let io = OsIo::new();
        let buffer = |byte| {
            let mut buffer = AlignedBuffer::new(8192);
            buffer.as_mut().fill(byte);
            buffer
        };
        let open = |name, method| io.open(&dir.path().join(name), Access::Create, method).unwrap();
        let mut named = open("named", Method::DirectDsync);
        let mut file = open("file", Method::Auto);
        assert!(file.begin_durable(0, buffer(1), 8192).is_err());
        for file in [&mut named, &mut file] {
            file.write_durable(0, buffer(1).as_ref()).unwrap();
        }
        assert!(named.begin_durable(0, buffer(2), 8192).is_err());
        let Ok(mut begun) = file.begin_durable(4096, buffer(2), 8192) else {
            return test_size::skip(&format!("no io_uring, or no O_DIRECT: {:?}", file.chosen()));
        };
        assert!(file.begin_durable(0, buffer(3), 8192).is_err(), "one at a time");
        while !begun.has_ended() {
            thread::yield_now();
        }
        let (returned, written) = begun.finish();
        assert_eq!((written.unwrap(), returned.as_ref()), (8192, &[2; 8192][..]));
        // Dropping the write waits for it, also if the file was dropped first.
        let begun = file.begin_durable(8192, returned, 4096).ok().expect("the ring is idle again");
        drop(file);
        drop(begun);
        let content = fs::read(dir.path().join("file")).unwrap();
        assert_eq!(
            (content.len(), &content[..4096], &content[4096..]),
            (12288, &[1; 4096][..], &[2; 8192][..])
        );
    }

    #[test]
    fn caches_a_directory_until_it_is_renamed() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("log");
        let other = parent.path().join("other");
        let io = OsIo::new();
        fs::create_dir(&dir).unwrap();
        io.sync_dir(&dir).unwrap();
        let first = io.directory(&dir).unwrap();
        assert!(Arc::ptr_eq(&first, &io.directory(&dir).unwrap()));
        fs::rename(&dir, &other).unwrap();
        io.sync_dir(&dir).unwrap_err();
        fs::create_dir(&dir).unwrap();
        assert!(!Arc::ptr_eq(&first, &io.directory(&dir).unwrap()));
    }

    #[test]
    fn rejects_an_allocation_beyond_the_free_space() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("huge");
        let mut file = OsIo::new().open(&path, Access::Create, Method::Auto).unwrap();
        let error = file.allocate(1 << 60).unwrap_err();
        assert_eq!(error.raw_os_error(), Some(Errno::NOSPC.raw_os_error()));
        assert_eq!(file.length().unwrap(), 0);
    }
}
