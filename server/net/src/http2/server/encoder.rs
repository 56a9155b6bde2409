//! Response headers. The two fields of every successful gRPC response enter the dynamic table once and then take one
//! byte each. All other fields are literals, so their encoding does not depend on when they are sent.

use crate::http2::frame::{self, DEFAULT_FRAME_BYTES, flag, kind};
use crate::http2::hpack::write_literal;

/// `:status: 200` in the static table.
const STATUS_200: u8 = 0x88;
/// The newest entry of the dynamic table.
const NEWEST_ENTRY: u8 = 0x80 | 62;
/// Starts a literal that enters the dynamic table.
const WITH_INDEXING: u8 = 0x40;
const TABLE_SIZE_ZERO: u8 = 0x20;
const DEFAULT_TABLE_BYTES: u32 = 4096;

const CONTENT_TYPE: usize = 0;
const GRPC_STATUS: usize = 1;
const INDEXED_FIELDS: [(&[u8], &[u8]); 2] = [(b"content-type", b"application/grpc"), (b"grpc-status", b"0")];

/// The headers or trailers of a response.
#[derive(Clone, Copy, Debug)]
pub enum Headers<'a> {
    /// `:status: 200` and `content-type: application/grpc`.
    Grpc,
    /// `grpc-status: 0`.
    GrpcOk,
    /// Valid fields with lowercase names. Headers must start with `:status`.
    Fields(&'a [(&'a [u8], &'a [u8])]),
}

/// Headers that can be sent later.
pub(super) enum Block {
    Grpc,
    GrpcOk,
    Literals(Vec<u8>),
}

impl From<Headers<'_>> for Block {
    #[inline]
    fn from(headers: Headers<'_>) -> Block {
        match headers {
            Headers::Grpc => Block::Grpc,
            Headers::GrpcOk => Block::GrpcOk,
            Headers::Fields(fields) => {
                let bytes = fields.iter().map(|(name, value)| name.len() + value.len() + 4).sum();
                let mut block = Vec::with_capacity(bytes);
                fields.iter().for_each(|(name, value)| write_literal(name, value, &mut block));
                Block::Literals(block)
            }
        }
    }
}

impl Block {
    /// The memory that the block holds.
    pub(super) fn bytes(&self) -> usize {
        if let Block::Literals(block) = self { block.len() } else { 0 }
    }
}

#[derive(Default)]
pub(super) struct Encoder {
    /// The one-byte form of each of `INDEXED_FIELDS`, once it is in the client's table.
    indexed: [Option<u8>; 2],
    table: Table,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Table {
    #[default]
    InUse,
    /// The client has asked for a smaller table. The next block sets its size to zero.
    Shrinking,
    Unused,
}

impl Encoder {
    /// Applies the client's SETTINGS_HEADER_TABLE_SIZE.
    pub(super) fn limit_table(&mut self, bytes: u32) {
        if bytes < DEFAULT_TABLE_BYTES && self.table == Table::InUse {
            *self = Encoder { indexed: [None; 2], table: Table::Shrinking };
        }
    }

    /// Appends a HEADERS frame, and CONTINUATION frames if the block needs them.
    #[inline(always)]
    pub(super) fn write(&mut self, stream: u32, block: &Block, flags: u8, out: &mut Vec<u8>) {
        match (block, self.indexed) {
            (Block::Grpc, [Some(content_type), _]) => {
                frame::write_header(2, kind::HEADERS, flags | flag::END_HEADERS, stream, out);
                out.extend_from_slice(&[STATUS_200, content_type]);
            }
            (Block::GrpcOk, [_, Some(grpc_status)]) => {
                frame::write_header(1, kind::HEADERS, flags | flag::END_HEADERS, stream, out);
                out.push(grpc_status);
            }
            _ => self.write_literals(stream, block, flags, out),
        }
    }

    fn write_literals(&mut self, stream: u32, block: &Block, flags: u8, out: &mut Vec<u8>) {
        let mut encoded = Vec::new();
        if self.table == Table::Shrinking {
            encoded.push(TABLE_SIZE_ZERO);
            self.table = Table::Unused;
        }
        match block {
            Block::Grpc => {
                encoded.push(STATUS_200);
                self.insert(CONTENT_TYPE, &mut encoded);
            }
            Block::GrpcOk => self.insert(GRPC_STATUS, &mut encoded),
            Block::Literals(literals) => encoded.extend_from_slice(literals),
        }
        frame::write_header_block(stream, flags, &encoded, DEFAULT_FRAME_BYTES, out);
    }

    fn insert(&mut self, field: usize, out: &mut Vec<u8>) {
        let (name, value) = INDEXED_FIELDS[field];
        if self.table != Table::InUse {
            return write_literal(name, value, out);
        }
        out.extend_from_slice(
            &[&[WITH_INDEXING, name.len() as u8], name, &[value.len() as u8], value].concat(),
        );
        self.indexed.iter_mut().flatten().for_each(|older| *older += 1);
        self.indexed[field] = Some(NEWEST_ENTRY);
    }
}
