//! A link that is slow, or silent for a part of the time. Like TCP, it delays data and loses none.

use super::plan::Millis;

/// Connects one member to all others.
pub(super) struct SlowLink {
    pub(super) member: u64,
    bytes_per_milli: u64,
    /// The link is silent at the start of each period.
    period: Millis,
    silence: Millis,
    /// When the last of the queued appends and snapshots has passed.
    busy_until: Millis,
    pub(super) queued_bytes: u64,
}

impl SlowLink {
    pub(super) fn new(member: u64, bytes_per_milli: u64, silence: Millis, period: Millis) -> SlowLink {
        assert!(silence < period);
        SlowLink { member, bytes_per_milli, period, silence, busy_until: 0, queued_bytes: 0 }
    }

    /// When a small message passes. It has a connection of its own, so it does not wait for the queue.
    pub(super) fn pass(&self, now: Millis) -> Millis {
        now.max(now - now % self.period + self.silence)
    }

    /// When an append or a snapshot of this size has passed.
    pub(super) fn queue(&mut self, now: Millis, bytes: usize) -> Millis {
        self.queued_bytes += bytes as u64;
        let (mut time, mut left) = (self.pass(now.max(self.busy_until)), bytes as u64 / self.bytes_per_milli);
        while left > 0 {
            time = self.pass(time);
            let step = left.min(self.period - time % self.period);
            (time, left) = (time + step, left - step);
        }
        self.busy_until = time;
        time
    }
}
