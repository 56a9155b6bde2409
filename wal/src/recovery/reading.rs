//! Reads one file with several concurrent reads, while the caller scans the parts that have arrived.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

use threads::Kind;

use crate::error::Error;
use crate::io::{Access, AlignedBuffer, File};
use crate::recovery::Recovery;
use crate::segment::lanes::{ForeignSectors, Lanes, PART_BYTES, Part};
use crate::segment::sector::BLOCK;

/// Concurrent reads of one file.
const READERS: usize = 3;
/// Up to this size, a thread costs more than it saves.
pub(crate) const SINGLE_THREAD_BYTES: u64 = 4 << 20;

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

pub(crate) fn read(recovery: &Recovery<'_>, request: ReadRequest) -> Result<ReadSegment, Error> {
    read_while(recovery, request, |segment| segment)
}

/// Reads a whole file while `work` runs on it; `work` blocks on parts that have not arrived. If a read fails, the
/// result of `work` is discarded.
pub(crate) fn read_while<R>(
    recovery: &Recovery<'_>,
    request: ReadRequest,
    work: impl FnOnce(ReadSegment) -> R,
) -> Result<R, Error> {
    let (path, mut file) = recovery.open(request.id, request.access)?;
    if request.access != Access::Read {
        // The caller will rely on this data, so it must not be only in a cache.
        file.sync().map_err(|source| recovery.failed("sync", path.clone(), 0, source))?;
    }
    let file_bytes = file.length().map_err(|source| recovery.failed("measure", path.clone(), 0, source))?;
    let bytes = file_bytes.min(request.file_bytes);
    let lanes = Arc::new(Lanes::new(bytes));
    let reading = Reading {
        recovery,
        request,
        path: &path,
        bytes,
        lanes: &lanes,
        next: AtomicUsize::new(0),
        failure: Mutex::default(),
    };
    let segment = ReadSegment { path: path.clone(), file_bytes, lanes: Arc::clone(&lanes) };
    let done = if bytes <= SINGLE_THREAD_BYTES {
        reading.run(&*file);
        work(segment)
    } else {
        thread::scope(|scope| {
            let mut helpers = (1..READERS).map_while(|_| {
                let (_, file) = recovery.open(request.id, Access::Read).ok()?;
                let reading = &reading;
                threads::spawn_scoped(Kind::Job, scope, move || reading.run(&*file)).ok()
            });
            // If a helper cannot start, the others read its share. Without helpers this thread reads everything.
            let helped = helpers.by_ref().count() > 0;
            if helped {
                let reading = &reading;
                let spawned = threads::spawn_scoped(Kind::Job, scope, move || reading.run(&*file));
                // If this thread cannot start, the helpers read its share.
                drop(spawned);
            } else {
                reading.run(&*file);
            }
            work(segment)
        })
    };
    let failure = reading.failure.into_inner().unwrap_or_else(PoisonError::into_inner);
    failure.map_or(Ok(done), Err)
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
    /// Reads parts until none is left. Sets every claimed part, to zeros after a failure, because another thread may
    /// wait for it.
    fn run(&self, file: &dyn File) {
        let _guard = FillIfPanicking(self.lanes);
        let max_len = self.bytes.next_multiple_of(BLOCK as u64).min(PART_BYTES as u64) as usize;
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
            let offset = (at * PART_BYTES) as u64;
            match file.read_at(offset, buffer.as_mut()) {
                Ok(read) => {
                    let read = (self.bytes - offset).min(read as u64) as usize;
                    self.lanes.fill(at, self.request.id, &buffer.as_ref()[..read], self.request.foreign);
                }
                Err(source) => {
                    self.fail(self.recovery.failed("read", self.path.to_path_buf(), offset, source));
                    self.lanes.set(at, Part::default());
                }
            }
        }
    }

    fn has_failed(&self) -> bool {
        self.failure.lock().unwrap_or_else(PoisonError::into_inner).is_some()
    }

    fn fail(&self, error: Error) {
        self.failure.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert(error);
    }
}

/// Unblocks waiting threads if a reader panics. The panic propagates when all readers have exited.
struct FillIfPanicking<'a>(&'a Lanes);

impl Drop for FillIfPanicking<'_> {
    fn drop(&mut self) {
        if thread::panicking() {
            (0..self.0.parts()).for_each(|at| self.0.set(at, Part::default()));
        }
    }
}
