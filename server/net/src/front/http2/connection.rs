//! One HTTP/2 connection, served by a single task in turns.
//!
//! ```text
//!   completions, woken and drained streams, waiting calls -> input -> inline work -> one write of all responses
//! ```
//!
//! A turn ends when nothing is left to do or its time is over. In the second case the connection continues
//! after the loop has polled its sockets and served the other connections.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll};

use bytes::BytesMut;
use tokio::time::timeout;

use super::call_table::CallTable;
use super::heads::Heads;
use super::socket::Socket;
use super::timeouts::{SHUTDOWN_GRACE, Timeouts};
use crate::front::call::timeout_header::parse_grpc_timeout;
use crate::front::call::{
    Buffers, ConnectionGuard, EventLoop, Mailbox, Options, RequestBytes, Status, TimeSlice, UnsentBytes,
};
use crate::front::net::{NetStream, Origin};
use crate::http2::server::{Config, Connection as Protocol, StreamKey};

/// Serves one connection until it closes. `first` holds the bytes already read, starting with the preface.
pub(crate) fn serve(
    event_loop: Rc<EventLoop>,
    guard: ConnectionGuard,
    stream: NetStream,
    first: BytesMut,
    deadline: tokio::time::Instant,
    origin: Origin,
) -> impl Future<Output = ()> {
    Box::new(Connection::new(event_loop, Socket::new(stream, first), deadline, origin)).run(guard)
}

pub(super) struct Connection {
    pub(super) event_loop: Rc<EventLoop>,
    pub(super) mailbox: Rc<Mailbox>,
    pub(super) origin: Origin,
    pub(super) protocol: Protocol,
    pub(super) socket: Socket,
    pub(super) heads: Heads,
    pub(super) call_table: CallTable,
    /// Calls that wait for the client to read earlier responses, oldest first. Some may have ended.
    pub(super) waiting: VecDeque<StreamKey>,
    pub(super) unsent: UnsentBytes,
    pub(super) request_bytes: RequestBytes,
    /// A call of this turn left work that may run on this thread. See `call/single_client.rs`.
    pub(super) has_inline_work: bool,
    pub(super) turn: TimeSlice,
    pub(super) timeouts: Timeouts,
}

/// Why a connection takes no further turn.
pub(super) enum End {
    /// The client gets a moment to read the rest of the output.
    Orderly,
    /// The client is gone or does not read.
    Abrupt,
    /// It takes its next turn right after its write has run on this thread. See `detach.rs`.
    InlineWrite,
}

/// What a turn has left undone.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Remaining {
    Nothing,
    Work,
}

impl Connection {
    fn new(
        event_loop: Rc<EventLoop>,
        socket: Socket,
        settings_deadline: tokio::time::Instant,
        origin: Origin,
    ) -> Connection {
        let turn = TimeSlice::start();
        let mut protocol = Protocol::new(config(&event_loop.options), turn.now);
        // The errors for an invalid or expired timeout need all headers.
        protocol.recognize_other_timeouts(|value| {
            parse_grpc_timeout(value).ok().filter(|limit| !limit.is_zero())
        });
        // On such a port etcd serves gRPC through Go's net/http, to which the keepalive flags do not apply.
        if origin.secure && origin.serves.http {
            protocol.disable_keepalive_enforcement();
        } else {
            protocol.be_as_lenient_as_grpc_go();
        }
        Connection {
            mailbox: event_loop.register(&origin),
            origin,
            protocol,
            socket,
            heads: Heads::default(),
            call_table: CallTable::default(),
            waiting: VecDeque::new(),
            unsent: UnsentBytes::for_loop(&event_loop),
            request_bytes: RequestBytes::for_loop(&event_loop),
            has_inline_work: false,
            turn,
            timeouts: Timeouts::new(settings_deadline.into_std()),
            event_loop,
        }
    }

    pub(super) async fn run(mut self: Box<Self>, guard: ConnectionGuard) {
        let event_loop = self.event_loop.clone();
        let is_orderly = loop {
            let end = poll_fn(|cx| self.poll(&mut event_loop.buffers.borrow_mut(), cx)).await;
            match end {
                End::InlineWrite => match self.write_inline() {
                    Some(connection) => self = connection,
                    None => return guard.end_as_moved(),
                },
                End::Orderly => break true,
                End::Abrupt => break false,
            }
        };
        self.cancel_all();
        event_loop.unregister(&self.mailbox);
        if is_orderly {
            drop((self.unsent, self.request_bytes));
            let closing = Box::pin(timeout(SHUTDOWN_GRACE, self.socket.close(self.protocol)));
            // An error means that the client closed first.
            let _ = closing.await;
        }
    }

    fn poll(&mut self, buffers: &mut Buffers, cx: &mut Context<'_>) -> Poll<End> {
        self.mailbox.waker.set_awake();
        buffers.lend_output(&mut self.protocol);
        let remaining = self.take_turn(buffers, cx);
        buffers.take_output_back(&mut self.protocol);
        self.event_loop.count_time_since(self.turn.now);
        match remaining {
            Err(end) => return Poll::Ready(end),
            Ok(Remaining::Nothing) if self.poll_timer(cx).is_pending() => self.mailbox.waker.wait(cx.waker()),
            // Unlike a plain wake, this resumes the task only after the runtime has polled the sockets.
            Ok(_) => drop(pin!(tokio::task::yield_now()).poll(cx)),
        }
        Poll::Pending
    }

    fn take_turn(&mut self, buffers: &mut Buffers, cx: &mut Context<'_>) -> Result<Remaining, End> {
        self.event_loop.deliver();
        self.turn = TimeSlice::start();
        self.event_loop.end_batch_if_due(self.turn.now);
        self.check_timeouts()?;
        self.handle_events();
        let was_over = self.turn.renew();
        let input = self.handle_input(buffers, cx);
        self.event_loop.end_batch_soon();
        self.run_inline_work(input.is_ok())?;
        let input = input?;
        // Responses that became ready meanwhile share the write.
        self.event_loop.deliver();
        self.handle_completions();
        if !was_over && !self.turn.is_over() {
            self.handle_wakes();
        }
        let written = self.socket.poll_write(&mut self.protocol, cx).map_err(|_| End::Abrupt)?;
        self.call_table.shrink();
        self.request_bytes.set(self.call_table.request_bytes());
        self.count_unsent();
        self.check_slow_reader()?;
        if written.is_ready() && self.protocol.is_finished() {
            return Err(End::Orderly);
        }
        let has_work = written.is_ready() && !self.protocol.output().is_empty()
            || input == Remaining::Work && (written.is_ready() || self.protocol.wants_input())
            || self.has_events();
        Ok(if has_work { Remaining::Work } else { Remaining::Nothing })
    }

    /// Each kind of event makes some progress in every turn.
    fn handle_events(&mut self) {
        self.handle_completions();
        self.handle_wakes();
        for _ in 0..self.protocol.drained_streams() {
            let Some(stream) = self.protocol.next_drained() else { break };
            self.on_drained(stream);
            if self.turn.is_over() {
                break;
            }
        }
        self.start_waiting_calls();
    }

    fn has_events(&self) -> bool {
        !self.mailbox.is_empty()
            || self.protocol.drained_streams() > 0
            || !self.waiting.is_empty() && !self.is_backpressured()
            || self.must_start_shutdown()
    }

    pub(super) fn handle_completions(&mut self) {
        if self.mailbox.completions.borrow().is_empty() {
            return;
        }
        self.turn.timed_until = None;
        // Only `EventLoop::deliver` adds completions, so none can arrive meanwhile.
        let mut completions = self.mailbox.completions.take();
        for (id, result) in &mut completions {
            if !result.as_ref().is_ok_and(|frame| self.complete_at_once(*id, frame)) {
                self.on_completion(*id, std::mem::replace(result, Err(Status::OK)));
            }
        }
        completions.clear();
        self.mailbox.completions.replace(completions);
    }

    fn handle_wakes(&mut self) {
        if self.mailbox.wakes.borrow().is_empty() {
            return;
        }
        // Streams may send for a whole turn.
        self.event_loop.end_batch();
        let mut wakes = self.mailbox.wakes.take();
        let last = wakes.iter().position(|id| {
            self.on_wake(*id);
            self.turn.is_over()
        });
        wakes.drain(..last.map_or(wakes.len(), |last| last + 1));
        let mut later = self.mailbox.wakes.replace(wakes);
        self.mailbox.wakes.borrow_mut().append(&mut later);
    }

    /// Handles frames until the socket is empty, the time is over, or the output must be written first.
    fn handle_input(&mut self, buffers: &mut Buffers, cx: &mut Context<'_>) -> Result<Remaining, End> {
        while self.protocol.wants_input() {
            let input = match self.socket.poll_read(buffers, cx) {
                Poll::Ready(input) => input.map_err(|_| End::Orderly)?,
                Poll::Pending => return Ok(Remaining::Nothing),
            };
            let mut rest = &input[..];
            while !rest.is_empty() {
                let before = rest.len();
                match self.protocol.receive(&mut rest, &mut buffers.fields, self.turn.now) {
                    Ok(Some(event)) => self.on_event(event, &input, &mut rest, &buffers.fields),
                    Ok(None) => self.socket.put_back_incomplete(std::mem::take(&mut rest)),
                    Err(error) => {
                        tracing::debug!(%error, "closing the connection with GOAWAY");
                        self.report_refusal("Closed", error.reason);
                        return Err(End::Orderly);
                    }
                }
                self.turn.count_frame(before - rest.len());
                self.event_loop.end_batch_if_due(self.turn.latest());
                if self.turn.is_over() || !self.protocol.wants_input() {
                    self.socket.put_back(input.slice_ref(rest));
                    return Ok(Remaining::Work);
                }
            }
        }
        Ok(Remaining::Work)
    }

    /// Runs the work that this turn's calls queued, or wakes the driver for it. If a standby may take over meanwhile, the
    /// turn ends first, and the next turn writes its output.
    fn run_inline_work(&mut self, is_open: bool) -> Result<(), End> {
        if !std::mem::take(&mut self.has_inline_work) {
            return Ok(());
        }
        let needs_standby = self.event_loop.standby.is_some() && self.event_loop.services.may_block_alone();
        if needs_standby && is_open && self.can_detach() {
            return Err(End::InlineWrite);
        }
        let here = !needs_standby && self.call_table.occupied() == 1 && self.event_loop.has_one_connection();
        self.turn.timed_until = None;
        self.event_loop.services.work_alone(here);
        Ok(())
    }

    pub(super) fn report_refusal(&self, code: &'static str, error: &'static str) {
        self.mailbox.observer.get().into_iter().flatten().for_each(|observer| observer.refused(code, error));
    }

    /// Must follow everything that adds response bytes.
    pub(super) fn count_unsent(&self) {
        self.unsent.set(self.protocol.unsent() + self.socket.unsent());
    }

    /// Whether the client must read its connection before more calls are started. Streams that it leaves unread do not
    /// count: the memory budget limits those.
    pub(super) fn is_backpressured(&self) -> bool {
        let backlog = self.protocol.backlog();
        backlog > self.event_loop.options.connection_buffer || self.unsent.should_reject(backlog)
    }
}

fn config(options: &Options) -> Config {
    Config {
        max_concurrent_streams: options.max_concurrent_streams,
        stream_window: options.stream_window,
        connection_window: options.connection_window,
        max_header_bytes: options.max_header_bytes,
        keepalive_interval: options.keepalive_interval,
        keepalive_timeout: options.keepalive_timeout,
        keepalive_min_time: options.keepalive_min_time,
    }
}
