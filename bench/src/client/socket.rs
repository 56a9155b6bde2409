//! Socket I/O, with or without TLS.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection};

pub(super) enum Socket {
    Plain(TcpStream),
    Tls(Box<Tls>),
}

pub(super) struct Tls {
    stream: TcpStream,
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
        stream: TcpStream,
        tls: Option<(Arc<ClientConfig>, ServerName<'static>)>,
        timeout: Duration,
    ) -> io::Result<Socket> {
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        let Some((config, name)) = tls else { return Ok(Socket::Plain(stream)) };
        let mut session = ClientConnection::new(config, name).map_err(io::Error::other)?;
        // The caller limits the output buffer, so rustls does not need to.
        session.set_buffer_limit(None);
        let mut tls = Tls { stream, session, plain: Vec::new(), is_peer_closed: false };
        while tls.session.is_handshaking() {
            tls.session.complete_io(&mut tls.stream)?;
        }
        Ok(Socket::Tls(Box::new(tls)))
    }

    pub(super) fn set_nonblocking(&self) -> io::Result<()> {
        match self {
            Socket::Plain(stream) => stream.set_nonblocking(true),
            Socket::Tls(tls) => tls.stream.set_nonblocking(true),
        }
    }

    /// Sends as much of `out` as the socket accepts and removes it. With TLS, rustls buffers the rest.
    pub(super) fn send(&mut self, out: &mut Vec<u8>) -> io::Result<Sent> {
        let tls = match self {
            Socket::Plain(stream) => {
                let mut sent = 0;
                let result = loop {
                    match stream.write(&out[sent..]) {
                        Ok(length) => sent += length,
                        Err(error) if error.kind() == ErrorKind::Interrupted => {}
                        Err(error) if error.kind() == ErrorKind::WouldBlock => break Ok(Sent::Partial),
                        Err(error) => break Err(error),
                    }
                    if sent == out.len() {
                        break Ok(Sent::All);
                    }
                };
                out.drain(..sent);
                return result;
            }
            Socket::Tls(tls) => tls,
        };
        tls.session.writer().write_all(out)?;
        out.clear();
        while tls.session.wants_write() {
            match tls.session.write_tls(&mut tls.stream) {
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(Sent::Partial),
                Err(error) => return Err(error),
            }
        }
        Ok(Sent::All)
    }

    /// The server has sent close_notify. The TCP connection may still be open.
    pub(super) fn is_peer_closed(&self) -> bool {
        matches!(self, Socket::Tls(tls) if tls.is_peer_closed)
    }

    /// Reads once into `buffer`. Returns an empty slice if no data is available, and `None` at the end of the stream.
    pub(super) fn receive<'b>(&'b mut self, buffer: &'b mut [u8]) -> io::Result<Option<&'b [u8]>> {
        let stream = match self {
            Socket::Plain(stream) => stream,
            Socket::Tls(tls) => &mut tls.stream,
        };
        let length = loop {
            match stream.read(buffer) {
                Ok(0) => return Ok(None),
                Ok(length) => break length,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(Some(&[])),
                Err(error) => return Err(error),
            }
        };
        match self {
            Socket::Plain(_) => Ok(Some(&buffer[..length])),
            Socket::Tls(tls) => tls.decrypt(&buffer[..length]).map(Some),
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

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Socket::Plain(stream) => stream.as_fd(),
            Socket::Tls(tls) => tls.stream.as_fd(),
        }
    }
}
