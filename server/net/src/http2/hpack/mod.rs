//! Header compression (RFC 7541).
//!
//! gRPC peers repeat the same few fields, so each enters the dynamic table once and then takes one byte. After that,
//! whole blocks repeat. [`Encoder::generation`] and [`Decoder::generation`] let a connection cache such blocks instead
//! of coding them again.
//!
//! The decoder accepts everything that a peer may send. The encoder does not use the Huffman code, because it sends
//! most literals only once. An invalid block is a connection error, because the two tables no longer agree.

mod code_lengths;
mod decode;
mod encode;
mod table;

pub use decode::{Decoded, Decoder};
pub use encode::{Encoder, write_literal};

/// Why a header block cannot be decoded. The connection must be closed with COMPRESSION_ERROR.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The block ends within a field.
    #[error("a header block ends within a field")]
    Short,
    /// An integer is too large.
    #[error("a number in a header block is too large")]
    Number,
    /// A string has an invalid Huffman code or padding.
    #[error("a header holds an invalid Huffman code")]
    Huffman,
    /// An index is in neither table.
    #[error("a header block names an entry that does not exist")]
    Index,
    /// A table size update is too large, or is not at the start of the block.
    #[error("a header block changes the table's size wrongly")]
    Resize,
}
