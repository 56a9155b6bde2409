//! The bytes of a connection: h2 reads and writes through these.
//!
//! What h2 writes is only collected. The connection sends it once at the end of its turn, so that all answers of a
//! turn leave in one system call. `is_write_vectored` is false, which makes h2 copy small payloads next to their
//! frame headers instead of handing over a list of pieces.

use std::cell::{Cell, RefCell};
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::inspect::{Inspector, Resets};
use crate::net::NetStream;

/// With more than this collected, h2 has to wait until the socket takes some.
const COLLECT: usize = 256 << 10;
/// An idle connection keeps no larger buffer than this.
const KEEP: usize = 32 << 10;

/// What h2 may read before the streams are looked at. It holds the frames it reads one by one and ends the connection over
/// too many small ones, so that it must not be given everything that a busy client has sent: of the smallest frames, ten
/// bytes on the wire, this is less than half of what it forgives.
const INPUT: usize = 128 << 10;

/// Shared by h2's half and the connection.
pub(crate) struct Socket {
    wire: RefCell<NetStream>,
    sending: RefCell<Sending>,
    inspector: RefCell<Inspector>,
    /// What h2 may still read.
    input: Cell<usize>,
}

#[derive(Default)]
struct Sending {
    out: BytesMut,
    /// Bytes h2 has written since the beginning.
    written: u64,
    /// Bytes the client's side has taken of them.
    taken: u64,
    resets: Resets,
}

impl Socket {
    /// Both halves. `first` was read from the wire already.
    pub(crate) fn open(wire: NetStream, first: BytesMut) -> (Rc<Socket>, H2Half) {
        let socket = Rc::new(Socket {
            wire: RefCell::new(wire),
            sending: RefCell::default(),
            inspector: RefCell::default(),
            input: Cell::new(INPUT),
        });
        (socket.clone(), H2Half { first, socket })
    }

    /// Sends what was collected. `Pending` when the socket takes no more now.
    pub(crate) fn poll_drain(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.sending.borrow_mut().poll_drain(&mut self.wire.borrow_mut(), cx)
    }

    /// Tells the client that nothing more comes.
    pub(crate) fn poll_shutdown(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.wire.borrow_mut()).poll_shutdown(cx)
    }

    /// What was read has been taken from h2: it may go on reading.
    pub(crate) fn allow_input(&self) {
        self.input.set(INPUT);
    }

    /// Puts a finished frame behind what h2 has written. Only between h2's frames.
    pub(crate) fn append(&self, frame: &[u8]) {
        self.sending.borrow_mut().out.extend_from_slice(frame);
    }

    /// Bytes h2 has written since the beginning.
    pub(crate) fn written(&self) -> u64 {
        self.sending.borrow().written
    }

    /// Bytes that the socket has taken since the beginning.
    pub(crate) fn taken(&self) -> u64 {
        self.sending.borrow().taken
    }

    /// Streams that h2 has reset since the last call.
    pub(crate) fn take_resets(&self) -> u32 {
        self.sending.borrow_mut().resets.take()
    }

    /// What came in since the last look.
    pub(crate) fn inspect<R>(&self, look: impl FnOnce(&mut Inspector) -> R) -> R {
        look(&mut self.inspector.borrow_mut())
    }
}

impl Sending {
    fn poll_drain(&mut self, wire: &mut NetStream, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.out.is_empty() {
            let sent = ready!(Pin::new(&mut *wire).poll_write(cx, &self.out))?;
            if sent == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.out.advance(sent);
            self.taken += sent as u64;
        }
        if self.out.capacity() > KEEP {
            self.out = BytesMut::new();
        }
        Pin::new(wire).poll_flush(cx)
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
        if this.socket.input.get() == 0 {
            // There may be more: the connection has another turn.
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        if this.first.is_empty() {
            ready!(Pin::new(&mut *this.socket.wire.borrow_mut()).poll_read(cx, into))?;
        } else {
            let count = into.remaining().min(this.first.len());
            into.put_slice(&this.first[..count]);
            this.first.advance(count);
            if this.first.is_empty() {
                this.first = BytesMut::new();
            }
        }
        let read = &into.filled()[before..];
        this.socket.input.set(this.socket.input.get().saturating_sub(read.len()));
        this.socket.inspector.borrow_mut().push(read);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for H2Half {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let mut sending = self.socket.sending.borrow_mut();
        if sending.out.len() >= COLLECT {
            ready!(sending.poll_drain(&mut self.socket.wire.borrow_mut(), cx))?;
        }
        sending.out.extend_from_slice(bytes);
        sending.written += bytes.len() as u64;
        sending.resets.push(bytes);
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
