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
mod error;
mod huffman;
mod table;

pub use decode::{Decoded, Decoder};
pub use encode::{Encoder, write_literal};
pub use error::DecodeError;
