//! Bounds on a read that builds its response in one pass.

use grpc::{Code, LARGE_RESPONSE_BYTES, Status};

#[cfg(feature = "testing")]
thread_local! {
    /// Lowers [`max_message_bytes`] on this thread.
    pub static MESSAGE_LIMIT: std::cell::Cell<Option<usize>> = const { std::cell::Cell::new(None) };
}

/// grpc-go's maximum size of a sent message.
#[inline]
pub fn max_message_bytes() -> usize {
    #[cfg(feature = "testing")]
    if let Some(bytes) = MESSAGE_LIMIT.get() {
        return bytes;
    }
    i32::MAX as usize
}

/// The keys that a read visits on an event loop: some tens of microseconds.
const LOOP_KEYS: usize = 256;
/// Leaves room for the fields around the keys, so that the response needs no reservation.
const LOOP_BYTES: usize = LARGE_RESPONSE_BYTES - 1024;

/// A caller that sets a bound checks `is_exceeded`, so no client sees this.
const EXCEEDED: Status = Status::fixed(Code::Internal, "etcdserver: read exceeds its allowance");

/// How much work a read may do. The read fails as soon as it would do more.
#[derive(Debug)]
pub struct Allowance {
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
    pub fn new(max_bytes: usize, keys: usize) -> Allowance {
        Allowance { max_bytes, max_keys: keys, keys: 0, bytes: 0, may_scan: true, is_exceeded: false }
    }

    /// For an event loop: a small response, and no scan.
    pub fn for_loop() -> Allowance {
        Allowance { may_scan: false, ..Allowance::new(LOOP_BYTES, LOOP_KEYS) }
    }

    /// For a read thread: a response as small as on a loop, which may take longer to find.
    pub fn without_reservation(keys: usize) -> Allowance {
        Allowance::new(LOOP_BYTES, keys)
    }

    /// Whether the read has failed because of these bounds.
    pub fn is_exceeded(&self) -> bool {
        self.is_exceeded
    }

    /// The average bytes for each visited key, if the read has failed because of the size of its response.
    pub fn bytes_per_key(&self) -> Option<usize> {
        if self.bytes <= self.max_bytes {
            return None;
        }
        Some(self.bytes / self.keys.max(1))
    }

    /// Call this for each key that the read visits.
    #[inline]
    pub fn visit_key(&mut self) -> Result<(), Status> {
        self.require(self.keys < self.max_keys)?;
        self.keys += 1;
        Ok(())
    }

    /// Call this before the response grows to `bytes`.
    #[inline]
    pub fn grow_to(&mut self, bytes: usize) -> Result<(), Status> {
        self.bytes = bytes;
        self.hold(bytes)?;
        check_message_size(bytes)
    }

    /// The read uses `bytes` of memory for sorting.
    #[inline]
    pub fn hold(&mut self, bytes: usize) -> Result<(), Status> {
        self.require(bytes <= self.max_bytes)
    }

    /// Call this before a step that may read any number of keys.
    #[inline]
    pub fn scan(&mut self) -> Result<(), Status> {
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

/// Rejects a message that gRPC cannot send.
#[inline]
pub fn check_message_size(bytes: usize) -> Result<(), Status> {
    if bytes > max_message_bytes() {
        let text =
            format!("grpc: trying to send message larger than max ({bytes} vs. {})", max_message_bytes());
        return Err(Status::new(Code::ResourceExhausted, text));
    }
    Ok(())
}
