//! Takes frames from the input, and handles the control frames.

use std::time::Instant;

use super::connection::{Connection, Phase, SHUTDOWN_PING, Shutdown};
use super::fields::Fields;
use super::requests::dependency;
use super::{ConnectionError, Event};
use crate::http2::frame::{
    self, DEFAULT_FRAME_BYTES, FRAME_SIZES, Frame, MAX_WINDOW, PREFACE, code, flag, kind, setting,
};

/// A change of the initial window visits all streams. It counts as one control frame per this many.
const STREAMS_PER_CONTROL_FRAME: u32 = 64;
/// Sums with a window of this size do not overflow.
const MAX_LENIENT_WINDOW: i64 = i64::MAX / 2;

impl Connection {
    /// Handles the first frame of `input`, or the preface, and removes it. Returns `None` if it is incomplete: the caller
    /// keeps the rest, at most 16 KiB and a frame header, and calls again with more.
    #[inline]
    pub fn receive<'i>(
        &mut self,
        input: &mut &'i [u8],
        fields: &mut Fields,
        now: Instant,
    ) -> Result<Option<Event<'i>>, ConnectionError> {
        if !input.is_empty() {
            (self.now, self.pinged) = (now, None);
        }
        self.next_event(input, fields).map_err(|error| self.fail(error))
    }

    #[inline]
    fn next_event<'i>(
        &mut self,
        input: &mut &'i [u8],
        fields: &mut Fields,
    ) -> Result<Option<Event<'i>>, ConnectionError> {
        match self.phase {
            Phase::Established | Phase::FirstSettings => {}
            Phase::Preface => return self.on_preface(input),
            Phase::Failed(error) => return Err(error),
        }
        let taken = Frame::take(input, DEFAULT_FRAME_BYTES)
            .map_err(|_| ConnectionError::frame_size("a frame is too long"))?;
        let Some(frame) = taken else { return Ok(None) };
        if matches!(self.phase, Phase::FirstSettings) {
            if frame.kind != kind::SETTINGS || frame.has(flag::ACK) && !self.is_lenient {
                return Err(ConnectionError::protocol("the first frame is not SETTINGS"));
            }
            self.phase = Phase::Established;
        }
        let event = match frame.kind {
            _ if self.partial_block.is_some() => self.on_continuation(&frame, fields),
            kind::DATA => self.on_data(&frame),
            kind::HEADERS => self.on_headers(&frame, fields),
            kind::CONTINUATION => self.on_continuation(&frame, fields),
            kind::WINDOW_UPDATE => self.on_window_update(&frame),
            kind::RST_STREAM => self.on_reset(&frame),
            kind::PING => self.on_ping(&frame),
            kind::SETTINGS => self.on_settings(&frame),
            kind::PRIORITY => self.on_priority(&frame),
            kind::GOAWAY => self.on_goaway(&frame),
            kind::PUSH_PROMISE if !self.is_lenient => Err(ConnectionError::protocol("a client cannot push")),
            _ => self.ignore_frame(),
        };
        event.map(Some)
    }

    fn on_preface(&mut self, input: &mut &[u8]) -> Result<Option<Event<'static>>, ConnectionError> {
        if let Some(rest) = input.strip_prefix(PREFACE) {
            (*input, self.phase) = (rest, Phase::FirstSettings);
            return Ok(Some(Event::Handled));
        }
        if PREFACE.starts_with(input) { Ok(None) } else { Err(ConnectionError::protocol("invalid preface")) }
    }

    fn on_window_update(&mut self, frame: &Frame<'_>) -> Result<Event<'static>, ConnectionError> {
        let increment = i64::from(u32::from_be_bytes(fixed_payload(frame)?) & 0x7fff_ffff);
        let max_window = self.max_send_window();
        if frame.stream == 0 {
            if increment == 0 {
                return Err(ConnectionError::protocol("WINDOW_UPDATE without an increment"));
            }
            self.send_window += increment;
            if self.send_window > max_window {
                return Err(ConnectionError::flow_control("the connection's window is too large"));
            }
            return self.ignore_frame();
        }
        if let Some((key, stream)) = self.streams.find(frame.stream) {
            stream.send_window += increment;
            if increment == 0 {
                return self.stream_error(frame.stream, code::PROTOCOL_ERROR);
            }
            if stream.send_window > max_window {
                return self.stream_error(frame.stream, code::FLOW_CONTROL_ERROR);
            }
            self.schedule_stream(key.slot());
        }
        self.ignore_frame()
    }

    fn max_send_window(&self) -> i64 {
        if self.is_lenient { MAX_LENIENT_WINDOW } else { MAX_WINDOW }
    }

    fn on_reset(&mut self, frame: &Frame<'_>) -> Result<Event<'static>, ConnectionError> {
        fixed_payload::<4>(frame)?;
        if frame.stream == 0 {
            return Err(ConnectionError::protocol("RST_STREAM without a stream"));
        }
        let Some((stream, _)) = self.streams.find(frame.stream) else { return self.ignore_frame() };
        Ok(if self.close(stream) { Event::Reset { stream } } else { Event::Handled })
    }

    fn on_ping(&mut self, frame: &Frame<'_>) -> Result<Event<'static>, ConnectionError> {
        check_stream_zero(frame)?;
        let payload = fixed_payload(frame)?;
        if !frame.has(flag::ACK) {
            self.write_ping(flag::ACK, payload);
            if self.pings.as_mut().is_some_and(|pings| !pings.allows_ping(self.now, self.streams.len() > 0)) {
                return Err(ConnectionError::flood("too_many_pings"));
            }
        } else if payload == SHUTDOWN_PING && self.shutdown == Shutdown::Announced {
            self.refuse_new_streams();
        }
        self.ignore_frame()
    }

    fn on_settings(&mut self, frame: &Frame<'_>) -> Result<Event<'static>, ConnectionError> {
        check_stream_zero(frame)?;
        if frame.has(flag::ACK) {
            fixed_payload::<0>(frame)?;
            return self.ignore_frame();
        }
        let settings =
            frame.settings().ok_or(ConnectionError::frame_size("SETTINGS ends within a setting"))?;
        let mut initial_window = self.initial_send_window;
        for (name, value) in settings {
            match name {
                setting::HEADER_TABLE_SIZE => self.encoder.limit_table(value),
                setting::ENABLE_PUSH if value > 1 && !self.is_lenient => {
                    return Err(ConnectionError::protocol("invalid SETTINGS_ENABLE_PUSH"));
                }
                setting::INITIAL_WINDOW_SIZE if i64::from(value) > MAX_WINDOW => {
                    return Err(ConnectionError::flow_control("invalid SETTINGS_INITIAL_WINDOW_SIZE"));
                }
                setting::INITIAL_WINDOW_SIZE => initial_window = value.into(),
                // The server keeps to the smallest size, so that streams take short turns.
                setting::MAX_FRAME_SIZE if !FRAME_SIZES.contains(&value) && !self.is_lenient => {
                    return Err(ConnectionError::protocol("invalid SETTINGS_MAX_FRAME_SIZE"));
                }
                _ => {}
            }
        }
        self.set_initial_send_window(initial_window)?;
        frame::write_header(0, kind::SETTINGS, flag::ACK, 0, self.output.frames());
        self.ignore_frame()
    }

    fn set_initial_send_window(&mut self, window: i64) -> Result<(), ConnectionError> {
        let change = window - std::mem::replace(&mut self.initial_send_window, window);
        if change == 0 {
            return Ok(());
        }
        self.floods.control_frames(self.streams.entry_count() / STREAMS_PER_CONTROL_FRAME, self.now)?;
        let max_window = self.max_send_window();
        for index in 0..self.streams.entry_count() {
            let (key, stream) = self.streams.at(index);
            if key.id() == 0 {
                continue;
            }
            stream.send_window += change;
            if stream.send_window > max_window {
                return Err(ConnectionError::flow_control("a stream's window is too large"));
            }
            self.schedule_stream(index);
        }
        Ok(())
    }

    /// Priorities are checked and have no effect.
    fn on_priority(&mut self, frame: &Frame<'_>) -> Result<Event<'static>, ConnectionError> {
        if frame.stream == 0 {
            return Err(ConnectionError::protocol("PRIORITY without a stream"));
        }
        if dependency(&fixed_payload(frame)?) != frame.stream || self.is_lenient || self.is_idle(frame.stream)
        {
            return self.ignore_frame();
        }
        self.stream_error(frame.stream, code::PROTOCOL_ERROR)
    }

    /// A client's GOAWAY concerns only streams that the server opens.
    fn on_goaway(&mut self, frame: &Frame<'_>) -> Result<Event<'static>, ConnectionError> {
        check_stream_zero(frame)?;
        if frame.payload.len() < 8 {
            return Err(ConnectionError::frame_size("GOAWAY is too short"));
        }
        self.ignore_frame()
    }
}

fn fixed_payload<const BYTES: usize>(frame: &Frame<'_>) -> Result<[u8; BYTES], ConnectionError> {
    frame.payload.try_into().map_err(|_| ConnectionError::frame_size("a control frame has the wrong length"))
}

fn check_stream_zero(frame: &Frame<'_>) -> Result<(), ConnectionError> {
    if frame.stream == 0 {
        Ok(())
    } else {
        Err(ConnectionError::protocol("a connection frame names a stream"))
    }
}
