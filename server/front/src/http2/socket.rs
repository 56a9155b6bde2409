//! The socket as h2 sees it.
//!
//! h2's writes are only buffered. The connection flushes at the end of each iteration, so that all its responses leave
//! in one system call. `is_write_vectored` is false, which makes h2 copy small payloads next to their frame headers.

use std::cell::{Cell, RefCell};
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::inspect::{Inspector, Resets};
use crate::net::NetStream;

/// With this much buffered, h2's writes wait for the socket.
const MAX_BUFFERED_BYTES: usize = 256 << 10;
/// A larger buffer is freed after a flush.
const MAX_IDLE_BUFFER_BYTES: usize = 32 << 10;

/// Bytes that h2 may read before the streams consume them. h2 queues each frame separately and closes the connection if
/// too many small ones pile up. With the smallest frames (ten bytes) this budget is less than half of h2's limit.
const READ_BUDGET: usize = 128 << 10;

/// Shared by h2's half and the connection.
pub(crate) struct Socket {
    stream: RefCell<NetStream>,
    send_buffer: RefCell<SendBuffer>,
    inspector: RefCell<Inspector>,
    /// Bytes that h2 may still read.
    read_budget: Cell<usize>,
}

#[derive(Default)]
struct SendBuffer {
    out: BytesMut,
    /// Total bytes that h2 has written.
    written: u64,
    /// Total bytes that the socket has accepted.
    flushed: u64,
    resets: Resets,
}

impl Socket {
    /// Returns the connection's handle and h2's. `first` holds the bytes already read from `stream`.
    pub(crate) fn open(stream: NetStream, first: BytesMut) -> (Rc<Socket>, H2Half) {
        let socket = Rc::new(Socket {
            stream: RefCell::new(stream),
            send_buffer: RefCell::default(),
            inspector: RefCell::default(),
            read_budget: Cell::new(READ_BUDGET),
        });
        (socket.clone(), H2Half { first, socket })
    }

    /// Flushes the buffer. `Pending` while the socket is full.
    pub(crate) fn poll_drain(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.send_buffer.borrow_mut().poll_drain(&mut self.stream.borrow_mut(), cx)
    }

    /// Closes the sending side.
    pub(crate) fn poll_shutdown(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.stream.borrow_mut()).poll_shutdown(cx)
    }

    /// Lets h2 read again, after the streams have consumed its frames.
    pub(crate) fn reset_read_budget(&self) {
        self.read_budget.set(READ_BUDGET);
    }

    /// Appends an encoded frame. The buffer must end at a frame boundary.
    pub(crate) fn append(&self, frame: &[u8]) {
        self.send_buffer.borrow_mut().out.extend_from_slice(frame);
    }

    pub(crate) fn written(&self) -> u64 {
        self.send_buffer.borrow().written
    }

    pub(crate) fn flushed(&self) -> u64 {
        self.send_buffer.borrow().flushed
    }

    /// Streams that h2 has reset since the last call.
    pub(crate) fn take_resets(&self) -> u32 {
        self.send_buffer.borrow_mut().resets.take()
    }

    pub(crate) fn inspect<R>(&self, inspect: impl FnOnce(&mut Inspector) -> R) -> R {
        inspect(&mut self.inspector.borrow_mut())
    }
}

impl SendBuffer {
    fn poll_drain(&mut self, stream: &mut NetStream, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.out.is_empty() {
            let sent = ready!(Pin::new(&mut *stream).poll_write(cx, &self.out))?;
            if sent == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.out.advance(sent);
            self.flushed += sent as u64;
        }
        if self.out.capacity() > MAX_IDLE_BUFFER_BYTES {
            self.out = BytesMut::new();
        }
        Pin::new(stream).poll_flush(cx)
    }
}

/// h2's side of the connection.
pub(crate) struct H2Half {
    first: BytesMut,
    socket: Rc<Socket>,
}

impl AsyncRead for H2Half {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = into.filled().len();
        if this.socket.read_budget.get() == 0 {
            // More input may be available, so request another iteration.
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        if this.first.is_empty() {
            ready!(Pin::new(&mut *this.socket.stream.borrow_mut()).poll_read(cx, into))?;
        } else {
            let count = into.remaining().min(this.first.len());
            into.put_slice(&this.first[..count]);
            this.first.advance(count);
            if this.first.is_empty() {
                this.first = BytesMut::new();
            }
        }
        let read = &into.filled()[before..];
        this.socket.read_budget.set(this.socket.read_budget.get().saturating_sub(read.len()));
        this.socket.inspector.borrow_mut().push(read);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for H2Half {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let mut send_buffer = self.socket.send_buffer.borrow_mut();
        if send_buffer.out.len() >= MAX_BUFFERED_BYTES {
            ready!(send_buffer.poll_drain(&mut self.socket.stream.borrow_mut(), cx))?;
        }
        send_buffer.out.extend_from_slice(bytes);
        send_buffer.written += bytes.len() as u64;
        send_buffer.resets.push(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.socket.poll_drain(cx))?;
        self.socket.poll_shutdown(cx)
    }

    fn is_write_vectored(&self) -> bool {
        false
    }
}
