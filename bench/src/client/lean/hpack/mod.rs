//! The part of HPACK (RFC 7541) that a gRPC client needs. Requests repeat the same few headers, so each enters the
//! dynamic table once and then takes one byte. The decoder accepts everything that a server may send.
//!
//! Literals are not Huffman-coded, because each is sent only once. An invalid block is a connection error, because the
//! two tables no longer agree.

mod decode;
mod encode;
mod huffman;
mod table;

pub(super) use decode::Decoder;
pub(super) use encode::Encoder;

/// The size of both dynamic tables, unless SETTINGS change it.
const DEFAULT_TABLE_BYTES: usize = 4096;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DecodeError {
    #[error("a header block ends within a field")]
    Short,
    #[error("a number in a header block is too large")]
    Number,
    #[error("a header holds an invalid Huffman code")]
    Huffman,
    #[error("a header block names an entry that does not exist")]
    Index,
    /// A table size update is too large, or is not at the start of the block.
    #[error("a header block changes the table's size wrongly")]
    Resize,
    #[error("headers are larger than {} bytes", decode::MAX_HEADER_BYTES)]
    TooLarge,
}
