//! Streams that the client does not read.
//!
//! One connection may carry the calls of many clients, as a proxy's does. So the bytes that wait for their own stream's
//! window are *blocked*, and say nothing about the other streams. All other unsent bytes are the *backlog*.
//!
//! The caller starts no calls while the backlog is large, and so limits the many small responses that it cannot budget
//! one by one. Those fit into the default window of a stream. If the client has chosen a smaller one, they could all be
//! blocked, so then complete responses stay in the backlog.

use std::time::{Duration, Instant};

use super::connection::Connection;
use super::streams::{Response, StreamKey};
use crate::http2::frame::DEFAULT_WINDOW;

impl Connection {
    /// The part of [`Connection::unsent`] that waits for the socket or for the connection's window.
    #[inline]
    pub fn backlog(&self) -> usize {
        self.unsent() - self.blocked_bytes
    }

    /// The queued bytes of streams that have no window and have sent less than `min_bytes` in `timeout`. It visits all
    /// streams, and measures from one call to another, so it should be called at regular, long intervals.
    pub fn stalled_bytes(&mut self, min_bytes: usize, timeout: Duration, now: Instant) -> usize {
        self.stalled_streams(min_bytes, timeout, now).map(|(_, bytes)| bytes).sum()
    }

    /// The streams that [`Connection::stalled_bytes`] counts, each with its queued bytes. It measures only the
    /// streams that it has visited, so use it up.
    pub fn stalled_streams(
        &mut self,
        min_bytes: usize,
        timeout: Duration,
        now: Instant,
    ) -> impl Iterator<Item = (StreamKey, usize)> {
        (0..self.streams.entry_count()).filter_map(move |index| {
            let (key, stream) = self.streams.at(index);
            let queue = stream.queue.as_mut()?;
            let waited = now.saturating_duration_since(queue.last_progress(min_bytes, now));
            (stream.send_window <= 0 && waited >= timeout).then_some((key, queue.len()))
        })
    }

    /// Updates `blocked_bytes` for the stream at `index`. Sending shortens queue and window alike, so needs no update.
    pub(super) fn count_blocked(&mut self, index: u32) {
        let (_, stream) = self.streams.at(index);
        let Some(queue) = &mut stream.queue else { return };
        let window = stream.send_window.max(0) as usize;
        let may_be_blocked = stream.response == Response::Open || self.initial_send_window >= DEFAULT_WINDOW;
        let blocked = if may_be_blocked && queue.len() > window { queue.memory() - window } else { 0 };
        self.blocked_bytes = self.blocked_bytes + blocked - std::mem::replace(&mut queue.blocked, blocked);
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Config, Event, Fields};
    use super::*;
    use crate::http2::frame::{self, PREFACE, flag, kind, setting};

    const GET_ROOT: &[u8] = &[0x82, 0x86, 0x84];

    #[test]
    fn a_stream_without_window_is_stalled_while_another_makes_progress() {
        const BYTES: usize = 1 << 20;
        let (start, timeout) = (Instant::now(), Duration::from_secs(10));
        let mut connection = Connection::new(Config::default(), start);
        let mut exchange = |wire: &[u8], now| {
            let mut input = wire;
            while let Some(event) = connection.receive(&mut input, &mut Fields::default(), now).unwrap() {
                if let Event::Request { stream, .. } = event {
                    connection.send_data(stream, vec![0; 65_535 + BYTES].into());
                }
            }
            connection.schedule();
            connection.advance(connection.output().len());
            connection.stalled_bytes(1000, timeout, now)
        };
        let mut wire = PREFACE.to_vec();
        frame::write_settings(&[], &mut wire);
        frame::write_u32(kind::WINDOW_UPDATE, 0, 1 << 30, &mut wire);
        for stream in [1, 3] {
            frame::write(kind::HEADERS, flag::END_HEADERS, stream, GET_ROOT, &mut wire);
        }
        assert_eq!(exchange(&wire, start), 0);
        wire.clear();
        frame::write_u32(kind::WINDOW_UPDATE, 1, 1000, &mut wire);
        frame::write_u32(kind::WINDOW_UPDATE, 3, 1, &mut wire);
        assert_eq!(exchange(&wire, start + timeout / 2), 0);
        assert_eq!(exchange(&wire, start + timeout), BYTES - 2);
    }

    #[test]
    fn the_backlog_has_the_bytes_that_do_not_wait_for_their_own_stream() {
        const BYTES: usize = 100_000;
        let now = Instant::now();
        let mut connection = Connection::new(Config::default(), now);
        let mut backlog_after = |write: &dyn Fn(&mut Vec<u8>)| {
            let mut wire = Vec::new();
            write(&mut wire);
            let mut input = &wire[..];
            while let Some(event) = connection.receive(&mut input, &mut Fields::default(), now).unwrap() {
                if let Event::Request { stream, .. } = event {
                    connection.send_data(stream, vec![0; BYTES].into());
                    if stream.id() == 3 {
                        connection.finish(stream, None);
                    }
                }
            }
            connection.advance(connection.output().len());
            connection.backlog()
        };
        let window = |bytes| {
            move |wire: &mut Vec<u8>| frame::write_settings(&[(setting::INITIAL_WINDOW_SIZE, bytes)], wire)
        };
        let open =
            |id| move |wire: &mut Vec<u8>| frame::write(kind::HEADERS, flag::END_HEADERS, id, GET_ROOT, wire);
        let reset = |id| move |wire: &mut Vec<u8>| frame::write_u32(kind::RST_STREAM, id, 0, wire);
        backlog_after(&|wire| wire.extend(PREFACE));
        backlog_after(&window(10));
        assert_eq!(backlog_after(&open(1)), 10);
        assert_eq!(backlog_after(&open(3)), 10 + BYTES, "a complete response and a small window");
        assert_eq!(backlog_after(&window(70_000)), 2 * 70_000);
        assert_eq!(
            backlog_after(&|wire| frame::write_u32(kind::WINDOW_UPDATE, 1, 1 << 20, wire)),
            BYTES + 70_000
        );
        assert_eq!(backlog_after(&reset(3)), BYTES);
        assert_eq!(backlog_after(&reset(1)), 0);
    }
}
