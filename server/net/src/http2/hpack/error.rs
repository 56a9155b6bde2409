//! Why a header block cannot be decoded.

/// A header block is invalid. The connection must be closed with COMPRESSION_ERROR.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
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
