//! The one timer of a connection: deadlines of calls, keepalive, slow readers and shutdown.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use tokio::time::{Sleep, sleep_until};

use super::call_table::State;
use super::connection::{Connection, End};
use crate::front::call::{REPORT_STEP, STOPPED, Wait};
use crate::http2::frame::code;

/// How often a client that does not read, or does not complete its requests, is checked.
const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time for a client to read its last responses before the connection closes.
pub(super) const SHUTDOWN_GRACE: Duration = Duration::from_millis(400);

pub(super) struct Timeouts {
    /// No timeout expires before this time.
    next_due: Option<Instant>,
    armed: Option<Instant>,
    timer: Pin<Box<Sleep>>,
    /// The client's settings must have arrived by then, if descriptors are short.
    settings_deadline: Instant,
    backlog: Option<Backlog>,
    /// When the memory of a burst of calls is freed.
    trim_at: Option<Instant>,
    shutdown: Shutdown,
}

/// Tracks a client that has much left to read.
struct Backlog {
    /// When the client last read much, or all that it could, and the bytes written to the socket by then.
    since: Instant,
    written: u64,
    next_check: Instant,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Shutdown {
    No,
    /// GOAWAY was sent, and calls in flight may finish.
    Draining(Instant),
    /// All calls have ended, and the client may read the responses.
    Closing(Instant),
}

impl Timeouts {
    pub(super) fn new(settings_deadline: Instant) -> Timeouts {
        let timer = Box::pin(sleep_until(settings_deadline.into()));
        Timeouts {
            next_due: None,
            armed: None,
            timer,
            settings_deadline,
            backlog: None,
            trim_at: None,
            shutdown: Shutdown::No,
        }
    }

    /// A timer belongs to the runtime in which it was created.
    pub(super) fn with_new_timer(self) -> Timeouts {
        Timeouts { armed: None, timer: Box::pin(sleep_until(self.settings_deadline.into())), ..self }
    }

    pub(super) fn schedule(&mut self, at: Instant) {
        if self.next_due.is_none_or(|due| at < due) {
            self.next_due = Some(at);
        }
    }
}

impl Connection {
    /// Sets the timer before the connection sleeps. It is only ever moved to an earlier time, so most turns leave it alone.
    pub(super) fn poll_timer(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let timeouts = &mut self.timeouts;
        if let Some(deadline) = self.protocol.deadline() {
            timeouts.schedule(deadline);
        }
        if !self.protocol.is_established() {
            timeouts.schedule(timeouts.settings_deadline);
        }
        if self.request_bytes.held_since().is_some() {
            timeouts.schedule(self.turn.now + STALL_CHECK_INTERVAL);
        }
        if self.call_table.needs_trim() {
            let at = *timeouts.trim_at.get_or_insert_with(|| self.turn.now + base::threads::IDLE_TIMEOUT);
            timeouts.schedule(at);
        }
        let Some(due) = timeouts.next_due else { return Poll::Pending };
        if timeouts.armed.is_some_and(|armed| self.turn.now < armed && armed <= due) {
            return Poll::Pending;
        }
        timeouts.timer.as_mut().reset(due.into());
        timeouts.armed = Some(due);
        timeouts.timer.as_mut().poll(cx)
    }

    pub(super) fn must_start_shutdown(&self) -> bool {
        self.event_loop.is_stopping() && self.timeouts.shutdown == Shutdown::No
    }

    /// Starts a shutdown if the loop is stopping, and handles expired timeouts.
    pub(super) fn check_timeouts(&mut self) -> Result<(), End> {
        let now = self.turn.now;
        if let (Shutdown::No, Some(until)) = (self.timeouts.shutdown, self.event_loop.stop_deadline()) {
            self.protocol.shut_down();
            self.timeouts.shutdown = Shutdown::Draining(until);
            self.timeouts.schedule(until);
            self.stop_calls(|state| matches!(state, State::Stream(call) if call.method().is_long_lived()));
        }
        if self.timeouts.next_due.take_if(|due| *due <= now).is_none() {
            return Ok(());
        }
        if !self.protocol.is_established() && self.timeouts.settings_deadline <= now {
            if self.event_loop.is_short_for(Wait::Head) {
                tracing::debug!("HTTP/2 handshake timed out");
                return Err(End::Abrupt);
            }
            self.timeouts.settings_deadline = now + self.event_loop.options.head_timeout;
        }
        if self.protocol.on_deadline(now).is_err() {
            tracing::debug!("keepalive ping timed out");
            self.report_refusal("Closed", "keepalive ping timed out");
            return Err(End::Abrupt);
        }
        // After a pause of this thread, a result that has arrived takes precedence over its timeout.
        self.handle_completions();
        self.reset_stalled_requests();
        if self.timeouts.trim_at.take_if(|at| *at <= now).is_some() {
            self.call_table.trim();
            self.waiting.shrink_to_fit();
            self.mailbox.completions.borrow_mut().shrink_to_fit();
        }
        for index in self.call_table.indices() {
            match self.call_table.at(index).and_then(|call| Some((call.stream, call.state.due()?))) {
                Some((stream, due)) if due <= now => self.on_due(stream),
                Some((_, due)) => self.timeouts.schedule(due),
                None => {}
            }
        }
        match self.timeouts.shutdown {
            Shutdown::Draining(until) if until <= now => {
                self.stop_calls(|_| true);
                self.timeouts.shutdown = Shutdown::Closing(now + SHUTDOWN_GRACE);
                self.timeouts.schedule(now + SHUTDOWN_GRACE);
            }
            Shutdown::Closing(until) if until <= now => return Err(End::Abrupt),
            Shutdown::Draining(until) | Shutdown::Closing(until) => self.timeouts.schedule(until),
            Shutdown::No => {}
        }
        Ok(())
    }

    /// Resets the requests that a client has left incomplete while their memory is short.
    fn reset_stalled_requests(&mut self) {
        let timeout = self.event_loop.options.head_timeout;
        let is_stalled =
            self.request_bytes.held_since().is_some_and(|since| since + timeout <= self.turn.now);
        if !is_stalled || !self.request_bytes.is_over_limit() {
            return;
        }
        for index in self.call_table.indices() {
            let is_incomplete =
                |state: &State| matches!(state, State::Reading(_)) || state.request_bytes() >= REPORT_STEP;
            if let Some(stream) =
                self.call_table.at(index).filter(|call| is_incomplete(&call.state)).map(|call| call.stream)
            {
                self.protocol.reset(stream, code::ENHANCE_YOUR_CALM);
                self.cancel(stream);
            }
        }
    }

    fn stop_calls(&mut self, is_selected: impl Fn(&State) -> bool) {
        for index in self.call_table.indices() {
            if let Some(call) = self.call_table.at(index).filter(|call| is_selected(&call.state)) {
                self.abort(call.stream, &STOPPED);
            }
        }
    }

    /// Frees what a client does not read while memory is short, because other clients may be waiting for it. The client
    /// loses its connection if that makes no progress, and otherwise only the streams that make none.
    pub(super) fn check_slow_reader(&mut self) -> Result<(), End> {
        let (unsent, now, written) = (self.unsent.get(), self.turn.now, self.socket.written());
        if unsent < REPORT_STEP {
            self.timeouts.backlog = None;
            return Ok(());
        }
        let next_check = now + STALL_CHECK_INTERVAL;
        let backlog = self.timeouts.backlog.get_or_insert(Backlog { since: now, written, next_check });
        // Pongs and small responses do not count as progress.
        if written >= backlog.written + REPORT_STEP as u64
            || self.protocol.backlog() + self.socket.unsent() == 0
        {
            (backlog.since, backlog.written) = (now, written);
        }
        let (is_due, waited) = (backlog.next_check <= now, now.saturating_duration_since(backlog.since));
        if is_due {
            backlog.next_check = next_check;
        }
        // The total may change without waking this connection, and its waiting calls depend on it.
        let next_check = backlog.next_check;
        self.timeouts.schedule(next_check);
        if !is_due {
            return Ok(());
        }
        let timeout = self.event_loop.options.head_timeout;
        if waited >= timeout && self.unsent.is_over_limit() {
            tracing::warn!(unsent, "closing the connection of a client that does not read its responses");
            return Err(End::Abrupt);
        }
        if self.protocol.stalled_bytes(REPORT_STEP, timeout, now) >= REPORT_STEP
            && self.unsent.is_over_limit()
        {
            self.reset_stalled_responses(timeout);
        }
        Ok(())
    }

    /// Streams that hold little are spared if others hold much.
    #[cold]
    fn reset_stalled_responses(&mut self, timeout: Duration) {
        let mut stalled: Vec<_> =
            self.protocol.stalled_streams(REPORT_STEP, timeout, self.turn.now).collect();
        if stalled.iter().any(|(_, bytes)| *bytes >= REPORT_STEP) {
            stalled.retain(|(_, bytes)| *bytes >= REPORT_STEP);
        }
        let unsent: usize = stalled.iter().map(|(_, bytes)| bytes).sum();
        tracing::warn!(
            streams = stalled.len(),
            unsent,
            "ending calls whose client does not read their responses"
        );
        for (stream, _) in stalled {
            // etcd's client resumes a watch after `Internal`, and gives it up after `ResourceExhausted`.
            let state = self.call_table.at(stream.slot()).map(|call| &call.state);
            let can_resume = matches!(state, Some(State::Stream(call)) if call.method().is_long_lived());
            self.protocol
                .reset(stream, if can_resume { code::INTERNAL_ERROR } else { code::ENHANCE_YOUR_CALM });
            self.cancel(stream);
        }
        self.count_unsent();
    }
}
