//! Encodes and compresses the messages of a stream, as one HTTP chunk for each flush.

use prometheus::IntCounter;
use replication::Message;

use super::unsent::Unsent;
use crate::codec::{BlockEncoder, Encoder, Output, StreamKind};

/// How this member compresses the streams that it writes.
#[derive(Clone)]
pub(crate) struct StreamCompression {
    pub(crate) filter: wal::CompressionFilter,
    pub(crate) cpu_shortage: wal::CpuShortage,
    pub(crate) uncompressed_bytes: IntCounter,
    pub(crate) sent_bytes: IntCounter,
}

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
