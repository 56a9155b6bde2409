//! The first frame after which the servers differ, and the facts that can explain it.

use std::fmt;

use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderName, HeaderValue, Method, StatusCode};
use net::http2::frame::{DEFAULT_WINDOW, Frame, flag, kind};
use net::http2::hpack::Decoder;

use crate::transcript::Seen;
use crate::wire::Field;

pub(super) struct Divergence<'a> {
    /// The client's frames, up to and including that one.
    pub(super) frames: Vec<Frame<'a>>,
    /// What our server did before it.
    pub(super) earlier: Vec<Seen>,
    pub(super) ours: &'a [Seen],
    pub(super) theirs: &'a [Seen],
    /// The reason of our connection error, or empty.
    pub(super) reason: &'static str,
}

impl Divergence<'_> {
    pub(super) fn frame(&self) -> Frame<'_> {
        self.frames[self.frames.len() - 1]
    }

    pub(super) fn has_block(&self) -> bool {
        matches!(self.frame().kind, kind::HEADERS | kind::CONTINUATION | kind::PUSH_PROMISE)
    }

    /// Whether something happened on the frame's stream before.
    pub(super) fn stream_had(&self, what: fn(&Seen) -> bool) -> bool {
        self.earlier.iter().any(|seen| seen.stream() == self.frame().stream && what(seen))
    }

    pub(super) fn is_on_idle_stream(&self) -> bool {
        let id = self.frame().stream;
        let was_opened = self.frames.iter().any(|frame| frame.kind == kind::HEADERS && frame.stream >= id);
        id != 0 && (id.is_multiple_of(2) || !was_opened)
    }

    pub(super) fn is_after_request(&self) -> bool {
        let (last, earlier) = self.frames.split_last().unwrap();
        let ends = |frame: &Frame<'_>| {
            matches!(frame.kind, kind::HEADERS | kind::DATA) && frame.has(flag::END_STREAM)
        };
        let mut own = earlier.iter().filter(|frame| frame.stream == last.stream && ends(frame));
        // The HEADERS frame that a CONTINUATION frame belongs to does not count.
        own.next().is_some_and(|first| last.kind != kind::CONTINUATION || Some(first) != self.block_start())
    }

    fn block_start(&self) -> Option<&Frame<'_>> {
        self.frames.iter().rfind(|frame| frame.kind != kind::CONTINUATION)
    }

    pub(super) fn is_connection_window_used_up(&self) -> bool {
        let updates =
            self.frames.iter().filter(|frame| frame.kind == kind::WINDOW_UPDATE && frame.stream == 0);
        let increments: usize =
            updates.filter_map(Frame::u32).map(|increment| (increment << 1 >> 1) as usize).sum();
        data_bytes(&self.earlier) + data_bytes(self.ours) == DEFAULT_WINDOW as usize + increments
    }

    /// The fields of the block that the frame ends, as far as they can be decoded.
    pub(super) fn fields(&self) -> Vec<Field> {
        self.fields_of_frames().pop().unwrap()
    }

    pub(super) fn fields_of_frames(&self) -> Vec<Vec<Field>> {
        let (mut decoder, mut block) = (Decoder::new(usize::MAX), Vec::new());
        let mut all = vec![Vec::new(); self.frames.len()];
        for (frame, fields) in self.frames.iter().zip(&mut all) {
            let skipped = match frame.kind {
                kind::HEADERS if frame.has(flag::PRIORITY) => 5,
                kind::PUSH_PROMISE => 4,
                kind::HEADERS | kind::CONTINUATION => 0,
                _ => continue,
            };
            let payload =
                if frame.kind == kind::CONTINUATION { Some(frame.payload) } else { frame.unpadded() };
            block.extend_from_slice(payload.and_then(|payload| payload.get(skipped..)).unwrap_or_default());
            if frame.has(flag::END_HEADERS) {
                let _ = decoder
                    .decode(&std::mem::take(&mut block), |name, value| fields.push(Field::new(name, value)));
            }
        }
        all
    }

    /// Whether the block breaks a rule of RFC 9113, sections 8.1 to 8.3 or 8.5.
    pub(super) fn is_malformed(&self) -> bool {
        let fields = self.fields();
        let (pseudo, regular) =
            fields.split_at(fields.iter().take_while(|field| field.name.starts_with(b":")).count());
        let value =
            |name: &[u8]| pseudo.iter().find(|field| field.name == name).map(|field| &field.value[..]);
        let mut names: Vec<_> = pseudo.iter().map(|field| String::from_utf8_lossy(&field.name)).collect();
        names.sort();
        let has_valid_names = match &names.concat()[..] {
            names if self.stream_had(|seen| matches!(seen, Seen::Request(..))) => names.is_empty(),
            names if value(b":method") == Some(b"CONNECT") => names == ":authority:method",
            ":authority:method:path:scheme" | ":method:path:scheme" => {
                matches!(value(b":path"), Some([b'/', ..] | b"*"))
            }
            _ => false,
        };
        let is_forbidden = |field: &Field| match &field.name[..] {
            b"connection" | b"transfer-encoding" | b"upgrade" | b"keep-alive" | b"proxy-connection" => true,
            b"te" => field.value != b"trailers",
            b"content-length" => field.value.is_empty() || !field.value.iter().all(u8::is_ascii_digit),
            name => name.contains(&b':') || name.contains(&b'"'),
        };
        let mut lengths: Vec<_> = regular.iter().filter(|field| field.name == b"content-length").collect();
        lengths.dedup();
        !has_valid_names
            || regular.iter().any(is_forbidden)
            || lengths.len() > 1
            || fields.iter().any(has_invalid_text)
    }

    /// Whether the `http` crate rejects a part of the request's URI.
    pub(super) fn has_odd_uri(&self) -> bool {
        self.fields().iter().any(|Field { name, value }| match &name[..] {
            b":authority" | b":scheme" | b":path" if str::from_utf8(value).is_err() => true,
            b":authority" => Authority::try_from(&value[..]).is_err(),
            b":scheme" => Scheme::try_from(&value[..]).is_err(),
            b":path" => PathAndQuery::try_from(&value[..]).is_err(),
            _ => false,
        })
    }
}

/// Whether a field has characters that are not allowed in it, or is an unknown pseudo-header.
pub(super) fn has_invalid_text(Field { name, value }: &Field) -> bool {
    match &name[..] {
        b":method" => Method::from_bytes(value).is_err(),
        b":status" => StatusCode::from_bytes(value).is_err(),
        b":authority" | b":scheme" | b":path" | b":protocol" => HeaderValue::from_bytes(value).is_err(),
        _ => HeaderName::from_lowercase(name).is_err() || HeaderValue::from_bytes(value).is_err(),
    }
}

pub(super) fn depends_on_itself(frame: &Frame<'_>) -> bool {
    let priority = match frame.kind {
        kind::HEADERS if frame.has(flag::PRIORITY) => {
            frame.payload.get(usize::from(frame.has(flag::PADDED))..)
        }
        kind::PRIORITY => Some(frame.payload),
        _ => None,
    };
    priority
        .and_then(<[u8]>::first_chunk)
        .is_some_and(|stream| u32::from_be_bytes(*stream) << 1 >> 1 == frame.stream)
}

pub(super) fn data_bytes(seen: &[Seen]) -> usize {
    seen.iter().map(|seen| if let Seen::Data(_, payload) = seen { payload.0.len() } else { 0 }).sum()
}

impl fmt::Display for Divergence<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Frame { kind, flags, stream, payload } in &self.frames {
            let (length, start) = (payload.len(), payload[..payload.len().min(60)].escape_ascii());
            writeln!(formatter, "  type {kind}, flags {flags:#x}, stream {stream}, {length} bytes: {start}")?;
        }
        writeln!(formatter, "  earlier: {:?}, fields: {:?}", self.earlier, self.fields())?;
        writeln!(formatter, "  ours: {:?} {}\n  h2:   {:?}", self.ours, self.reason, self.theirs)
    }
}
