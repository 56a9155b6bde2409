//! Reads and writes of a connection. The buffers belong to the loop, so an idle connection has none.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use http2::server::Connection as Protocol;
use tokio::io::{AsyncReadExt, AsyncWrite};

use crate::call::Buffers;
use crate::net::NetStream;

/// Requests are slices of the read buffer. While one is in use, later reads go behind it.
const READ_BUFFER_BYTES: usize = 64 << 10;
/// With less space left, a new read buffer is allocated. It exceeds the largest incomplete frame.
const MIN_READ_BYTES: usize = 24 << 10;
/// The output is refilled between writes, with up to 256 KiB.
const MAX_WRITES_PER_TURN: usize = 4;
const MAX_SLICES: usize = 64;

pub(super) struct Socket {
    pub(super) stream: NetStream,
    /// Input that the last turn had no time for.
    unhandled: Bytes,
    /// The start of a frame.
    incomplete: Vec<u8>,
    /// Total bytes that the socket has accepted.
    written: u64,
}

impl Socket {
    /// `first` holds the bytes already read from `stream`.
    pub(super) fn new(stream: NetStream, first: BytesMut) -> Socket {
        Socket { stream, unhandled: first.freeze(), incomplete: Vec::new(), written: 0 }
    }

    pub(super) fn written(&self) -> u64 {
        self.written
    }

    /// The next input, starting with what was put back. The end of the stream is an error. After a short read the runtime
    /// knows that the socket is empty, so the call that returns `Pending` makes no system call.
    pub(super) fn poll_read(
        &mut self,
        buffers: &mut Buffers,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<Bytes>> {
        if !self.unhandled.is_empty() {
            return Poll::Ready(Ok(std::mem::take(&mut self.unhandled)));
        }
        let input = &mut buffers.input;
        input.clear();
        if !input.try_reclaim(READ_BUFFER_BYTES) && input.capacity() < MIN_READ_BYTES {
            *input = BytesMut::with_capacity(READ_BUFFER_BYTES);
        }
        input.extend_from_slice(&self.incomplete);
        if ready!(pin!(self.stream.read_buf(input)).poll(cx))? == 0 {
            return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
        }
        self.incomplete = Vec::new();
        Poll::Ready(Ok(input.split().freeze()))
    }

    /// The next read returns `input` again.
    pub(super) fn put_back(&mut self, input: Bytes) {
        self.unhandled = input;
    }

    /// The next read returns `input` again, once more bytes follow it.
    pub(super) fn put_back_incomplete(&mut self, input: &[u8]) {
        self.incomplete.extend_from_slice(input);
    }

    /// Writes what flow control allows. `Pending` while the socket is full. Returns false if more is left to write.
    pub(super) fn poll_write(
        &mut self,
        protocol: &mut Protocol,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<bool>> {
        let mut stream = Pin::new(&mut self.stream);
        protocol.schedule();
        for _ in 0..MAX_WRITES_PER_TURN {
            let count = match protocol.output().contiguous() {
                Some([]) => break,
                Some(bytes) => ready!(stream.as_mut().poll_write(cx, bytes))?,
                None => {
                    let mut slices = [IoSlice::new(&[]); MAX_SLICES];
                    let used = protocol.output().slices(&mut slices);
                    ready!(stream.as_mut().poll_write_vectored(cx, &slices[..used]))?
                }
            };
            if count == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.written += count as u64;
            protocol.advance(count);
            protocol.schedule();
        }
        ready!(stream.poll_flush(cx))?;
        Poll::Ready(Ok(protocol.output().is_empty()))
    }

    /// Writes the rest of the output, closes the sending side, and discards input until the client closes too. Closing
    /// with unread input would reset the connection, and the client could lose the last responses.
    pub(super) async fn close(mut self, mut protocol: Protocol) -> io::Result<()> {
        while !poll_fn(|cx| self.poll_write(&mut protocol, cx)).await? {}
        poll_fn(|cx| Pin::new(&mut self.stream).poll_shutdown(cx)).await?;
        tokio::io::copy(&mut self.stream, &mut tokio::io::sink()).await.map(drop)
    }
}
