//! A stream's connection.
//!
//! Every write passes the waker of the connection's task to the socket. So while bytes are unsent, that task is either
//! scheduled or waits for the socket, and other threads only append.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker, ready};
use std::time::Instant;

use net::front::NetStream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::coop::unconstrained;

use super::unsent::{MIN_SHARED_BYTES, Unsent};
use crate::error::Error;

/// Bytes per write. The thread's other work waits while it copies or encrypts them.
const MAX_WRITE_BYTES: usize = 256 << 10;

/// Enough for a write in which shared data and its framing alternate.
const MAX_WRITE_SLICES: usize = 2 * (MAX_WRITE_BYTES / MIN_SHARED_BYTES) + 1;

pub(super) struct Socket {
    wire: NetStream,
    pub(super) unsent: Unsent,
    /// When the socket last accepted bytes.
    pub(super) progress: Instant,
    task: Waker,
    ended: Option<Error>,
}

impl Socket {
    pub(super) fn new(wire: NetStream, unsent: Unsent) -> Socket {
        Socket { wire, unsent, progress: Instant::now(), task: Waker::noop().clone(), ended: None }
    }

    /// Appends `chunk`. If nothing was unsent, writes up to `max_writes` times in place of the connection's task.
    pub(super) fn send(&mut self, chunk: &mut Unsent, max_writes: usize) -> io::Result<()> {
        let was_empty = self.unsent.is_empty();
        self.unsent.append(chunk);
        if !was_empty {
            return Ok(());
        }
        let task = self.task.clone();
        // The caller may be a task that has used up its budget, for which tokio would not even try the write.
        let written = pin!(unconstrained(poll_fn(|cx| self.poll_write(cx, max_writes))))
            .poll(&mut Context::from_waker(&task));
        if let Poll::Ready(result) = written { result } else { Ok(()) }
    }

    pub(super) fn end(&mut self, why: Error) {
        self.ended = Some(why);
        self.task.wake_by_ref();
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, max_writes: usize) -> Poll<io::Result<()>> {
        let mut writes = 0;
        while !self.unsent.is_empty() {
            if writes == max_writes {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            writes += 1;
            let wire = Pin::new(&mut self.wire);
            let written = match self.unsent.as_slice(MAX_WRITE_BYTES) {
                Some(slice) => wire.poll_write(cx, slice),
                None => {
                    let mut slices = [IoSlice::new(&[]); MAX_WRITE_SLICES];
                    let count = self.unsent.fill(&mut slices, MAX_WRITE_BYTES);
                    wire.poll_write_vectored(cx, &slices[..count])
                }
            };
            match ready!(written)? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.unsent.advance(written),
            }
            self.progress = Instant::now();
        }
        Pin::new(&mut self.wire).poll_flush(cx)
    }

    /// For the connection's task: writes once, and returns why the stream has ended.
    pub(super) fn poll_end(&mut self, cx: &mut Context<'_>) -> Poll<Error> {
        self.task.clone_from(cx.waker());
        if let Poll::Ready(Err(error)) = self.poll_write(cx, 1) {
            return Poll::Ready(error.into());
        }
        if let Some(why) = self.ended.take() {
            return Poll::Ready(why);
        }
        // The peer sends nothing on this connection, so a completed read means that it is gone.
        let gone = ready!(Pin::new(&mut self.wire).poll_read(cx, &mut ReadBuf::new(&mut [0])));
        Poll::Ready(gone.err().unwrap_or(io::ErrorKind::UnexpectedEof.into()).into())
    }
}
