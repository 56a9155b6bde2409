//! A proposal before it is copied: its request and its user's name, between the few bytes that frame them.

use bytes::Buf;
use prost::encoding::{WireType, encoded_len_varint};

use super::proposal::{AUTH_REVISION, HEADER, Header, ID, Operation, USERNAME};

/// Five keys of up to three bytes, each with a varint.
const MAX_FRAMING_BYTES: usize = 5 * (3 + 10);

/// The chunks alternate: framing, a slice, framing, a slice, framing.
pub(super) struct Wrapped<'a> {
    framing: [u8; MAX_FRAMING_BYTES],
    /// The unread part of `framing`.
    start: usize,
    end: usize,
    /// The unread part of each slice, and the position in `framing` before which it belongs.
    slices: [(usize, &'a [u8]); 2],
}

impl<'a> Wrapped<'a> {
    #[inline]
    pub(super) fn new(header: Header<'a>, operation: Operation, request: &'a [u8]) -> Wrapped<'a> {
        let mut wrapped =
            Wrapped { framing: [0; MAX_FRAMING_BYTES], start: 0, end: 0, slices: [(0, &[][..]); 2] };
        // Fields are written in numeric order.
        wrapped.slices = if (operation as u32) < HEADER {
            [wrapped.slice(operation as u32, request), wrapped.header(header)]
        } else {
            [wrapped.header(header), wrapped.slice(operation as u32, request)]
        };
        wrapped
    }

    /// Returns the slice of the user's name.
    #[inline]
    fn header(&mut self, Header { id, username, auth_revision }: Header<'a>) -> (usize, &'a [u8]) {
        let name_bytes = if username.is_empty() { 0 } else { crate::wire::bytes_len(username.len()) };
        let revision_bytes = if auth_revision == 0 { 0 } else { 1 + encoded_len_varint(auth_revision) };
        let length = 1 + encoded_len_varint(id) + name_bytes + revision_bytes;
        self.field(HEADER, WireType::LengthDelimited, length as u64);
        self.field(ID, WireType::Varint, id);
        let name = match username.as_bytes() {
            [] => (self.end, &[][..]),
            name => self.slice(USERNAME, name),
        };
        if auth_revision != 0 {
            self.field(AUTH_REVISION, WireType::Varint, auth_revision);
        }
        name
    }

    #[inline]
    fn slice(&mut self, field: u32, contents: &'a [u8]) -> (usize, &'a [u8]) {
        self.field(field, WireType::LengthDelimited, contents.len() as u64);
        (self.end, contents)
    }

    /// A key, and the number or length that follows it.
    #[inline]
    fn field(&mut self, field: u32, wire_type: WireType, number: u64) {
        for mut value in [u64::from(field << 3 | wire_type as u32), number] {
            while value >= 0x80 {
                self.framing[self.end] = value as u8 | 0x80;
                self.end += 1;
                value >>= 7;
            }
            self.framing[self.end] = value as u8;
            self.end += 1;
        }
    }
}

impl Buf for Wrapped<'_> {
    #[inline]
    fn remaining(&self) -> usize {
        self.end - self.start + self.slices[0].1.len() + self.slices[1].1.len()
    }

    #[inline]
    fn chunk(&self) -> &[u8] {
        match self.slices.iter().find(|(_, slice)| !slice.is_empty()) {
            Some(&(at, slice)) if at == self.start => slice,
            Some(&(at, _)) => &self.framing[self.start..at],
            None => &self.framing[self.start..self.end],
        }
    }

    #[inline]
    fn advance(&mut self, mut count: usize) {
        for (at, slice) in &mut self.slices {
            let before = at.saturating_sub(self.start).min(count);
            self.start += before;
            let within = slice.len().min(count - before);
            *slice = &slice[within..];
            count -= before + within;
        }
        assert!(count <= self.end - self.start, "advanced beyond the end of a proposal");
        self.start += count;
    }
}
