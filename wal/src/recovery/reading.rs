//! Reads one file with several concurrent reads, while the caller scans the parts that have arrived.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, Scope};

use base::mutants::fault;
use base::threads;
use base::threads::Kind;
use base::thresholds::crossed;

use super::Recovery;
use crate::error::Error;
use crate::io::{Access, AlignedBuffer, File, Method};
use crate::segment::Name;
use crate::segment::lanes::{ForeignSectors, Lanes, Part};
use crate::segment::sector::BLOCK;
use crate::sync::lock;
use crate::thresholds::MAX_UNTHREADED_FILE_BYTES;

/// Concurrent reads of one file.
const READERS: usize = 3;

#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadRequest {
    pub(crate) id: u64,
    /// The expected length; no more than this is read.
    pub(crate) file_bytes: u64,
    /// With any access but `Access::Read`, the file is synced before it is read.
    pub(crate) access: Access,
    pub(crate) foreign: ForeignSectors,
}

/// A file whose parts may still be arriving.
pub(crate) struct ReadSegment {
    pub(crate) path: PathBuf,
    /// Its actual length.
    pub(crate) file_bytes: u64,
    pub(crate) lanes: Arc<Lanes>,
}

impl Recovery<'_> {
    pub(crate) fn open(&self, id: u64, access: Access) -> Result<(PathBuf, Box<dyn File>), Error> {
        let path = Name::Segment(id).in_dir(self.dir);
        // Always with direct I/O: after a failed sync, the page cache shows data that the device does not have.
        let method = Method::DirectDsync;
        fault!(WalFault::ReadsCache, let method = Method::Dsync);
        let file = self.io.open(&path, access, method).map_err(|source| Error::io("open", &path, source))?;
        Ok((path, file))
    }

    /// Reads a whole file.
    pub(crate) fn read(&self, request: ReadRequest) -> Result<ReadSegment, Error> {
        self.read_while(request, |segment| segment)
    }

    /// Reads a whole file while `work` runs on it; `work` blocks on parts that have not arrived. If a read fails, the
    /// result of `work` is discarded.
    pub(super) fn read_while<R>(
        &self,
        request: ReadRequest,
        work: impl FnOnce(ReadSegment) -> R,
    ) -> Result<R, Error> {
        let (path, mut file) = self.open(request.id, request.access)?;
        if request.access != Access::Read {
            // The caller will rely on this data, so it must not be only in a cache.
            file.sync().map_err(|source| Error::io("sync", &path, source))?;
            // Some file systems have direct reads, but no direct writes.
            if !file.is_direct() {
                drop(file);
                (_, file) = self.open(request.id, Access::Read)?;
            }
        }
        let file_bytes = file.length().map_err(|source| Error::io("measure", &path, source))?;

        let bytes = file_bytes.min(request.file_bytes);
        let lanes = Arc::new(Lanes::new(bytes));
        let reading = Reading {
            recovery: self,
            request,
            path: &path,
            bytes,
            lanes: &lanes,
            next: AtomicUsize::new(0),
            failure: Mutex::default(),
        };
        let segment = ReadSegment { path: path.clone(), file_bytes, lanes: Arc::clone(&lanes) };
        let result = if bytes <= MAX_UNTHREADED_FILE_BYTES.get() {
            reading.run(&*file);
            work(segment)
        } else {
            crossed!(MAX_UNTHREADED_FILE_BYTES, lanes.set(0, Part::default()));
            thread::scope(|scope| {
                reading.start_threads(scope, file);
                work(segment)
            })
        };

        let failure = lock(&reading.failure).take();
        failure.map_or(Ok(result), Err)
    }
}

/// One file, read by several threads.
struct Reading<'a> {
    recovery: &'a Recovery<'a>,
    request: ReadRequest,
    path: &'a Path,
    bytes: u64,
    lanes: &'a Lanes,
    /// The next unclaimed part.
    next: AtomicUsize,
    failure: Mutex<Option<Error>>,
}

impl Reading<'_> {
    /// Starts up to [`READERS`] threads, each with its own open file. If some cannot start, the others read their
    /// share. If not even the first can, this thread reads everything before it returns.
    fn start_threads<'scope>(&'scope self, scope: &'scope Scope<'scope, '_>, file: Box<dyn File>) {
        let mut has_thread = false;
        for _ in 1..READERS {
            let Ok((_, other_file)) = self.recovery.open(self.request.id, Access::Read) else { break };
            if threads::spawn_scoped(Kind::Job, scope, move || self.run(&*other_file)).is_err() {
                break;
            }
            has_thread = true;
        }
        if has_thread {
            let _ = threads::spawn_scoped(Kind::Job, scope, move || self.run(&*file));
        } else {
            self.run(&*file);
        }
    }

    /// Reads parts until none is left. Sets every claimed part, to zeros after a failure, because another thread may
    /// wait for it.
    fn run(&self, file: &dyn File) {
        let _guard = FillIfPanicking(self.lanes);
        let part_bytes = self.lanes.part_bytes();
        let max_len = self.bytes.next_multiple_of(BLOCK as u64).min(part_bytes as u64) as usize;
        let mut buffer = AlignedBuffer::new(max_len);
        loop {
            let at = self.next.fetch_add(1, Ordering::Relaxed);
            if at >= self.lanes.parts() {
                return;
            }
            if self.has_failed() {
                self.lanes.set(at, Part::default());
                continue;
            }
            let offset = (at * part_bytes) as u64;
            match file.read_at(offset, buffer.as_mut()) {
                Ok(read) => {
                    let read = (self.bytes - offset).min(read as u64) as usize;
                    self.lanes.fill(at, self.request.id, &buffer.as_ref()[..read], self.request.foreign);
                }
                Err(source) => {
                    self.fail(Error::failed_read(self.path, offset, source));
                    self.lanes.set(at, Part::default());
                }
            }
        }
    }

    fn has_failed(&self) -> bool {
        lock(&self.failure).is_some()
    }

    /// Keeps the first error.
    fn fail(&self, error: Error) {
        lock(&self.failure).get_or_insert(error);
    }
}

/// Unblocks waiting threads if a reader panics. The panic propagates when all readers have exited.
struct FillIfPanicking<'a>(&'a Lanes);

impl Drop for FillIfPanicking<'_> {
    fn drop(&mut self) {
        if thread::panicking() {
            for at in 0..self.0.parts() {
                self.0.set(at, Part::default());
            }
        }
    }
}
