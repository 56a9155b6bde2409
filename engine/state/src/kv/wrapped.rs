//! A proposal before it is copied: its request and its user's name, between the few bytes that frame them.

use bytes::Buf;
use prost::encoding::{WireType, encoded_len_varint};

use super::Operation;
use super::proposal::{AUTH_REVISION, HEADER, Header, ID, USERNAME};

/// Five keys of up to three bytes, each with a varint.
const MAX_FRAMING_BYTES: usize = 5 * (3 + 10);

/// The chunks alternate: framing, a slice, framing, a slice, framing.
pub(super) struct Wrapped<'a> {
    framing: [u8; MAX_FRAMING_BYTES],
    /// The unread part of `framing`.
    start: usize,
    end: usize,
    /// The request and the user's name, in the order of their fields.
    slices: [Slice<'a>; 2],
}

/// Borrowed bytes that belong between two bytes of the framing.
#[derive(Clone, Copy)]
struct Slice<'a> {
    /// The offset of the byte of the framing that follows it.
    framing_offset: usize,
    unread: &'a [u8],
}

impl<'a> Wrapped<'a> {
    #[inline]
    pub(super) fn new(header: Header<'a>, operation: Operation, request: &'a [u8]) -> Wrapped<'a> {
        let empty = Slice { framing_offset: 0, unread: &[] };
        let mut wrapped = Wrapped { framing: [0; MAX_FRAMING_BYTES], start: 0, end: 0, slices: [empty; 2] };

        // Fields are written in numeric order, as etcd writes them.
        let request_field = operation as u32;
        if request_field < HEADER {
            wrapped.slices[0] = wrapped.frame_bytes(request_field, request);
            wrapped.slices[1] = wrapped.frame_header(header);
        } else {
            wrapped.slices[0] = wrapped.frame_header(header);
            wrapped.slices[1] = wrapped.frame_bytes(request_field, request);
        }
        wrapped
    }

    #[inline]
    pub(super) fn only_header(header: Header<'a>) -> Wrapped<'a> {
        let empty = Slice { framing_offset: 0, unread: &[] };
        let mut wrapped = Wrapped { framing: [0; MAX_FRAMING_BYTES], start: 0, end: 0, slices: [empty; 2] };
        wrapped.slices[1] = wrapped.frame_header(header);
        wrapped
    }

    /// Appends the header to the framing, except for the user's name, which it returns.
    #[inline]
    fn frame_header(&mut self, header: Header<'a>) -> Slice<'a> {
        let Header { id, username, auth_revision } = header;
        // The key of each field takes one byte.
        let id_bytes = 1 + encoded_len_varint(id);
        let name_bytes = if username.is_empty() { 0 } else { api::bytes_len(username.len()) };
        let revision_bytes = if auth_revision == 0 { 0 } else { 1 + encoded_len_varint(auth_revision) };
        let length = id_bytes + name_bytes + revision_bytes;

        self.append_field(HEADER, WireType::LengthDelimited, length as u64);
        self.append_field(ID, WireType::Varint, id);
        let name = if username.is_empty() {
            Slice { framing_offset: self.end, unread: &[] }
        } else {
            self.frame_bytes(USERNAME, username.as_bytes())
        };
        if auth_revision != 0 {
            self.append_field(AUTH_REVISION, WireType::Varint, auth_revision);
        }
        name
    }

    /// Appends a field's key and length to the framing, and returns its contents.
    #[inline]
    fn frame_bytes(&mut self, field: u32, contents: &'a [u8]) -> Slice<'a> {
        self.append_field(field, WireType::LengthDelimited, contents.len() as u64);
        Slice { framing_offset: self.end, unread: contents }
    }

    /// Appends a key, and the number or length that follows it.
    #[inline]
    fn append_field(&mut self, field: u32, wire_type: WireType, number: u64) {
        let key = field << 3 | wire_type as u32;
        self.append_varint(u64::from(key));
        self.append_varint(number);
    }

    #[inline]
    fn append_varint(&mut self, mut value: u64) {
        while value >= 0x80 {
            self.framing[self.end] = value as u8 | 0x80;
            self.end += 1;
            value >>= 7;
        }
        self.framing[self.end] = value as u8;
        self.end += 1;
    }
}

impl Buf for Wrapped<'_> {
    #[inline]
    fn remaining(&self) -> usize {
        let framing_bytes = self.end - self.start;
        framing_bytes + self.slices[0].unread.len() + self.slices[1].unread.len()
    }

    #[inline]
    fn chunk(&self) -> &[u8] {
        match self.slices.iter().find(|slice| !slice.unread.is_empty()) {
            Some(next) if next.framing_offset == self.start => next.unread,
            Some(next) => &self.framing[self.start..next.framing_offset],
            None => &self.framing[self.start..self.end],
        }
    }

    #[inline]
    fn advance(&mut self, mut count: usize) {
        for slice in &mut self.slices {
            let from_framing = slice.framing_offset.saturating_sub(self.start).min(count);
            self.start += from_framing;
            count -= from_framing;

            let from_slice = slice.unread.len().min(count);
            slice.unread = &slice.unread[from_slice..];
            count -= from_slice;
        }
        assert!(count <= self.end - self.start, "advanced beyond the end of a proposal");
        self.start += count;
    }
}
