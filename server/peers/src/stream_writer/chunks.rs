//! Encodes and compresses the messages of a stream, as one HTTP chunk for each flush.

use std::time::{Duration, Instant};

use replication::Message;
use wal::CompressionPolicy;

use super::socket::Unsent;
use crate::codec::{BlockEncoder, Encoder, Output, StreamKind};
use crate::options::StreamCompression;

pub(super) struct ChunkEncoder {
    encoder: Encoder,
    /// Set if the stream is compressed.
    blocks: Option<(BlockEncoder, StreamCompression)>,
    /// Empty between flushes.
    pub(super) chunk: Unsent,
}

impl ChunkEncoder {
    pub(super) fn new(kind: StreamKind, compression: Option<StreamCompression>) -> ChunkEncoder {
        let blocks = compression.map(|settings| (BlockEncoder::new(settings.filter.clone()), settings));
        ChunkEncoder { encoder: Encoder::new(kind), blocks, chunk: Unsent::default() }
    }

    /// Appends to `chunk`. Returns whether it has compressed any part.
    pub(super) fn encode(&mut self, messages: &[Message], is_link_faster: bool) -> bool {
        let ChunkEncoder { encoder, blocks, chunk } = self;
        let mut is_compressed = false;
        chunk.push_chunk(|out| {
            let start = out.len();
            let mut encode_plain = |out: &mut Unsent| {
                let start = out.len();
                messages.iter().for_each(|message| encoder.encode_to(message, out));
                out.len() - start
            };
            let Some((blocks, settings)) = blocks else {
                encode_plain(out);
                return;
            };
            let compressed_blocks = blocks.compressed_blocks;
            let skips_compression = is_link_faster && settings.cpu_shortage.is_set();
            let frame_bytes = if skips_compression || blocks.is_backing_off() {
                blocks.plain_block(out, encode_plain)
            } else {
                let mut output = blocks.output(out);
                messages.iter().for_each(|message| encoder.encode_to(message, &mut output));
                output.finish()
            };
            settings.uncompressed_bytes.inc_by(frame_bytes as u64);
            settings.sent_bytes.inc_by((out.len() - start) as u64);
            is_compressed = blocks.compressed_blocks > compressed_blocks;
        });
        is_compressed
    }

    /// The contents of a chunk that carries no message. It is valid between any two chunks.
    pub(super) fn link_heartbeat(&mut self) -> Vec<u8> {
        let mut out = bytes::BytesMut::new();
        match &mut self.blocks {
            None => self.encoder.link_heartbeat(&mut out),
            Some((blocks, _)) => {
                blocks.plain_block(&mut out, |out| {
                    let start = out.len();
                    self.encoder.link_heartbeat(out.buffer());
                    out.len() - start
                });
            }
        }
        out.to_vec()
    }

    /// Frees the buffers of a burst.
    pub(super) fn release_memory(&mut self) {
        self.chunk = Unsent::default();
        self.blocks.iter_mut().for_each(|(blocks, _)| blocks.release_memory());
    }
}

// Measures whether a link is faster than compression: by the time from the write of entries to their acknowledgment.
//
// One chunk at a time is measured. The time includes the follower's disk, but that is the same either way.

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
