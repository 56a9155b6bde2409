//! The state of a connection, its timers and its end.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::encoder::Encoder;
use super::floods::{FloodLimits, PingPolicy};
use super::output::Output;
use super::repeated::RepeatedBlocks;
use super::streams::{ReceiveWindow, Response, StreamKey, Streams};
use super::{Config, ConnectionError, Event};
use crate::http2::frame::{self, DEFAULT_WINDOW, MAX_STREAM_ID, MAX_WINDOW, code, kind, setting};
use crate::http2::hpack::Decoder;

/// Frames on this many of the streams that the server has reset are ignored. The client may have sent them earlier.
const REMEMBERED_RESETS: usize = 1024;
/// How many streams may wait for the client's END_STREAM after their response, and for how long.
const MAX_DRAINING_STREAMS: usize = 1024;
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

const KEEPALIVE_PING: [u8; 8] = [0; 8];
pub(super) const SHUTDOWN_PING: [u8; 8] = *b"shutdown";

/// The server side of one HTTP/2 connection.
pub struct Connection {
    pub(super) config: Config,
    pub(super) phase: Phase,
    pub(super) shutdown: Shutdown,
    pub(super) streams: Streams,
    /// The highest stream identifier that the client has used.
    pub(super) last_stream: u32,
    pub(super) recent_resets: VecDeque<u32>,
    /// Streams whose response was complete before their request, with the time. Some have closed since.
    draining: VecDeque<(Instant, StreamKey)>,

    pub(super) decoder: Decoder,
    pub(super) repeated: RepeatedBlocks,
    /// A header block that waits for CONTINUATION frames.
    pub(super) partial_block: Option<Box<(BlockStart, Vec<u8>)>>,
    pub(super) receive_window: ReceiveWindow,

    pub(super) encoder: Encoder,
    pub(super) output: Output,
    pub(super) send_window: i64,
    /// The client's SETTINGS_INITIAL_WINDOW_SIZE.
    pub(super) initial_send_window: i64,
    /// The indices of streams that have queued bytes and stream window, in the order of their turns.
    pub(super) scheduled: VecDeque<u32>,
    pub(super) queued_bytes: usize,
    /// The part of `queued_bytes` that delays no other stream. See `send.rs`.
    pub(super) blocked_bytes: usize,
    pub(super) drained: VecDeque<StreamKey>,

    pub(super) floods: FloodLimits,
    /// `None` if only the flood limits apply.
    pub(super) pings: Option<PingPolicy>,
    /// Whether it accepts the harmless violations of RFC 9113 that grpc-go accepts.
    pub(super) is_lenient: bool,
    /// When the last frame arrived.
    pub(super) now: Instant,
    /// When the keepalive ping was sent, until the next frame arrives.
    pub(super) pinged: Option<Instant>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Preface,
    FirstSettings,
    Established,
    Failed(ConnectionError),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Shutdown {
    No,
    /// The first GOAWAY and a ping are sent. Requests that crossed them are still served.
    Announced,
    /// The second GOAWAY has named this stream as the last.
    After(u32),
}

/// What the HEADERS frame of a header block says.
#[derive(Clone, Copy)]
pub(super) struct BlockStart {
    pub(super) id: u32,
    pub(super) end_stream: bool,
    pub(super) depends_on_itself: bool,
}

impl Connection {
    /// A connection that expects the client's preface. The server's settings are in the output.
    pub fn new(mut config: Config, now: Instant) -> Connection {
        for window in [&mut config.stream_window, &mut config.connection_window] {
            *window = (*window).clamp(DEFAULT_WINDOW as u32, MAX_WINDOW as u32);
        }
        let mut output = Output::default();
        let settings = [
            (setting::MAX_CONCURRENT_STREAMS, config.max_concurrent_streams),
            (setting::INITIAL_WINDOW_SIZE, config.stream_window),
            (setting::MAX_HEADER_LIST_SIZE, config.max_header_bytes),
        ];
        frame::write_settings(&settings, output.frames());
        let increment = config.connection_window - DEFAULT_WINDOW as u32;
        if increment > 0 {
            frame::write_u32(kind::WINDOW_UPDATE, 0, increment, output.frames());
        }
        Connection {
            config,
            phase: Phase::Preface,
            shutdown: Shutdown::No,
            streams: Streams::default(),
            last_stream: 0,
            recent_resets: VecDeque::new(),
            draining: VecDeque::new(),
            decoder: Decoder::new(config.max_header_bytes as usize),
            repeated: RepeatedBlocks::default(),
            partial_block: None,
            receive_window: ReceiveWindow::new(config.connection_window),
            encoder: Encoder::default(),
            output,
            send_window: DEFAULT_WINDOW,
            initial_send_window: DEFAULT_WINDOW,
            scheduled: VecDeque::new(),
            queued_bytes: 0,
            blocked_bytes: 0,
            drained: VecDeque::new(),
            floods: FloodLimits::new(now),
            pings: Some(PingPolicy::new(config.keepalive_min_time)),
            is_lenient: false,
            now,
            pinged: None,
        }
    }

    /// Lets the client ping at any rate below that of a flood, and keeps the connection if it ignores a ping.
    pub(crate) fn disable_keepalive_enforcement(&mut self) {
        self.pings = None;
        self.config.keepalive_timeout = Duration::MAX;
    }

    /// Accepts what RFC 9113 forbids and grpc-go ignores: invalid settings that a server does not use, pushes, streams
    /// that depend on themselves, windows above the maximum, HTTP/1.1's headers, a wrong `content-length`, no
    /// `:scheme`, and an acknowledgment as the first SETTINGS.
    pub(crate) fn be_as_lenient_as_grpc_go(&mut self) {
        self.is_lenient = true;
    }

    /// Whether the client's preface and settings have arrived, and the connection has not failed.
    #[inline]
    pub(crate) fn is_established(&self) -> bool {
        self.phase == Phase::Established
    }

    /// Starts a graceful shutdown. Open streams continue, and so do those that the client opens before it notices.
    pub fn shut_down(&mut self) {
        if self.shutdown == Shutdown::No {
            self.shutdown = Shutdown::Announced;
            frame::write_go_away(MAX_STREAM_ID, code::NO_ERROR, b"", self.output.frames());
            self.write_ping(0, SHUTDOWN_PING);
            self.limit_draining(0);
        }
    }

    /// Whether a graceful shutdown is complete: no stream is open, none can be opened, and the output is written.
    #[inline]
    pub fn is_finished(&self) -> bool {
        matches!(self.shutdown, Shutdown::After(_)) && self.streams.len() == 0 && self.output.is_empty()
    }

    /// When to call [`Connection::on_deadline`] at the latest. An earlier call is harmless.
    pub fn deadline(&self) -> Option<Instant> {
        let keepalive = match self.pinged {
            Some(pinged) => pinged.checked_add(self.config.keepalive_timeout),
            None => self.now.checked_add(self.config.keepalive_interval),
        };
        keepalive.into_iter().chain(self.draining.front().map(|(since, _)| *since + DRAIN_TIMEOUT)).min()
    }

    /// Pings an idle client, and fails if it does not respond. Resets streams whose request outlasts the response.
    pub fn on_deadline(&mut self, now: Instant) -> Result<(), ConnectionError> {
        while let Some((_, key)) = self.draining.pop_front_if(|(since, _)| *since + DRAIN_TIMEOUT <= now) {
            self.reset(key, code::NO_ERROR);
        }
        match self.pinged {
            Some(pinged) if now.saturating_duration_since(pinged) >= self.config.keepalive_timeout => {
                return Err(self.fail(ConnectionError { code: code::NO_ERROR, reason: "keepalive_timeout" }));
            }
            None if now.saturating_duration_since(self.now) >= self.config.keepalive_interval => {
                self.write_ping(0, KEEPALIVE_PING);
                self.pinged = Some(now);
            }
            _ => {}
        }
        Ok(())
    }

    /// Closes a stream with RST_STREAM, and drops its queued bytes.
    pub fn reset(&mut self, stream: StreamKey, code: u32) {
        if self.streams.get(stream).is_some() {
            self.write_reset(stream.id(), code);
            self.close(stream);
        }
    }

    /// Resets a stream because of the client's error. The stream need not be open.
    pub(super) fn stream_error(&mut self, id: u32, code: u32) -> Result<Event<'static>, ConnectionError> {
        self.floods.stream_error(self.now)?;
        self.write_reset(id, code);
        Ok(match self.streams.find(id).map(|(key, _)| key) {
            Some(stream) if self.close(stream) => Event::Reset { stream },
            _ => Event::Handled,
        })
    }

    /// Counts a frame that has no event.
    pub(super) fn ignore_frame(&mut self) -> Result<Event<'static>, ConnectionError> {
        self.floods.control_frames(1, self.now).map(|()| Event::Handled)
    }

    /// Whether the client has never opened this stream. RFC 9113 makes most frames on it an error of the connection, but
    /// grpc-go ignores them, and gRPC's C core resets a call that is canceled before its headers are written.
    pub(super) fn is_idle(&self, id: u32) -> bool {
        id.is_multiple_of(2) || id > self.last_stream
    }

    fn write_reset(&mut self, id: u32, code: u32) {
        frame::write_u32(kind::RST_STREAM, id, code, self.output.frames());
        if self.recent_resets.len() == REMEMBERED_RESETS {
            self.recent_resets.pop_front();
        }
        self.recent_resets.push_back(id);
    }

    /// Removes a stream. Returns whether the caller still considered it open.
    #[inline]
    pub(super) fn close(&mut self, key: StreamKey) -> bool {
        let Some(stream) = self.streams.remove(key) else { return false };
        if let Some(queue) = &stream.queue {
            self.queued_bytes -= queue.memory();
            self.blocked_bytes -= queue.blocked;
        }
        self.release_connection_window(stream.held - stream.held_by_stream);
        self.draining.pop_back_if(|(_, last)| *last == key);
        stream.response == Response::Open
    }

    #[inline]
    pub(super) fn release_connection_window(&mut self, bytes: u32) {
        if let Some(increment) = self.receive_window.release(bytes) {
            frame::write_u32(kind::WINDOW_UPDATE, 0, increment, self.output.frames());
        }
    }

    /// Keeps a stream open for the rest of its request, which is discarded. Many clients send END_STREAM in a separate
    /// frame, and some take a reset for an error even after a complete response.
    pub(super) fn drain(&mut self, key: StreamKey) {
        if self.shutdown != Shutdown::No {
            return self.reset(key, code::NO_ERROR);
        }
        self.draining.push_back((self.now, key));
        if self.draining.len() >= 2 * MAX_DRAINING_STREAMS {
            self.limit_draining(MAX_DRAINING_STREAMS);
        }
    }

    fn limit_draining(&mut self, max: usize) {
        self.draining.retain(|(_, key)| self.streams.get(*key).is_some());
        while self.draining.len() > max
            && let Some((_, oldest)) = self.draining.pop_front()
        {
            self.reset(oldest, code::NO_ERROR);
        }
    }

    /// The client has acknowledged the ping of a shutdown, so it opens no more streams.
    pub(super) fn refuse_new_streams(&mut self) {
        self.shutdown = Shutdown::After(self.last_stream);
        frame::write_go_away(self.last_stream, code::NO_ERROR, b"", self.output.frames());
    }

    #[cold]
    pub(super) fn fail(&mut self, error: ConnectionError) -> ConnectionError {
        if let Phase::Failed(first) = self.phase {
            return first;
        }
        self.phase = Phase::Failed(error);
        let last = if let Shutdown::After(last) = self.shutdown { last } else { self.last_stream };
        frame::write_go_away(last, error.code, error.reason.as_bytes(), self.output.frames());
        // Without streams, nothing can follow the GOAWAY frame.
        self.close_streams();
        error
    }

    /// Closes all streams without telling the client, because the connection ends. The output stays.
    pub(crate) fn close_streams(&mut self) {
        self.streams = Streams::default();
        (self.scheduled, self.drained, self.draining) = Default::default();
        self.queued_bytes = 0;
        self.blocked_bytes = 0;
    }

    pub(super) fn write_ping(&mut self, flags: u8, payload: [u8; 8]) {
        frame::write(kind::PING, flags, 0, &payload, self.output.frames());
    }
}
