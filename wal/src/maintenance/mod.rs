#![doc = include_str!("README.md")]

mod allocator;
mod fill;
mod fill_pacer;
mod handoff;
mod state;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{io, mem};

pub(crate) use allocator::{Preallocated, SegmentAllocator, republish};
pub(crate) use handoff::Worker;
use handoff::{Handoff, Taken};
use state::AllocatorState;

use crate::error::Error;
use crate::io::Unavailable;
use crate::options::Maintenance;
use crate::stats::NextSegment;

/// Runs the maintenance inline, or on a thread.
pub(crate) struct Maintainer {
    mode: Mode,
    pub(crate) state: Arc<AllocatorState>,
}

enum Mode {
    Inline { allocator: Box<SegmentAllocator>, next: Next },
    Thread(Handoff<SegmentAllocator>),
}

/// The requested segment in inline mode.
enum Next {
    Taken,
    Ready(Preallocated),
    Failed(u64),
}

impl Next {
    fn preallocate(allocator: &mut SegmentAllocator, id: u64) -> Next {
        allocator.preallocate(id).map_or(Next::Failed(id), Next::Ready)
    }
}

impl Maintainer {
    pub(crate) fn start(mut allocator: SegmentAllocator, maintenance: Maintenance) -> io::Result<Self> {
        let state = allocator.state();
        let mode = match maintenance {
            Maintenance::Inline => Mode::Inline { allocator: Box::new(allocator), next: Next::Taken },
            Maintenance::Thread if allocator.is_small() => {
                // Only a crash leaves surplus files, so they are removed here instead of starting a thread.
                state.set_unpaced(true);
                allocator.remove_all_surplus();
                state.set_unpaced(false);
                Mode::Thread(Handoff::on_demand(allocator))
            }
            Maintenance::Thread => Mode::Thread(Handoff::start(allocator)?),
        };
        Ok(Self { mode, state })
    }

    /// Stores the next segment: an adopted one, or one that was taken and not used.
    pub(crate) fn put(&mut self, preallocated: Preallocated) {
        self.state.set_next(NextSegment::Ready);
        match &mut self.mode {
            Mode::Inline { next, .. } => *next = Next::Ready(preallocated),
            Mode::Thread(handoff) => handoff.put(preallocated),
        }
    }

    /// Starts to preallocate the next segment.
    pub(crate) fn request(&mut self, id: u64) {
        match &mut self.mode {
            Mode::Inline { allocator, next } => {
                *next = Next::preallocate(allocator, id);
                allocator.remove_all_surplus();
            }
            Mode::Thread(handoff) => {
                self.state.set_next(NextSegment::Preparing);
                handoff.request(id);
            }
        }
    }

    /// Takes the next segment, waiting for it or retrying a failed preallocation if necessary. Also returns whether it
    /// waited.
    pub(crate) fn take(&mut self, id: u64) -> Result<(Preallocated, bool), Failure> {
        let Taken { result, waited } = match &mut self.mode {
            Mode::Inline { allocator, next } => match mem::replace(next, Next::Taken) {
                Next::Ready(preallocated) => Taken { result: Some(Ok(preallocated)), waited: false },
                Next::Taken | Next::Failed(_) => {
                    Taken { result: Some(allocator.preallocate(id)), waited: true }
                }
            },
            Mode::Thread(handoff) => {
                self.state.set_awaited(true);
                let taken = handoff.take();
                self.state.set_awaited(false);
                taken
            }
        };
        let failure = match result {
            Some(Ok(preallocated)) => {
                assert_eq!(preallocated.id, id, "segments are preallocated one at a time, in order");
                return Ok((preallocated, waited));
            }
            Some(Err(failure)) => failure,
            None => {
                Failure::new("prepare", Path::new(""), io::Error::other("the maintenance thread has exited"))
            }
        };
        if let Mode::Inline { next, .. } = &mut self.mode {
            *next = Next::Failed(id);
        }
        Err(failure)
    }

    /// Retires the file of a next segment that was taken, and preallocates that segment again.
    pub(crate) fn recreate(&mut self, id: u64) {
        self.release([id]);
        self.request(id);
    }

    /// Closes the descriptor of the next segment, if that is ready.
    pub(crate) fn close_next_segment(&mut self) {
        match &mut self.mode {
            Mode::Inline { next: Next::Ready(next), .. } => next.file = None,
            Mode::Inline { .. } => {}
            Mode::Thread(handoff) => {
                // The file is closed outside the handoff's lock.
                let file = handoff.peek(|next| next.file.take());
                drop(file);
            }
        }
    }

    /// Whether a rotation would find its segment ready.
    pub(crate) fn is_ready(&self) -> bool {
        self.ready_bytes().is_some()
    }

    /// The length of the next segment, if it is ready.
    pub(crate) fn ready_bytes(&self) -> Option<u64> {
        match &self.mode {
            Mode::Inline { next: Next::Ready(next), .. } => Some(next.file_bytes),
            Mode::Inline { .. } => None,
            Mode::Thread(handoff) => handoff.peek(|next| next.file_bytes),
        }
    }

    /// Finishes all work without the pauses that leave the device to appends.
    pub(crate) fn finish(&self) {
        self.state.set_unpaced(true);
        self.await_idle();
    }

    /// Like [`Maintainer::finish`], for a log that continues.
    pub(crate) fn await_urgently(&self) {
        self.state.set_awaited(true);
        self.finish();
        self.state.set_unpaced(false);
        self.state.set_awaited(false);
    }

    /// Retires segments: their files become spares, or are removed.
    pub(crate) fn release(&mut self, ids: impl IntoIterator<Item = u64>) {
        match &mut self.mode {
            Mode::Inline { allocator, next } => {
                let mut has_released = false;
                for id in ids {
                    allocator.release(id);
                    has_released = true;
                }
                // Retries a failed preallocation, because a released file can be reused.
                if has_released && let Next::Failed(id) = *next {
                    *next = Next::preallocate(allocator, id);
                }
                allocator.remove_all_surplus();
            }
            Mode::Thread(handoff) => handoff.release(ids),
        }
    }

    /// Limits the number of released segments kept for reuse.
    pub(crate) fn set_spare_limit(&mut self, spares: usize) {
        match &mut self.mode {
            Mode::Inline { allocator, .. } => {
                allocator.set_spare_limit(spares);
                allocator.remove_all_surplus();
            }
            Mode::Thread(handoff) => handoff.set_spare_limit(spares),
        }
    }

    /// Waits until no work is in progress, which is always so in inline mode.
    pub(crate) fn await_idle(&self) {
        if let Mode::Thread(handoff) = &self.mode {
            handoff.await_idle();
        }
    }

    /// Starts the work for which there was no thread. It may block.
    pub(crate) fn resume(&self) {
        if let Mode::Thread(handoff) = &self.mode {
            handoff.resume();
        }
    }

    /// Whether [`Maintainer::await_idle`] would return at once.
    pub(crate) fn is_idle(&self) -> bool {
        match &self.mode {
            Mode::Inline { .. } => true,
            Mode::Thread(handoff) => handoff.is_idle(),
        }
    }
}

impl Drop for Maintainer {
    fn drop(&mut self) {
        // Interrupts a fill. Dropping the handoff then joins the thread.
        self.state.stop();
    }
}

/// The name of the operation that is never retried.
const SYNC: &str = "sync";

/// A failed file operation of maintenance, and whether it may be retried.
pub(crate) struct Failure {
    operation: &'static str,
    path: PathBuf,
    source: io::Error,
}

impl Failure {
    pub(crate) fn new(operation: &'static str, path: &Path, source: io::Error) -> Self {
        Self { operation, path: path.to_path_buf(), source }
    }

    /// Whether space ran out or the file is [`Unavailable`], so that a later retry may succeed.
    pub(crate) fn is_transient(&self) -> bool {
        use io::ErrorKind::{FileTooLarge, QuotaExceeded, StorageFull, WriteZero};
        // A file system that fills up returns a short write before it returns an error.
        let lacks_space =
            matches!(self.source.kind(), StorageFull | QuotaExceeded | FileTooLarge | WriteZero);
        lacks_space || self.is_unavailable()
    }

    /// Whether the process could not reach the file. A sync never fails in this way itself, but syncing a directory may
    /// have to open it.
    fn is_unavailable(&self) -> bool {
        Unavailable::of(&self.source).is_some()
    }

    /// Whether a retry could hide the failure: after a failed sync, the device's contents are unknown.
    fn is_permanent(&self) -> bool {
        self.operation == SYNC && !self.is_transient()
    }

    /// An `io::Error` cannot be cloned, so this keeps its number, or its kind and its text.
    fn duplicate(&self) -> Failure {
        let source = match self.source.raw_os_error() {
            Some(errno) => io::Error::from_raw_os_error(errno),
            None => io::Error::new(self.source.kind(), self.source.to_string()),
        };
        Failure::new(self.operation, &self.path, source)
    }

    /// The status of a next segment whose preallocation has failed in this way.
    fn status(&self) -> NextSegment {
        let errno = self.source.raw_os_error();
        let reason = format!("{} {}: {}", self.operation, self.path.display(), self.source);
        if self.is_transient() {
            NextSegment::Refused { errno, reason }
        } else {
            NextSegment::Failed { errno, reason }
        }
    }

    pub(crate) fn into_no_segment(self) -> Error {
        Error::NoSegment { operation: self.operation, path: self.path, source: self.source }
    }

    pub(crate) fn into_io_error(self) -> Error {
        Error::Io { operation: self.operation, path: self.path, offset: 0, source: self.source }
    }
}

/// Adds the operation and the path to an error.
fn step<T>(operation: &'static str, path: &Path, result: io::Result<T>) -> Result<T, Failure> {
    result.map_err(|source| Failure::new(operation, path, source))
}
