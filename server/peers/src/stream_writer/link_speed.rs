//! Measures whether a link is faster than compression: by the time from the write of entries to their acknowledgment.
//!
//! One chunk at a time is measured. The time includes the follower's disk, but that is the same either way.

use std::time::{Duration, Instant};

use wal::CompressionPolicy;

/// Compression is kept while it takes less than this share of the time until an acknowledgment.
const MIN_COMPRESSION_SHARE: f64 = 0.01;

/// A chunk with entries.
pub(super) struct SentChunk {
    pub(super) last_index: u64,
    /// Before compression.
    pub(super) bytes: usize,
    /// Set if it is compressed.
    pub(super) compression_time: Option<Duration>,
    pub(super) sent: Instant,
}

pub(super) struct LinkSpeed {
    policy: CompressionPolicy,
    measured: Option<SentChunk>,
    /// The peer sends this member plain entries. Forwarded proposals get no acknowledgment, so they follow its choice.
    pub(super) is_peer_skipping: bool,
}

impl LinkSpeed {
    pub(super) fn new() -> LinkSpeed {
        LinkSpeed {
            policy: CompressionPolicy::new(MIN_COMPRESSION_SHARE),
            measured: None,
            is_peer_skipping: false,
        }
    }

    pub(super) fn is_faster(&self) -> bool {
        self.is_peer_skipping || self.policy.skips()
    }

    pub(super) fn on_sent(&mut self, chunk: SentChunk) {
        self.measured.get_or_insert(chunk);
    }

    pub(super) fn on_acknowledged(&mut self, index: u64, now: Instant) {
        if let Some(chunk) = self.measured.take_if(|chunk| chunk.last_index <= index) {
            self.policy.record(
                chunk.bytes as u64,
                chunk.compression_time,
                now.saturating_duration_since(chunk.sent),
            );
        }
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn only_a_near_and_fast_link_skips_compression() {
        for (compressed_millis, plain_millis, expected) in [(1, 1, 168..169), (1, 8, 1..4), (10, 10, 0..1)] {
            let (mut link, sent) = (LinkSpeed::new(), Instant::now());
            let is_skipped = |last_index: &u64| {
                let (skips, last_index) = (link.is_faster(), *last_index);
                let compression_time = (!skips).then_some(Duration::from_micros(200));
                link.on_sent(SentChunk { last_index, bytes: 100_000, compression_time, sent });
                link.on_acknowledged(last_index - 1, sent);
                let millis = if skips { plain_millis } else { compressed_millis };
                link.on_acknowledged(last_index, sent + Duration::from_millis(millis));
                skips
            };
            let skipped = (1..=200).filter(is_skipped).count();
            assert!(expected.contains(&skipped), "{skipped} at {plain_millis} ms");
        }
    }
}
