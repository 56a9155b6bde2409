//! Bounds on a read that builds its response in one pass.

use front::grpc::{Code, LARGE_RESPONSE_BYTES, Status};

/// grpc-go's maximum size of a sent message.
pub(crate) const MAX_MESSAGE_BYTES: usize = if cfg!(test) { 1 << 20 } else { i32::MAX as usize };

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
    keys_left: usize,
    may_scan: bool,
    is_exceeded: bool,
}

impl Allowance {
    pub(crate) fn new(max_bytes: usize, keys: usize) -> Allowance {
        Allowance { max_bytes, keys_left: keys, may_scan: true, is_exceeded: false }
    }

    pub(crate) fn for_loop() -> Allowance {
        Allowance { may_scan: false, ..Allowance::new(LOOP_BYTES, LOOP_KEYS) }
    }

    pub(crate) fn is_exceeded(&self) -> bool {
        self.is_exceeded
    }

    #[inline]
    pub(super) fn visit_key(&mut self) -> Result<(), Status> {
        self.require(self.keys_left > 0)?;
        self.keys_left -= 1;
        Ok(())
    }

    /// Call this before the response grows to `bytes`.
    #[inline]
    pub(super) fn grow_to(&mut self, bytes: usize) -> Result<(), Status> {
        self.hold(bytes)?;
        check_message_size(bytes)
    }

    /// The read uses `bytes` of memory for sorting.
    #[inline]
    pub(super) fn hold(&mut self, bytes: usize) -> Result<(), Status> {
        self.require(bytes <= self.max_bytes)
    }

    /// Call this before a step that may read any number of keys.
    #[inline]
    pub(super) fn scan(&mut self) -> Result<(), Status> {
        self.require(self.may_scan)
    }

    #[inline]
    fn require(&mut self, is_allowed: bool) -> Result<(), Status> {
        self.is_exceeded |= !is_allowed;
        if is_allowed { Ok(()) } else { Err(EXCEEDED) }
    }
}

#[inline]
pub(super) fn check_message_size(bytes: usize) -> Result<(), Status> {
    if bytes > MAX_MESSAGE_BYTES {
        let text = format!("grpc: trying to send message larger than max ({bytes} vs. {MAX_MESSAGE_BYTES})");
        return Err(Status::new(Code::ResourceExhausted, text));
    }
    Ok(())
}
