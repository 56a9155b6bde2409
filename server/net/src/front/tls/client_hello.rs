//! Reads the first message of a handshake.

use std::future::poll_fn;
use std::io::{self, ErrorKind, Read};
use std::pin::Pin;
use std::task::{Context, Poll};

use rustls::server::{Accepted, Acceptor};
use rustls::{Error, PeerMisbehaved};
use tokio::io::{AsyncRead, AsyncWriteExt, ReadBuf};

use crate::front::net::NetStream;

pub(super) enum ClientHello {
    Accepted(Box<Accepted>),
    /// rustls rejects the server name. These are all bytes that were read; nothing has been sent.
    InvalidServerName(Vec<u8>),
}

/// Sends an alert if the message is rejected for any other reason than its server name.
pub(super) async fn read_client_hello(socket: &mut NetStream) -> io::Result<ClientHello> {
    let (mut acceptor, mut received) = (Acceptor::default(), Vec::new());
    loop {
        let read =
            poll_fn(|cx| match acceptor.read_tls(&mut Recorder { socket, cx, received: &mut received }) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => Poll::Pending,
                result => Poll::Ready(result),
            });
        if read.await? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        match acceptor.accept() {
            Ok(None) => {}
            Ok(Some(accepted)) => return Ok(ClientHello::Accepted(Box::new(accepted))),
            Err((Error::PeerMisbehaved(PeerMisbehaved::ServerNameMustContainOneHostName), _)) => {
                return Ok(ClientHello::InvalidServerName(received));
            }
            Err((error, mut alert)) => {
                let mut bytes = Vec::new();
                alert.write_all(&mut bytes)?;
                // The client may have left already.
                let _ = socket.write_all(&bytes).await;
                return Err(io::Error::new(ErrorKind::InvalidData, error));
            }
        }
    }
}

/// Reads from the socket without blocking, and keeps a copy.
struct Recorder<'a, 'c> {
    socket: &'a mut NetStream,
    cx: &'a mut Context<'c>,
    received: &'a mut Vec<u8>,
}

impl Read for Recorder<'_, '_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let mut into = ReadBuf::new(into);
        if Pin::new(&mut *self.socket).poll_read(self.cx, &mut into)?.is_pending() {
            return Err(ErrorKind::WouldBlock.into());
        }
        self.received.extend_from_slice(into.filled());
        Ok(into.filled().len())
    }
}
