//! State that the allocator and the log share outside the handoff.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::stats::NextSegment;
use crate::sync::lock;

#[derive(Default)]
pub(crate) struct AllocatorState {
    /// The log is being created or closed, so nothing is rate limited.
    unpaced: AtomicBool,
    /// An append is waiting for the segment being preallocated.
    awaited: AtomicBool,
    /// The last completed attempt to preallocate a segment found no space.
    out_of_space: AtomicBool,
    /// No file may keep the bytes of a released segment, and a caller waits for that.
    erasing: AtomicBool,
    /// The log is being dropped.
    stopped: AtomicBool,
    /// The file bytes used of the current segment.
    used_bytes: AtomicU64,
    /// The bytes at the end of a segment that compressed frames are not expected to reach.
    unused_bytes: AtomicU64,
    /// Failed recycling steps. Only for statistics.
    failures: AtomicU64,
    /// The length of the next segment, if there is space for it.
    wanted_bytes: AtomicU64,
    /// The length up to which segments grow, or 0 if they do not.
    max_bytes: AtomicU64,
    next: Mutex<Option<NextSegment>>,
}

impl AllocatorState {
    pub(super) fn set_next(&self, next: NextSegment) {
        if next != NextSegment::Preparing {
            self.out_of_space.store(matches!(next, NextSegment::Refused { .. }), Ordering::Relaxed);
        }
        *lock(&self.next) = Some(next);
    }

    pub(crate) fn is_out_of_space(&self) -> bool {
        self.out_of_space.load(Ordering::Relaxed)
    }

    pub(crate) fn next(&self) -> NextSegment {
        lock(&self.next).clone().unwrap_or(NextSegment::Preparing)
    }

    pub(super) fn set_awaited(&self, awaited: bool) {
        self.awaited.store(awaited, Ordering::Relaxed);
    }

    pub(super) fn is_awaited(&self) -> bool {
        self.awaited.load(Ordering::Relaxed)
    }

    /// While this is set, a reused file is first overwritten with zeros, and a removal is made durable.
    pub(crate) fn set_erasing(&self, erasing: bool) {
        self.erasing.store(erasing, Ordering::Relaxed);
    }

    pub(super) fn is_erasing(&self) -> bool {
        self.erasing.load(Ordering::Relaxed)
    }

    pub(super) fn set_unpaced(&self, unpaced: bool) {
        self.unpaced.store(unpaced, Ordering::Relaxed);
    }

    pub(super) fn is_unpaced(&self) -> bool {
        self.unpaced.load(Ordering::Relaxed)
    }

    /// Sets the length of the segments that are preallocated from now on.
    pub(crate) fn set_wanted_bytes(&self, bytes: u64) {
        if self.wanted_bytes.swap(bytes, Ordering::Relaxed) != bytes {
            // The estimate was for another length.
            self.set_unused_bytes(0);
        }
    }

    pub(crate) fn wanted_bytes(&self) -> u64 {
        self.wanted_bytes.load(Ordering::Relaxed)
    }

    /// From now on, segments have the length of [`AllocatorState::set_wanted_bytes`].
    pub(crate) fn set_max_bytes(&self, bytes: u64) {
        self.max_bytes.store(bytes, Ordering::Relaxed);
    }

    pub(super) fn max_bytes(&self) -> u64 {
        self.max_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn stop(&self) {
        self.stopped.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Relaxed)
    }

    /// Reports the file bytes used of the current segment. The next one is filled faster as this grows.
    pub(crate) fn set_used_bytes(&self, bytes: u64) {
        self.used_bytes.store(bytes, Ordering::Relaxed);
    }

    pub(super) fn used_bytes(&self) -> u64 {
        self.used_bytes.load(Ordering::Relaxed)
    }

    /// Reports how many bytes at the end of the next segment need no zeros.
    pub(crate) fn set_unused_bytes(&self, bytes: u64) {
        self.unused_bytes.store(bytes, Ordering::Relaxed);
    }

    pub(super) fn unused_bytes(&self) -> u64 {
        self.unused_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn count_failure(&self) {
        self.failures.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn failures(&self) -> u64 {
        self.failures.load(Ordering::Relaxed)
    }
}
