//! Background maintenance: preallocates the next segment and recycles released ones.
//!
//! A segment gets its durable name before it is used, and only once its first sector is zeros. So a file after the
//! newest segment with a zeroed header was never started. No step here affects the log's contents: a crash between any
//! two leaves at most a file to reuse.
//!
//! `allocator.rs` has the file operations; `handoff.rs` runs them on a thread; `shared.rs` has what both threads see.

mod allocator;
mod handoff;
mod shared;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

pub(crate) use allocator::{Failure, Preallocated, SegmentAllocator, republish};
pub(crate) use handoff::Worker;
use handoff::{Handoff, Taken};
use shared::Shared;

use crate::options::Maintenance;
use crate::stats::NextSegment;

/// Runs the maintenance inline, or on a thread.
pub(crate) struct Maintainer {
    mode: Mode,
    pub(crate) shared: Arc<Shared>,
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

impl Maintainer {
    pub(crate) fn start(mut allocator: SegmentAllocator, maintenance: Maintenance) -> io::Result<Self> {
        let shared = allocator.shared();
        let mode = match maintenance {
            Maintenance::Inline => Mode::Inline { allocator: Box::new(allocator), next: Next::Taken },
            Maintenance::Thread if allocator.is_small() => {
                // Only a crash leaves such files.
                shared.set_unpaced(true);
                while allocator.remove_surplus() {}
                shared.set_unpaced(false);
                Mode::Thread(Handoff::on_demand(allocator))
            }
            Maintenance::Thread => Mode::Thread(Handoff::start(allocator)?),
        };
        Ok(Self { mode, shared })
    }

    pub(crate) fn put(&mut self, preallocated: Preallocated) {
        self.shared.set_next(NextSegment::Ready);
        match &mut self.mode {
            Mode::Inline { next, .. } => *next = Next::Ready(preallocated),
            Mode::Thread(handoff) => handoff.put(preallocated),
        }
    }

    pub(crate) fn request(&mut self, id: u64) {
        match &mut self.mode {
            Mode::Inline { allocator, next } => {
                *next = allocator.preallocate(id).map_or(Next::Failed(id), Next::Ready);
                while allocator.remove_surplus() {}
            }
            Mode::Thread(handoff) => {
                self.shared.set_next(NextSegment::Preparing);
                handoff.request(id);
            }
        }
    }

    /// Takes the next segment, waiting for it or retrying a failed preallocation if necessary. Also returns whether it
    /// waited.
    pub(crate) fn take(&mut self, id: u64) -> Result<(Preallocated, bool), Failure> {
        let Taken { result, waited } = match &mut self.mode {
            Mode::Inline { allocator, next } => match std::mem::replace(next, Next::Taken) {
                Next::Ready(preallocated) => Taken { result: Some(Ok(preallocated)), waited: false },
                Next::Taken | Next::Failed(_) => {
                    Taken { result: Some(allocator.preallocate(id)), waited: true }
                }
            },
            Mode::Thread(handoff) => {
                self.shared.set_awaited(true);
                let taken = handoff.take();
                self.shared.set_awaited(false);
                taken
            }
        };
        let failure = match result {
            Some(Ok(preallocated)) => {
                assert_eq!(preallocated.id, id, "segments are preallocated one at a time, in order");
                return Ok((preallocated, waited));
            }
            Some(Err(failure)) => failure,
            None => Failure {
                operation: "prepare",
                path: PathBuf::new(),
                source: io::Error::other("the maintenance thread has exited"),
            },
        };
        if let Mode::Inline { next, .. } = &mut self.mode {
            *next = Next::Failed(id);
        }
        Err(failure)
    }

    pub(crate) fn close_next_segment(&mut self) {
        match &mut self.mode {
            Mode::Inline { next: Next::Ready(next), .. } => next.file = None,
            Mode::Inline { .. } => {}
            Mode::Thread(handoff) => drop(handoff.peek(|next| next.file.take())),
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
        self.shared.set_unpaced(true);
        self.await_idle();
    }

    pub(crate) fn release(&mut self, ids: impl IntoIterator<Item = u64>) {
        match &mut self.mode {
            Mode::Inline { allocator, next } => {
                let mut released = false;
                for id in ids {
                    allocator.release(id);
                    released = true;
                }
                if let (true, Next::Failed(id)) = (released, &*next) {
                    *next = allocator.preallocate(*id).map_or(Next::Failed(*id), Next::Ready);
                }
                while allocator.remove_surplus() {}
            }
            Mode::Thread(handoff) => handoff.release(ids),
        }
    }

    /// Limits the number of released segments kept for reuse.
    pub(crate) fn set_spare_limit(&mut self, spares: usize) {
        match &mut self.mode {
            Mode::Inline { allocator, .. } => {
                allocator.set_spare_limit(spares);
                while allocator.remove_surplus() {}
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
        self.shared.stop();
    }
}
