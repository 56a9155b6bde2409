//! Bounds on a read that builds its response in one pass.

use net::front::grpc::{Code, LARGE_RESPONSE_BYTES, Status};

use crate::wire::check_message_size;

/// The keys that a read visits on an event loop: some tens of microseconds.
const LOOP_KEYS: usize = 256;
/// Leaves room for the fields around the keys, so that the response needs no reservation.
const LOOP_BYTES: usize = LARGE_RESPONSE_BYTES - 1024;

/// A caller that sets a bound checks `is_exceeded`, so no client sees this.
const EXCEEDED: Status = Status::fixed(Code::Internal, "etcdserver: read exceeds its allowance");

/// How much work a read may do. The read fails as soon as it would do more.
#[derive(Debug)]
pub(crate) struct Allowance {
    max_bytes: usize,
    max_keys: usize,
    keys: usize,
    /// The size that the response has reached or asked for.
    bytes: usize,
    may_scan: bool,
    is_exceeded: bool,
}

impl Allowance {
    /// Allows a response of `max_bytes`, and visits to this many keys.
    pub(crate) fn new(max_bytes: usize, keys: usize) -> Allowance {
        Allowance { max_bytes, max_keys: keys, keys: 0, bytes: 0, may_scan: true, is_exceeded: false }
    }

    /// For an event loop: a small response, and no scan.
    pub(crate) fn for_loop() -> Allowance {
        Allowance { may_scan: false, ..Allowance::new(LOOP_BYTES, LOOP_KEYS) }
    }

    /// For a read thread: a response as small as on a loop, which may take longer to find.
    pub(crate) fn without_reservation(keys: usize) -> Allowance {
        Allowance::new(LOOP_BYTES, keys)
    }

    /// Whether the read has failed because of these bounds.
    pub(crate) fn is_exceeded(&self) -> bool {
        self.is_exceeded
    }

    /// The average bytes for each visited key, if the read has failed because of the size of its response.
    pub(crate) fn bytes_per_key(&self) -> Option<usize> {
        if self.bytes <= self.max_bytes {
            return None;
        }
        Some(self.bytes / self.keys.max(1))
    }

    /// Call this for each key that the read visits.
    #[inline]
    pub(crate) fn visit_key(&mut self) -> Result<(), Status> {
        self.require(self.keys < self.max_keys)?;
        self.keys += 1;
        Ok(())
    }

    /// Call this before the response grows to `bytes`.
    #[inline]
    pub(crate) fn grow_to(&mut self, bytes: usize) -> Result<(), Status> {
        self.bytes = bytes;
        self.hold(bytes)?;
        check_message_size(bytes)
    }

    /// The read uses `bytes` of memory for sorting.
    #[inline]
    pub(crate) fn hold(&mut self, bytes: usize) -> Result<(), Status> {
        self.require(bytes <= self.max_bytes)
    }

    /// Call this before a step that may read any number of keys.
    #[inline]
    pub(crate) fn scan(&mut self) -> Result<(), Status> {
        self.require(self.may_scan)
    }

    #[inline]
    fn require(&mut self, is_allowed: bool) -> Result<(), Status> {
        if !is_allowed {
            self.is_exceeded = true;
            return Err(EXCEEDED);
        }
        Ok(())
    }
}
