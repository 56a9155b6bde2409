//! Reads and writes several TLS records with one system call. By default rustls reads 4 KiB, and writes 64 KiB.

use std::io::{self, BufRead};
use std::pin::pin;
use std::task::{Context, Poll, ready};

use bytes::BytesMut;
use rustls::ServerConnection;
use tokio::io::AsyncReadExt;
use tokio_rustls::TlsStream;

use crate::front::net::NetStream;

const MAX_RECORD_BYTES: usize = 16 << 10;
/// With an incomplete frame and an incomplete record, this fills a read buffer.
const READ_BYTES: usize = 30 << 10;
/// Holds all that HTTP/2 schedules for one write.
const WRITE_BYTES: usize = 320 << 10;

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
