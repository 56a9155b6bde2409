//! Reads and writes of a connection. The buffers belong to the loop, so an idle connection has none.

use std::future::poll_fn;
use std::io::{self, BufRead, IoSlice};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use rustls::ServerConnection;
use tokio::io::{AsyncReadExt, AsyncWrite};
use tokio_rustls::TlsStream;

use crate::front::call::Buffers;
use crate::front::net::NetStream;
use crate::http2::server::Connection as Protocol;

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

const MAX_RECORD_BYTES: usize = 16 << 10;
/// With an incomplete frame and an incomplete record, this fills a read buffer.
const READ_BYTES: usize = 30 << 10;
/// Holds all that HTTP/2 schedules for one write.
const WRITE_BYTES: usize = 320 << 10;

/// Reads and writes several TLS records with one system call. By default rustls reads 4 KiB, and writes 64 KiB.
///
/// The two layers of an accepted TLS connection.
pub(super) struct TlsRecords<'s> {
    socket: &'s mut NetStream,
    session: &'s mut ServerConnection,
}

impl<'s> TlsRecords<'s> {
    /// `None` without TLS.
    pub(super) fn of(stream: &'s mut NetStream) -> Option<TlsRecords<'s>> {
        let NetStream::Tls(stream) = stream else { return None };
        let TlsStream::Server(stream) = &mut **stream else { return None };
        let (socket, session) = stream.get_mut();
        Some(TlsRecords { socket, session })
    }

    pub(super) fn allow_large_writes(self) {
        self.session.set_buffer_limit(Some(WRITE_BYTES));
    }

    /// The encrypted bytes that wait for the socket.
    pub(super) fn unsent(self) -> usize {
        if !self.session.wants_write() {
            return 0;
        }
        // All input is already processed, and a read has reported any error.
        self.session.process_new_packets().map_or(0, |state| state.tls_bytes_to_write())
    }

    /// Appends decrypted bytes to `input`, and returns their number, or 0 at the end. Nothing stays in `scratch`.
    pub(super) fn poll_read(
        mut self,
        scratch: &mut Vec<u8>,
        input: &mut BytesMut,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        let start = input.len();
        self.take_decrypted(input);
        // The session wants nothing after the client's `close_notify`.
        while input.len() == start && self.session.wants_read() {
            scratch.clear();
            scratch.reserve_exact(READ_BYTES);
            if ready!(pin!(self.socket.read_buf(scratch)).poll(cx))? == 0 {
                break;
            }
            input.reserve(scratch.len() + MAX_RECORD_BYTES);
            let mut rest = &scratch[..];
            while !rest.is_empty() && self.session.read_tls(&mut rest)? > 0 {
                // The alert is sent when the connection closes.
                self.session.process_new_packets().map_err(io::Error::other)?;
                self.take_decrypted(input);
            }
        }
        Poll::Ready(Ok(input.len() - start))
    }

    fn take_decrypted(&mut self, input: &mut BytesMut) {
        let mut reader = self.session.reader();
        while let Ok(bytes @ [_, ..]) = reader.fill_buf() {
            let count = bytes.len();
            input.extend_from_slice(bytes);
            reader.consume(count);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Instant;

    use tokio::io::AsyncWriteExt;
    use tokio::net::UnixStream;
    use tokio_rustls::TlsConnector;
    use tokio_rustls::client::TlsStream;

    use super::*;
    use crate::front::net::Protocols;
    use crate::front::tls::{Endpoint, Settings, Tls, Version};
    use crate::http2::server::Config;
    use crate::tls::testing::{TestCa, client_config};

    /// The server's socket has a small send buffer.
    async fn connect() -> (Socket, TlsStream<UnixStream>) {
        let (dir, ca) = (harness::test_support::memory_dir(), TestCa::new());
        ca.identity("server").write(dir.path(), "server");
        let settings = Settings {
            endpoint: Endpoint::Client,
            certificate: dir.path().join("server.crt"),
            key: dir.path().join("server.key"),
            callers: None,
            suites: Vec::new(),
            versions: (Version::Tls12, Version::Tls13),
        };
        let (tls, (server, client)) = (Tls::open(settings).unwrap(), UnixStream::pair().unwrap());
        socket2::SockRef::from(&server).set_send_buffer_size(16 << 10).unwrap();
        let connector = TlsConnector::from(Arc::new(client_config(&[&ca], None, rustls::DEFAULT_VERSIONS)));
        let client = connector.connect("localhost".try_into().unwrap(), client);
        let (server, client) = tokio::join!(tls.accept(NetStream::Unix(server), Protocols::GRPC), client);
        (Socket::new(server.unwrap().stream, BytesMut::new()), client.unwrap())
    }

    async fn read(socket: &mut Socket) -> io::Result<Bytes> {
        poll_fn(|cx| socket.poll_read(&mut Buffers::default(), cx)).await
    }

    #[tokio::test]
    async fn reads_several_records_at_once_and_all_that_precede_the_end() {
        let sent = Vec::from_iter((0..20_000_u32).flat_map(u32::to_be_bytes));
        for notifies in [true, false] {
            let (mut socket, mut client) = connect().await;
            for record in sent.chunks(7000) {
                client.write_all(record).await.unwrap();
            }
            if notifies {
                client.get_mut().1.send_close_notify();
                client.flush().await.unwrap();
                client.get_mut().0.write_all(&[7; 9000]).await.unwrap();
            } else {
                client.get_mut().0.shutdown().await.unwrap();
            }
            let mut parts = Vec::new();
            while let Ok(part) = read(&mut socket).await {
                parts.push(part);
            }
            assert_eq!(parts.len(), 3);
            assert!(parts.concat() == sent);
        }
    }

    #[tokio::test]
    async fn a_corrupt_record_is_an_error_for_both_sides() {
        let (mut socket, mut client) = connect().await;
        client.get_mut().0.write_all(&[&[23_u8, 3, 3, 0, 40][..], &[7; 40]].concat()).await.unwrap();
        assert!(read(&mut socket).await.is_err());
        socket.stream.shutdown().await.unwrap();
        let error = client.read_u8().await.unwrap_err();
        assert!(error.to_string().contains("BadRecordMac"), "{error}");
    }

    #[tokio::test]
    async fn a_large_write_is_encrypted_at_once_and_counts_until_it_is_sent() {
        let (mut socket, mut client) = connect().await;
        let (mut protocol, mut bytes) =
            (Protocol::new(Config::default(), Instant::now()), vec![7; 256 << 10]);
        assert_eq!(socket.stream.write_vectored(&[IoSlice::new(&bytes)]).await.unwrap(), bytes.len());
        assert!(poll_fn(|cx| Poll::Ready(socket.poll_write(&mut protocol, cx))).await.is_pending());
        assert!(socket.unsent() > bytes.len() / 2);
        tokio::spawn(async move { client.read_to_end(&mut bytes).await });
        assert!(poll_fn(|cx| socket.poll_write(&mut protocol, cx)).await.unwrap());
        assert_eq!(socket.unsent(), 0);
    }
}
