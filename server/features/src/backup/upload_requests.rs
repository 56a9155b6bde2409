//! Lets a leader ask for an upload before its next round is due.
//!
//! A member that has joined by a snapshot adopts a history only after it has seen a head that ends in its own buffer
//! (`lineage.rs`). So the leader writes such a head before that member can succeed it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::Thread;

/// Counts the requests for a round, and those whose round has ended.
#[derive(Default)]
pub(crate) struct UploadRequests {
    made: AtomicU64,
    served: AtomicU64,
}

/// Requests uploads of a running backup. It never blocks.
pub struct Uploader {
    pub(crate) requests: Arc<UploadRequests>,
    pub(crate) shipping: Thread,
}

/// One request for an upload.
pub struct Upload {
    requests: Arc<UploadRequests>,
    number: u64,
}

impl Uploader {
    /// Starts a round that stores the entries applied so far, and a new head.
    pub fn request(&self) -> Upload {
        let upload = self.requests.add();
        self.shipping.unpark();
        upload
    }
}

impl Upload {
    /// Whether its round has ended, successfully or not.
    pub fn has_ended(&self) -> bool {
        self.requests.served.load(Ordering::Acquire) >= self.number
    }
}

impl UploadRequests {
    pub(crate) fn add(self: &Arc<Self>) -> Upload {
        Upload { requests: Arc::clone(self), number: self.made.fetch_add(1, Ordering::AcqRel) + 1 }
    }

    /// The newest request, unless it is served. Call it before a round reads the buffer.
    pub(crate) fn pending(&self) -> Option<u64> {
        Some(self.made.load(Ordering::Acquire)).filter(|made| *made > self.served.load(Ordering::Acquire))
    }

    pub(crate) fn mark_served(&self, number: u64) {
        self.served.store(number, Ordering::Release);
    }
}
