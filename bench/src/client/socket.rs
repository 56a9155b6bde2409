//! Socket I/O, with or without TLS.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection};

pub(super) struct Socket {
    pub(super) stream: TcpStream,
    tls: Option<Box<Tls>>,
}

struct Tls {
    session: ClientConnection,
    /// The plaintext of the last read.
    plain: Vec<u8>,
    /// The server has sent close_notify.
    is_peer_closed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sent {
    All,
    /// The socket's send buffer is full.
    Partial,
}

impl Socket {
    /// Performs the TLS handshake, if any. `timeout` applies to each read and write.
    pub(super) fn open(
        mut stream: TcpStream,
        tls: Option<(Arc<ClientConfig>, ServerName<'static>)>,
        timeout: Duration,
    ) -> io::Result<Socket> {
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        let Some((config, name)) = tls else { return Ok(Socket { stream, tls: None }) };
        let mut session = ClientConnection::new(config, name).map_err(io::Error::other)?;
        // The caller limits the output buffer, so rustls does not need to.
        session.set_buffer_limit(None);
        while session.is_handshaking() {
            session.complete_io(&mut stream)?;
        }
        Ok(Socket { stream, tls: Some(Box::new(Tls { session, plain: Vec::new(), is_peer_closed: false })) })
    }

    /// Sends as much of `out` as the socket accepts and removes it. With TLS, rustls buffers the rest.
    pub(super) fn send(&mut self, out: &mut Vec<u8>) -> io::Result<Sent> {
        let Some(tls) = &mut self.tls else {
            let mut sent = 0;
            while sent < out.len()
                && let Some(length) = unless_blocked(|| self.stream.write(&out[sent..]))?
            {
                sent += length;
            }
            out.drain(..sent);
            return Ok(if out.is_empty() { Sent::All } else { Sent::Partial });
        };
        tls.session.writer().write_all(out)?;
        out.clear();
        while tls.session.wants_write() {
            if unless_blocked(|| tls.session.write_tls(&mut self.stream))?.is_none() {
                return Ok(Sent::Partial);
            }
        }
        Ok(Sent::All)
    }

    /// The server has sent close_notify. The TCP connection may still be open.
    pub(super) fn is_peer_closed(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.is_peer_closed)
    }

    /// Reads once into `buffer`. Returns an empty slice if no data is available, and `None` at the end of the stream.
    pub(super) fn receive<'b>(&'b mut self, buffer: &'b mut [u8]) -> io::Result<Option<&'b [u8]>> {
        match (unless_blocked(|| self.stream.read(buffer))?, &mut self.tls) {
            (None, _) => Ok(Some(&[])),
            (Some(0), _) => Ok(None),
            (Some(length), None) => Ok(Some(&buffer[..length])),
            (Some(length), Some(tls)) => tls.decrypt(&buffer[..length]).map(Some),
        }
    }
}

impl Tls {
    fn decrypt(&mut self, mut coded: &[u8]) -> io::Result<&[u8]> {
        self.plain.clear();
        // rustls accepts no more data after close_notify.
        while !coded.is_empty() && self.session.read_tls(&mut coded)? > 0 {
            let state = self.session.process_new_packets().map_err(io::Error::other)?;
            let (start, more) = (self.plain.len(), state.plaintext_bytes_to_read());
            self.plain.resize(start + more, 0);
            self.session.reader().read_exact(&mut self.plain[start..])?;
            self.is_peer_closed |= state.peer_has_closed();
        }
        Ok(&self.plain)
    }
}

/// Repeats a call that a signal has interrupted. `None` if it would block.
fn unless_blocked(mut call: impl FnMut() -> io::Result<usize>) -> io::Result<Option<usize>> {
    loop {
        match call() {
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(None),
            result => return result.map(Some),
        }
    }
}
