#![doc = include_str!("README.md")]

mod allocator;
mod failure;
mod fill;
mod fill_pacer;
mod handoff;
mod state;

use std::path::Path;
use std::sync::Arc;
use std::{io, mem};

pub(crate) use allocator::{Preallocated, SegmentAllocator, republish};
pub(crate) use failure::Failure;
pub(crate) use handoff::Worker;
use handoff::{Handoff, Taken};
use state::AllocatorState;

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
