//! Parses and writes frames (RFC 9113, sections 4 and 6). The rules about their order belong to the connection.

use std::ops::RangeInclusive;

/// The length of a frame's header.
pub const HEADER_BYTES: usize = 9;
/// The limit on a frame's payload, unless the receiver's SETTINGS raise it.
pub const DEFAULT_FRAME_BYTES: usize = 16_384;
/// The valid values of [`setting::MAX_FRAME_SIZE`].
pub const FRAME_SIZES: RangeInclusive<u32> = 16_384..=16_777_215;
/// The first bytes that a client sends.
pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The initial flow control window of a connection, and of a stream unless SETTINGS change it.
pub const DEFAULT_WINDOW: i64 = 65_535;
/// The largest flow control window.
pub const MAX_WINDOW: i64 = (1 << 31) - 1;
/// The largest stream id. It is also the mask that removes the reserved bit.
pub const MAX_STREAM_ID: u32 = (1 << 31) - 1;

/// Frame types.
pub mod kind {
    pub const DATA: u8 = 0;
    pub const HEADERS: u8 = 1;
    pub const PRIORITY: u8 = 2;
    pub const RST_STREAM: u8 = 3;
    pub const SETTINGS: u8 = 4;
    pub const PUSH_PROMISE: u8 = 5;
    pub const PING: u8 = 6;
    pub const GOAWAY: u8 = 7;
    pub const WINDOW_UPDATE: u8 = 8;
    pub const CONTINUATION: u8 = 9;
}

/// Frame flags. Their meaning depends on the frame type.
pub mod flag {
    pub const ACK: u8 = 1;
    pub const END_STREAM: u8 = 1;
    pub const END_HEADERS: u8 = 4;
    pub const PADDED: u8 = 8;
    pub const PRIORITY: u8 = 0x20;
}

/// The identifiers in a SETTINGS frame.
pub mod setting {
    pub const HEADER_TABLE_SIZE: u16 = 1;
    pub const ENABLE_PUSH: u16 = 2;
    pub const MAX_CONCURRENT_STREAMS: u16 = 3;
    pub const INITIAL_WINDOW_SIZE: u16 = 4;
    pub const MAX_FRAME_SIZE: u16 = 5;
    pub const MAX_HEADER_LIST_SIZE: u16 = 6;
}

/// The error codes of RST_STREAM and GOAWAY.
pub mod code {
    pub const NO_ERROR: u32 = 0;
    pub const PROTOCOL_ERROR: u32 = 1;
    pub const INTERNAL_ERROR: u32 = 2;
    pub const FLOW_CONTROL_ERROR: u32 = 3;
    pub const STREAM_CLOSED: u32 = 5;
    pub const FRAME_SIZE_ERROR: u32 = 6;
    pub const REFUSED_STREAM: u32 = 7;
    pub const CANCEL: u32 = 8;
    pub const COMPRESSION_ERROR: u32 = 9;
    pub const ENHANCE_YOUR_CALM: u32 = 11;
}

/// The header of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The length of the payload, below 16 MiB.
    pub length: usize,
    /// One of [`kind`], or an unknown type.
    pub kind: u8,
    /// The bits of [`flag`].
    pub flags: u8,
    /// 0 means the connection itself.
    pub stream: u32,
}

impl Header {
    /// Ignores the reserved bit of the stream id.
    #[inline]
    pub fn decode(bytes: &[u8; HEADER_BYTES]) -> Header {
        let [a, b, c, kind, flags, stream @ ..] = *bytes;
        let length = u32::from_be_bytes([0, a, b, c]) as usize;
        Header { length, kind, flags, stream: u32::from_be_bytes(stream) & MAX_STREAM_ID }
    }

    /// The bytes that precede the payload.
    #[inline]
    pub fn encode(self) -> [u8; HEADER_BYTES] {
        debug_assert!(self.length < 1 << 24, "the caller respects the peer's frame size limit");
        let [_, a, b, c] = (self.length as u32).to_be_bytes();
        let [d, e, f, g] = self.stream.to_be_bytes();
        [a, b, c, self.kind, self.flags, d, e, f, g]
    }

    /// Whether a flag is set.
    #[inline]
    pub fn has(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }
}

/// A complete frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame<'b> {
    /// One of [`kind`], or an unknown type.
    pub kind: u8,
    /// The bits of [`flag`].
    pub flags: u8,
    /// 0 means the connection itself.
    pub stream: u32,
    /// Includes the padding.
    pub payload: &'b [u8],
}

/// A frame's header announces a payload above the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooLong;

impl<'b> Frame<'b> {
    /// Removes the first frame from `rest`. `None` if it is incomplete.
    #[inline]
    pub fn take(rest: &mut &'b [u8], max_payload_bytes: usize) -> Result<Option<Frame<'b>>, TooLong> {
        let Some((header, after)) = rest.split_first_chunk() else { return Ok(None) };
        let Header { length, kind, flags, stream } = Header::decode(header);
        if length > max_payload_bytes {
            return Err(TooLong);
        }
        let Some((payload, after)) = after.split_at_checked(length) else { return Ok(None) };
        *rest = after;
        Ok(Some(Frame { kind, flags, stream, payload }))
    }

    /// Whether a flag is set.
    #[inline]
    pub fn has(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    /// The payload without its padding. `None` if the padding is longer than the payload.
    #[inline]
    pub fn unpadded(&self) -> Option<&'b [u8]> {
        if !self.has(flag::PADDED) {
            return Some(self.payload);
        }
        let (padding, rest) = self.payload.split_first()?;
        rest.get(..rest.len().checked_sub(usize::from(*padding))?)
    }

    /// The identifiers and values of a SETTINGS frame. `None` if its length is wrong.
    pub fn settings(&self) -> Option<impl Iterator<Item = (u16, u32)> + use<'b>> {
        let (settings, []) = self.payload.as_chunks::<6>() else { return None };
        let decode = |&[a, b, value @ ..]: &[u8; 6]| (u16::from_be_bytes([a, b]), u32::from_be_bytes(value));
        Some(settings.iter().map(decode))
    }

    /// The payload of a WINDOW_UPDATE or RST_STREAM frame, with all 32 bits. `None` if its length is wrong.
    #[inline]
    pub fn u32(&self) -> Option<u32> {
        self.payload.try_into().ok().map(u32::from_be_bytes)
    }
}

/// Appends a frame's header. The caller appends the payload.
#[inline]
pub fn write_header(length: usize, kind: u8, flags: u8, stream: u32, out: &mut Vec<u8>) {
    out.extend_from_slice(&Header { length, kind, flags, stream }.encode());
}

/// Appends a frame.
#[inline]
pub fn write(kind: u8, flags: u8, stream: u32, payload: &[u8], out: &mut Vec<u8>) {
    write_header(payload.len(), kind, flags, stream, out);
    out.extend_from_slice(payload);
}

/// Appends a SETTINGS frame.
pub fn write_settings(values: &[(u16, u32)], out: &mut Vec<u8>) {
    write_header(values.len() * 6, kind::SETTINGS, 0, 0, out);
    for (name, value) in values {
        out.extend_from_slice(&name.to_be_bytes());
        out.extend_from_slice(&value.to_be_bytes());
    }
}

/// Appends a WINDOW_UPDATE or RST_STREAM frame.
#[inline]
pub fn write_u32(kind: u8, stream: u32, value: u32, out: &mut Vec<u8>) {
    write(kind, 0, stream, &value.to_be_bytes(), out);
}

/// Appends a GOAWAY frame.
pub(crate) fn write_go_away(last_stream: u32, code: u32, debug: &[u8], out: &mut Vec<u8>) {
    write_header(8 + debug.len(), kind::GOAWAY, 0, 0, out);
    out.extend_from_slice(&last_stream.to_be_bytes());
    out.extend_from_slice(&code.to_be_bytes());
    out.extend_from_slice(debug);
}

/// Appends a HEADERS frame, and CONTINUATION frames if the block needs them. `flags` is END_STREAM or 0.
#[inline]
pub fn write_header_block(stream: u32, flags: u8, block: &[u8], max_payload_bytes: usize, out: &mut Vec<u8>) {
    let (mut kind, mut flags, mut rest) = (kind::HEADERS, flags, block);
    while rest.len() > max_payload_bytes {
        let (part, after) = rest.split_at(max_payload_bytes);
        write(kind, flags, stream, part, out);
        (kind, flags, rest) = (kind::CONTINUATION, 0, after);
    }
    write(kind, flags | flag::END_HEADERS, stream, rest, out);
}
