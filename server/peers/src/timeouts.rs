//! Timeouts for links that are slow, or silent for a while. All are multiples of the configured read or write timeout.
//!
//! A message that is interrupted must be sent again from its start. With a fixed timeout, a large one would never cross
//! a link that pauses more often than it takes. With a long timeout, every lost connection would be noticed late.

use std::time::Duration;

/// A transfer is given up when the other side has shown no sign of life for this many timeouts.
pub(crate) const MAX_SILENT_TIMEOUTS: u32 = 12;

const GROWTH_FACTOR: u32 = 4;
const MAX_FACTOR: u32 = 256;

/// Grows after each attempt that has achieved nothing.
pub(crate) struct AdaptiveTimeout {
    factor: u32,
    /// The log index that the last attempt has reached.
    index: u64,
}

impl Default for AdaptiveTimeout {
    fn default() -> AdaptiveTimeout {
        AdaptiveTimeout { factor: 1, index: 0 }
    }
}

impl AdaptiveTimeout {
    pub(crate) fn get(&self, configured: Duration) -> Duration {
        configured.saturating_mul(self.factor)
    }

    pub(crate) fn max(configured: Duration) -> Duration {
        configured.saturating_mul(MAX_FACTOR)
    }

    pub(crate) fn grow(&mut self) {
        self.factor = MAX_FACTOR.min(self.factor * GROWTH_FACTOR);
    }

    /// Call it between two streams of entries, with the last index that has arrived.
    pub(crate) fn on_stream_ended(&mut self, arrived: u64, transfer: Transfer) {
        if std::mem::replace(&mut self.index, arrived) != arrived {
            self.factor = 1;
        } else if transfer == Transfer::Interrupted {
            self.grow();
        }
    }
}

/// Whether a stream has ended with entries on their way.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Transfer {
    #[default]
    Idle,
    Interrupted,
}

/// The time for a message of this size as a request of its own.
pub(crate) fn timeout_for_bytes(timeout: Duration, bytes: usize) -> Duration {
    timeout.saturating_mul(u32::try_from(1 + (bytes >> 20)).unwrap_or(u32::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_grows_only_while_interrupted_streams_bring_no_entry() {
        use Transfer::{Idle, Interrupted};
        let mut timeout = AdaptiveTimeout::default();
        let mut after = |arrived, transfer| {
            timeout.on_stream_ended(arrived, transfer);
            timeout.get(Duration::from_secs(5)).as_secs()
        };
        assert_eq!([after(7, Interrupted), after(7, Idle), after(7, Interrupted)], [5, 5, 20]);
        assert_eq!([Idle, Interrupted, Interrupted].map(|transfer| after(7, transfer)), [20, 80, 320]);
        assert_eq!([7, 7, 8].map(|arrived| after(arrived, Interrupted)), [1280, 1280, 5]);
    }
}
