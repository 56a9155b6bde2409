//! The HTTP/2 state of a connection, without I/O. It encodes calls into `out`; [`super::receive`] handles the input.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasherDefault, Hasher};
use std::io;
use std::time::Instant;

use net::http2::frame::{self, DEFAULT_WINDOW, MAX_STREAM_ID, code, flag, kind, setting};
use net::http2::hpack;
use net::http2::hpack::{Decoder, Encoder};

use super::events::Events;
use super::failure::reset_name;
use super::known_blocks::KnownBlocks;
use super::stream::{self, CallKind, Stream};
use super::{Failure, Method};

pub(super) const STREAM_WINDOW: i64 = 16 << 20;
/// The receive window of the connection. All input is consumed at once, so it need not apply backpressure.
pub(super) const CONNECTION_WINDOW: i64 = 1 << 30;
/// The limit on a header block, both encoded and decoded.
pub(super) const MAX_HEADER_BYTES: usize = 64 << 10;
/// Limits on the pool of reusable response buffers: their number, and the size of each.
const MAX_SPARE_BUFFERS: usize = 256;
const MAX_SPARE_BYTES: usize = 64 << 10;

/// The header values that are sent with every call.
pub(super) struct RequestHeaders {
    pub(super) scheme: &'static str,
    pub(super) authority: String,
    pub(super) token: Option<String>,
}

/// The limits from the server's SETTINGS.
pub(super) struct ServerLimits {
    pub(super) streams: u32,
    pub(super) stream_window: i64,
    pub(super) frame: usize,
}

/// A cheap hasher. It is safe because stream ids are consecutive and chosen by this client.
#[derive(Default)]
pub(super) struct StreamIdHasher(u64);

impl Hasher for StreamIdHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, _: &[u8]) {
        unreachable!("stream ids are u32")
    }

    fn write_u32(&mut self, id: u32) {
        // The lowest bit is always set, and would leave every second bucket unused.
        self.0 = u64::from(id >> 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }
}

/// An encoded header block, and the encoder generation for which it is valid.
#[derive(Clone, Default)]
struct CachedHeaderBlock {
    generation: u64,
    bytes: Vec<u8>,
}

pub(super) struct Connection {
    pub(super) index: usize,
    headers: RequestHeaders,
    pub(super) out: Vec<u8>,
    /// The received start of an incomplete frame.
    pub(super) partial_frame: Vec<u8>,
    pub(super) streams: HashMap<u32, Stream, BuildHasherDefault<StreamIdHasher>>,
    /// Streams that wait for the server's concurrency limit, in id order.
    pub(super) waiting: VecDeque<u32>,
    /// Streams whose data is blocked by flow control.
    blocked: VecDeque<u32>,
    /// The number of streams that are open at the server.
    active: u32,
    pub(super) next: u32,
    pub(super) limits: ServerLimits,
    pub(super) encoder: Encoder,
    pub(super) decoder: Decoder,
    pub(super) known_blocks: KnownBlocks,
    blocks: Vec<CachedHeaderBlock>,
    pub(super) send_window: i64,
    pub(super) receive_window: i64,
    /// The server's first SETTINGS frame has arrived.
    pub(super) has_settings: bool,
    /// Why the connection accepts no new streams, if it does not.
    pub(super) closing: Option<std::sync::Arc<str>>,
    /// An incomplete header block: its stream, the flags of its first frame, and the bytes so far.
    pub(super) partial_headers: Option<(u32, u8, Vec<u8>)>,
    spare_buffers: Vec<Vec<u8>>,
    /// How often the token was replaced.
    pub(super) token_number: u64,
    /// The calls whose token the server has rejected. `None` if the client cannot log in again, so that they fail.
    pub(super) awaiting_login: Option<Vec<(Stream, Failure)>>,
}

impl Connection {
    pub(super) fn new(index: usize, headers: RequestHeaders) -> Connection {
        let mut out = frame::PREFACE.to_vec();
        let settings = [
            (setting::ENABLE_PUSH, 0),
            (setting::INITIAL_WINDOW_SIZE, STREAM_WINDOW as u32),
            (setting::MAX_HEADER_LIST_SIZE, MAX_HEADER_BYTES as u32),
        ];
        frame::write_settings(&settings, &mut out);
        frame::write_u32(kind::WINDOW_UPDATE, 0, (CONNECTION_WINDOW - DEFAULT_WINDOW) as u32, &mut out);
        Connection {
            index,
            headers,
            out,
            partial_frame: Vec::new(),
            streams: HashMap::default(),
            waiting: VecDeque::new(),
            blocked: VecDeque::new(),
            active: 0,
            next: 1,
            limits: ServerLimits {
                streams: u32::MAX,
                stream_window: DEFAULT_WINDOW,
                frame: frame::DEFAULT_FRAME_BYTES,
            },
            encoder: Encoder::new(),
            decoder: Decoder::new(MAX_HEADER_BYTES),
            known_blocks: KnownBlocks::default(),
            blocks: vec![CachedHeaderBlock::default(); Method::COUNT],
            send_window: DEFAULT_WINDOW,
            receive_window: CONNECTION_WINDOW,
            has_settings: false,
            closing: None,
            partial_headers: None,
            spare_buffers: Vec::new(),
            token_number: 0,
            awaiting_login: None,
        }
    }

    /// Starts a call and returns its stream id. The caller must check [`Connection::rejection_reason`] first.
    pub(super) fn start(
        &mut self,
        method: Method,
        call_kind: CallKind,
        message: Option<&[u8]>,
        tag: u64,
    ) -> u32 {
        let id = self.next;
        self.next += 2;
        let is_queued = self.active >= self.limits.streams || !self.waiting.is_empty();
        let mut stream = Stream {
            tag,
            method,
            call_kind,
            is_queued,
            send_window: self.limits.stream_window,
            receive_window: STREAM_WINDOW,
            unsent: Vec::new(),
            sent: 0,
            is_blocked: false,
            end_stream: call_kind == CallKind::Unary,
            end_sent: false,
            has_headers: false,
            body: self.spare_buffers.pop().unwrap_or_default(),
            token_number: self.token_number,
            request: message.filter(|_| self.awaiting_login.is_some()).unwrap_or_default().to_vec(),
        };
        if is_queued {
            self.waiting.push_back(id);
        } else {
            self.active += 1;
            self.write_headers(id, method);
        }
        if let Some(message) = message {
            let length = stream::PREFIX + message.len();
            let fits = self.send_window.min(stream.send_window).min(self.limits.frame as i64);
            if !is_queued && length as i64 <= fits && stream.end_stream {
                // Fast path: the request fits in one frame and needs no buffering.
                frame::write_header(length, kind::DATA, flag::END_STREAM, id, &mut self.out);
                stream::frame(message, &mut self.out);
                self.send_window -= length as i64;
                stream.send_window -= length as i64;
                stream.end_sent = true;
            } else {
                stream::frame(message, &mut stream.unsent);
            }
        }
        let more = !is_queued && !stream.end_sent && !stream.unsent.is_empty();
        self.streams.insert(id, stream);
        if more {
            self.send_data(id);
        }
        id
    }

    pub(super) fn send(&mut self, id: u32, message: &[u8]) {
        if let Some(stream) = self.streams.get_mut(&id).filter(|stream| !stream.end_stream) {
            stream::frame(message, &mut stream.unsent);
            self.send_data(id);
        }
    }

    pub(super) fn finish(&mut self, id: u32) {
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.end_stream = true;
            self.send_data(id);
        }
    }

    pub(super) fn cancel(&mut self, id: u32) {
        if let Some(stream) = self.close(id, false) {
            self.recycle(stream);
        }
    }

    /// Why this connection accepts no more calls, if it does not.
    pub(super) fn rejection_reason(&self) -> Option<std::sync::Arc<str>> {
        if self.next > MAX_STREAM_ID {
            Some(CloseReason::StreamIdsExhausted.to_string().into())
        } else {
            self.closing.clone()
        }
    }

    /// Sends as much of a stream's buffered data as flow control allows.
    fn send_data(&mut self, id: u32) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        if stream.is_queued || stream.end_sent {
            return;
        }
        loop {
            let left = stream.unsent.len() - stream.sent;
            let open = self.send_window.min(stream.send_window).max(0) as usize;
            let length = left.min(open).min(self.limits.frame);
            if length < left && length == 0 {
                if !stream.is_blocked {
                    stream.is_blocked = true;
                    self.blocked.push_back(id);
                }
                return;
            }
            let last = length == left;
            if length == 0 && !stream.end_stream {
                break;
            }
            let flags = if last && stream.end_stream { flag::END_STREAM } else { 0 };
            frame::write_header(length, kind::DATA, flags, id, &mut self.out);
            self.out.extend_from_slice(&stream.unsent[stream.sent..][..length]);
            stream.sent += length;
            stream.send_window -= length as i64;
            self.send_window -= length as i64;
            if last {
                stream.end_sent = stream.end_stream;
                break;
            }
        }
        stream.unsent.clear();
        stream.sent = 0;
    }

    pub(super) fn set_token(&mut self, token: Option<&str>) {
        self.headers.token = token.map(str::to_owned);
        self.token_number += 1;
        self.blocks.iter_mut().for_each(|block| block.bytes.clear());
    }

    /// Resumes the blocked streams after a window has grown.
    pub(super) fn send_blocked(&mut self) {
        for _ in 0..self.blocked.len() {
            if self.send_window <= 0 {
                return;
            }
            // A stream that is still blocked moves to the back of the queue.
            let Some(id) = self.blocked.pop_front() else { return };
            if let Some(stream) = self.streams.get_mut(&id) {
                stream.is_blocked = false;
            }
            self.send_data(id);
        }
    }

    /// Starts queued streams, up to the server's concurrency limit.
    pub(super) fn start_waiting(&mut self) {
        while self.active < self.limits.streams
            && let Some(id) = self.waiting.pop_front()
        {
            // The stream was canceled while queued. HTTP/2 allows skipping its id.
            let Some(stream) = self.streams.get_mut(&id) else { continue };
            stream.is_queued = false;
            stream.send_window = self.limits.stream_window;
            let method = stream.method;
            self.active += 1;
            self.write_headers(id, method);
            self.send_data(id);
        }
    }

    /// Removes a stream, and resets it unless both sides have closed it.
    pub(super) fn close(&mut self, id: u32, server_is_done: bool) -> Option<Stream> {
        let stream = self.streams.remove(&id)?;
        if stream.is_queued {
            return Some(stream);
        }
        if !(server_is_done && stream.end_sent) {
            frame::write_u32(kind::RST_STREAM, id, code::CANCEL, &mut self.out);
        }
        self.active -= 1;
        self.start_waiting();
        Some(stream)
    }

    /// Returns the buffer of a closed stream to the pool.
    pub(super) fn recycle(&mut self, stream: Stream) {
        let mut body = stream.body;
        if self.spare_buffers.len() < MAX_SPARE_BUFFERS && (1..=MAX_SPARE_BYTES).contains(&body.capacity()) {
            body.clear();
            self.spare_buffers.push(body);
        }
    }

    /// Fails all calls after the connection is lost.
    pub(super) fn fail_all(&mut self, reason: &std::sync::Arc<str>, at: Instant, events: &mut Events) {
        let mut ids: Vec<u32> = self.streams.keys().copied().collect();
        ids.sort_unstable();
        for id in ids {
            if let Some(stream) = self.streams.remove(&id) {
                events.for_call(self.index, stream.tag, at).failed(Failure::Lost(reason.clone()));
            }
        }
        self.closing = Some(reason.clone());
    }

    fn write_headers(&mut self, id: u32, method: Method) {
        let block = &mut self.blocks[method as usize];
        if self.encoder.needs_size_update()
            || block.bytes.is_empty()
            || block.generation != self.encoder.generation()
        {
            let headers = &self.headers;
            // The order follows the gRPC specification.
            let fields = [
                (":method", "POST"),
                (":scheme", headers.scheme),
                (":path", method.path()),
                (":authority", &headers.authority),
                ("te", "trailers"),
                ("content-type", "application/grpc"),
                ("user-agent", concat!("graven-bench/", env!("CARGO_PKG_VERSION"))),
            ];
            let token = headers.token.as_deref().map(|token| ("token", token));
            // The block can be reused only if encoding it did not change the dynamic table.
            let before = self.encoder.generation();
            block.bytes.clear();
            self.encoder.encode(fields.into_iter().chain(token), &mut block.bytes);
            block.generation = if before == self.encoder.generation() { before } else { u64::MAX };
        }
        frame::write_header_block(id, 0, &block.bytes, self.limits.frame, &mut self.out);
    }
}

/// Why a connection was closed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CloseReason {
    #[error("the server closed the connection")]
    Closed,
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("HTTP/2 protocol error: {0}")]
    Protocol(&'static str),
    #[error("HTTP/2 protocol error: {0}")]
    Headers(#[from] hpack::DecodeError),
    #[error("the server responds with HTTP/1, but gRPC needs HTTP/2")]
    Http1,
    #[error("the server sent GOAWAY with {}{}", reset_name(*code), debug_suffix(text))]
    GoAway {
        code: u32,
        /// The debug data.
        text: String,
    },
    /// All 2^30 stream ids are used.
    #[error("the connection has run out of stream IDs")]
    StreamIdsExhausted,
}

fn debug_suffix(text: &str) -> String {
    if text.is_empty() { String::new() } else { format!(" ({text})") }
}
