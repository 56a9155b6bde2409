//! Why a header block cannot be decoded.

use std::fmt;

/// A header block is invalid. The connection must be closed with COMPRESSION_ERROR.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DecodeError {
    /// The block ends within a field.
    Short,
    /// An integer is too large.
    Number,
    /// A string has an invalid Huffman code or padding.
    Huffman,
    /// An index is in neither table.
    Index,
    /// A table size update is too large, or is not at the start of the block.
    Resize,
}

impl fmt::Display for DecodeError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            DecodeError::Short => "a header block ends within a field",
            DecodeError::Number => "a number in a header block is too large",
            DecodeError::Huffman => "a header holds an invalid Huffman code",
            DecodeError::Index => "a header block names an entry that does not exist",
            DecodeError::Resize => "a header block changes the table's size wrongly",
        })
    }
}

impl std::error::Error for DecodeError {}
