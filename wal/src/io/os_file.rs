//! A real file: its durable writes, and the fallback to another method if the kernel rejects one.

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use base::files::DirectAccess;
use rustix::io::{Errno, retry_on_intr};

use super::descriptor::Descriptor;
use super::ring::{IdleRing, Ring};
use super::system::{self, write_dsync};
use super::{AlignedBuffer, AsyncWrite, EffectiveMethod, File, Method, Overwriting, write_all};
use crate::segment::sector::SECTOR;
use crate::sync::lock;

/// The unit of `st_blocks`.
const STAT_BLOCK_BYTES: u64 = 512;

pub(super) struct OsFile {
    fd: Arc<Descriptor>,
    access: DirectAccess,
    chosen: WriteMethod,
    /// The ring for asynchronous writes, if the requested method allows them.
    idle_ring: Option<IdleRing>,
    /// A durable write has succeeded with this method, so later errors are real failures and cause no fallback.
    has_written: bool,
    /// The file system cannot reserve space before a write.
    is_sparse: bool,
}

/// How a file makes its writes durable.
pub(super) struct WriteMethod {
    pub(super) method: Method,
    /// Why it is not the requested method.
    pub(super) refused: Option<String>,
    /// The ring of [`Method::Ring`].
    pub(super) ring: Option<Arc<Mutex<Ring>>>,
}

impl WriteMethod {
    /// Changes to a method without the ring. Only the first reason is kept.
    pub(super) fn fall_back(&mut self, method: Method, reason: impl FnOnce() -> String) {
        self.refused.get_or_insert_with(reason);
        self.method = method;
        self.ring = None;
    }
}

impl OsFile {
    pub(super) fn new(
        fd: Descriptor,
        access: DirectAccess,
        chosen: WriteMethod,
        idle_ring: Option<IdleRing>,
    ) -> Self {
        Self { fd: Arc::new(fd), access, chosen, idle_ring, has_written: false, is_sparse: false }
    }

    fn ring_for_async_write(&self) -> Option<&IdleRing> {
        let is_direct = matches!(self.chosen.method, Method::DirectDsync | Method::Ring);
        // A file's first write is synchronous: it detects what the kernel and the device support.
        if !self.has_written || !is_direct || self.fd.avoids_ring.load(Ordering::Relaxed) {
            return None;
        }
        self.idle_ring.as_ref()
    }

    /// Writes and syncs with the current method. The write may be short.
    fn write_and_sync(&self, offset: u64, bytes: &[u8]) -> io::Result<usize> {
        match self.chosen.method {
            Method::Auto | Method::DirectDsync | Method::Dsync => write_dsync(&self.fd, offset, bytes),
            Method::Ring => {
                let ring = self.chosen.ring.as_ref().expect("a file with Method::Ring has the ring");
                lock(ring).write_durable(&self.fd, offset, bytes)
            }
            Method::Fdatasync => {
                let written = retry_on_intr(|| rustix::io::pwrite(&self.fd, bytes, offset))?;
                self.fd.sync_data()?;
                Ok(written)
            }
        }
    }

    /// Falls back to the next method if the kernel does not support the current one, and returns whether it did. The
    /// kernel reports that before it writes anything, so this never retries a failed write.
    fn try_next_method(&mut self, error: &io::Error) -> bool {
        // With `INVAL`, the device needs an alignment above 4096, or the kernel is too old for the flags.
        let errno = error.raw_os_error().map(Errno::from_raw_os_error);
        let is_unsupported =
            matches!(errno, Some(Errno::OPNOTSUPP | Errno::NOSYS | Errno::PERM | Errno::INVAL));
        let failed = self.chosen.method;
        // FUSE reports no alignment, so earlier writes may have been aligned by chance. No write is in flight there.
        let may_be_unaligned = errno == Some(Errno::INVAL) && failed == Method::Fdatasync;
        if !is_unsupported || (self.has_written && !may_be_unaligned) {
            return false;
        }
        let next = match failed {
            Method::Ring => Method::DirectDsync,
            Method::Auto | Method::DirectDsync => Method::Dsync,
            Method::Dsync | Method::Fdatasync => Method::Fdatasync,
        };
        // These steps give up direct I/O, so they help only if the file has used it.
        let leaves_direct_io = matches!(failed, Method::Auto | Method::DirectDsync | Method::Fdatasync);
        if leaves_direct_io && !self.fd.switch_to_page_cache() {
            return false;
        }
        self.chosen.fall_back(next, || format!("{failed:?}: {error}"));
        true
    }
}

impl File for OsFile {
    fn length(&self) -> io::Result<u64> {
        let stat = rustix::fs::fstat(&self.fd)?;
        Ok(u64::try_from(stat.st_size).unwrap_or(0))
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<usize> {
        let mut filled = 0;
        while filled < into.len() {
            match self.access.read_at(&self.fd, offset + filled as u64, &mut into[filled..]) {
                Ok(0) => break,
                Ok(bytes) => filled += bytes,
                Err(error) => match Errno::from_io_error(&error) {
                    Some(Errno::INTR) => {}
                    // The file ended within a block, and `O_DIRECT` cannot continue from there.
                    Some(Errno::INVAL) if !filled.is_multiple_of(SECTOR) => break,
                    Some(Errno::INVAL) if filled == 0 && self.fd.switch_to_page_cache() => {}
                    _ => return Err(error),
                },
            }
        }
        Ok(filled)
    }

    fn write_durable(&mut self, offset: u64, bytes: &[u8]) -> io::Result<usize> {
        loop {
            let result =
                write_all(bytes.len(), |from| self.write_and_sync(offset + from as u64, &bytes[from..]));
            match result {
                Ok(written) => {
                    self.has_written = true;
                    self.fd.check_not_deleted()?;
                    return Ok(written);
                }
                Err(error) if self.try_next_method(&error) => {}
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
        let Some(idle_ring) = self.ring_for_async_write() else { return Err(buffer) };
        Ok(Box::new(idle_ring.begin(Arc::clone(&self.fd), offset, buffer, bytes)?))
    }

    fn can_begin_durable(&self) -> bool {
        self.ring_for_async_write().is_some_and(IdleRing::is_available)
    }

    fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<usize> {
        loop {
            match retry_on_intr(|| rustix::io::pwrite(&self.fd, bytes, offset)) {
                Err(Errno::INVAL) if self.fd.switch_to_page_cache() => {
                    self.chosen.refused.get_or_insert_with(|| format!("O_DIRECT: {}", Errno::INVAL));
                    if self.chosen.method != Method::Fdatasync {
                        self.chosen.method = Method::Dsync;
                    }
                }
                written => return Ok(written?),
            }
        }
    }

    /// Also with [`Method::Fdatasync`], on a file system whose durable writes are not trusted.
    fn is_direct(&self) -> bool {
        self.fd.is_direct()
    }

    fn sync(&mut self) -> io::Result<()> {
        self.fd.sync_data()
    }

    fn allocate(&mut self, bytes: u64) -> io::Result<()> {
        let length = self.length()?;
        if bytes > length {
            base::files::check_file_size(bytes)?;
        }
        if length == 0 {
            // If this fails, the file is used anyway, and `keep_space` reports it.
            let _ = system::disable_copy_on_write(&self.fd);
        }

        let allocated_bytes = rustix::fs::fstat(&self.fd)?.st_blocks as u64 * STAT_BLOCK_BYTES;
        let file_system = rustix::fs::fstatvfs(&self.fd)?;
        let available_bytes = file_system.f_bavail.saturating_mul(file_system.f_frsize);
        if is_too_full(file_system.f_blocks, available_bytes, bytes.saturating_sub(allocated_bytes)) {
            // A failing `fallocate` would first consume the remaining space, which others need.
            return Err(Errno::NOSPC.into());
        }

        rustix::fs::ftruncate(&self.fd, bytes)?;
        match system::reserve(&self.fd, bytes) {
            Ok(()) => Ok(()),
            // Without `fallocate`, writing the zeros reserves the space.
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => {
                self.is_sparse = true;
                Ok(())
            }
            Err(error) => Err(error.into()),
        }
    }

    fn takes_space(&self) -> bool {
        !self.is_sparse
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
        EffectiveMethod { method: self.chosen.method, refused: self.chosen.refused.clone() }
    }
}

/// Unlimited tmpfs, ramfs and many network file systems report zero blocks.
fn is_too_full(blocks: u64, available_bytes: u64, bytes: u64) -> bool {
    blocks > 0 && available_bytes < bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::{Access, Io, OsIo};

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
            return harness::test_size::skip(&format!("no io_uring, or no O_DIRECT: {:?}", file.chosen()));
        };
        assert!(file.begin_durable(0, buffer(3), 8192).is_err(), "one at a time");
        while !begun.has_ended() {
            std::thread::yield_now();
        }
        let (returned, written) = begun.finish();
        assert_eq!((written.unwrap(), returned.as_ref()), (8192, &[2; 8192][..]));
        // Dropping the write waits for it, also if the file was dropped first.
        let begun = file.begin_durable(8192, returned, 4096).ok().expect("the ring is idle again");
        drop(file);
        drop(begun);
        let content = std::fs::read(dir.path().join("file")).unwrap();
        assert_eq!(
            (content.len(), &content[..4096], &content[4096..]),
            (12288, &[1; 4096][..], &[2; 8192][..])
        );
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
