//! Reads and writes of a connection. The buffers belong to the loop, so an idle connection has none.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use http2::server::Connection as Protocol;
use tokio::io::{AsyncReadExt, AsyncWrite};

use super::tls_records::TlsRecords;
use crate::call::Buffers;
use crate::net::NetStream;

/// Requests are slices of the read buffer. While one is in use, later reads go behind it.
const READ_BUFFER_BYTES: usize = 64 << 10;
/// With less space left, a new read buffer is allocated. It exceeds the largest incomplete frame.
const MIN_READ_BYTES: usize = 24 << 10;
/// The output is refilled between writes, with up to 256 KiB.
const MAX_WRITES_PER_TURN: usize = 4;
/// Encryption takes time, so a turn starts no write after this many bytes.
const TLS_BYTES_PER_TURN: u64 = 224 << 10;
const MAX_SLICES: usize = 64;

pub(super) struct Socket {
    pub(super) stream: NetStream,
    /// Input that the last turn had no time for.
    unhandled: Bytes,
    /// The start of a frame.
    incomplete: Vec<u8>,
    /// Total bytes that the stream has accepted.
    written: u64,
    /// The bytes that TLS has encrypted, and the socket has not accepted yet.
    unsent: usize,
}

impl Socket {
    /// `first` holds the bytes already read from `stream`.
    pub(super) fn new(mut stream: NetStream, first: BytesMut) -> Socket {
        if let Some(records) = TlsRecords::of(&mut stream) {
            records.allow_large_writes();
        }
        Socket { stream, unhandled: first.freeze(), incomplete: Vec::new(), written: 0, unsent: 0 }
    }

    /// Total bytes that the socket has accepted. It can fall by the overhead of unsent TLS records.
    pub(super) fn written(&self) -> u64 {
        self.written.saturating_sub(self.unsent as u64)
    }

    pub(super) fn unsent(&self) -> usize {
        self.unsent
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
        let read = match TlsRecords::of(&mut self.stream) {
            Some(_) if *L_READ == 0 => pin!(self.stream.read_buf(input)).poll(cx), // TRY
            Some(records) => records.poll_read(&mut buffers.encrypted_input, input, cx),
            None => pin!(self.stream.read_buf(input)).poll(cx),
        };
        if ready!(read)? == 0 {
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
        let result = self.poll_write_output(protocol, cx);
        self.unsent = TlsRecords::of(&mut self.stream).map_or(0, TlsRecords::unsent);
        result
    }

    fn poll_write_output(&mut self, protocol: &mut Protocol, cx: &mut Context<'_>) -> Poll<io::Result<bool>> {
        let (is_tls, before) = (matches!(self.stream, NetStream::Tls(_)), self.written);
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
            if is_tls && self.written - before >= TLS_BYTES_PER_TURN {
                break;
            }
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

static L_READ: std::sync::LazyLock<usize> =
    std::sync::LazyLock::new(|| std::env::var("L_READ").map_or(1, |v| v.parse().unwrap())); // TRY
