//! An RPC over a websocket: every message of the client's is a request, and every response a message.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::BytesMut;
use futures_util::{Sink, Stream};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message};

use super::connection::Refusal;
use crate::call::{Exchange, HttpRequest, Kind, Piece};
use crate::net::NetStream;

/// The head that turns a connection into a websocket.
pub(super) fn upgrade(head: &HttpRequest) -> Result<String, Refusal> {
    if head.method != "GET" {
        return Err(Refusal(405, "Method Not Allowed"));
    }
    let key = head.header("sec-websocket-key").filter(|key| !key.is_empty());
    let (Some(key), Some(b"13")) = (key, head.header("sec-websocket-version")) else {
        return Err(Refusal(400, "Bad Request"));
    };
    let accept = derive_accept_key(key);
    // Whoever brings a token there wants to hear that it was understood.
    let protocol = match head.header("sec-websocket-protocol") {
        Some(offered) if offered.starts_with(b"Bearer") => "Sec-WebSocket-Protocol: Bearer\r\n",
        _ => "",
    };
    Ok(format!(
        "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Accept: {accept}\r\n{protocol}\r\n"
    ))
}

pub(super) struct Chat<'c> {
    exchange: Exchange<'c>,
    socket: WebSocketStream<&'c mut NetStream>,
    /// Given to the socket since all of it was sent.
    unsent: usize,
}

impl<'c> Chat<'c> {
    pub(super) async fn open(
        exchange: Exchange<'c>,
        stream: &'c mut NetStream,
        buffer: BytesMut,
        max_message: usize,
    ) -> Chat<'c> {
        let config =
            WebSocketConfig::default().max_message_size(Some(max_message)).max_frame_size(Some(max_message));
        let socket =
            WebSocketStream::from_partially_read(stream, buffer.into(), Role::Server, Some(config)).await;
        Chat { exchange, socket, unsent: 0 }
    }

    /// Runs until either side has had enough.
    pub(super) async fn run(mut self) -> io::Result<()> {
        let step = |cx: &mut Context<'_>| match self.poll(cx) {
            Poll::Pending if self.exchange.is_stuck(cx) => {
                Poll::Ready(Err(io::Error::from(io::ErrorKind::TimedOut).into()))
            }
            polled => polled,
        };
        let ended = poll_fn(step).await;
        match ended {
            Ok(()) => self.socket.close(None).await.or_else(gone),
            Err(error) => gone(error),
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        loop {
            let mut is_over = false;
            while !is_over {
                match self.exchange.poll_next(self.unsent, cx) {
                    Poll::Ready(piece) => is_over = self.put(piece)?,
                    Poll::Pending => break,
                }
            }
            self.exchange.hold(self.unsent);
            if Pin::new(&mut self.socket).poll_flush(cx)?.is_ready() {
                let was_full = std::mem::take(&mut self.unsent) > 0;
                if is_over {
                    return Poll::Ready(Ok(()));
                }
                if was_full {
                    continue;
                }
            } else if is_over {
                return Poll::Pending;
            }
            if !self.exchange.wants_input() {
                return Poll::Pending;
            }
            match Pin::new(&mut self.socket).poll_next(cx)? {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(None | Some(Message::Close(_))) => {
                    return Poll::Ready(Err(Error::ConnectionClosed));
                }
                Poll::Ready(Some(Message::Text(text))) => self.hear(text.as_bytes()),
                Poll::Ready(Some(Message::Binary(bytes))) => self.hear(&bytes),
                Poll::Ready(Some(_)) => {}
            }
        }
    }

    fn hear(&mut self, request: &[u8]) {
        self.exchange.give(request);
        self.exchange.give(b"\n");
        if self.exchange.method().kind() != Kind::BidiStream {
            self.exchange.give_end();
        }
    }

    /// Whether this was the end.
    fn put(&mut self, piece: Piece) -> Result<bool, Error> {
        let (body, ends) = match piece {
            Piece::End => return Ok(true),
            Piece::More(body) => (body, false),
            Piece::First(answer) => (answer.body, false),
            Piece::Whole(answer) => (answer.body, true),
        };
        let line = body.strip_suffix(b"\n").unwrap_or(&body);
        if !line.is_empty() {
            self.unsent += line.len();
            let text = String::from_utf8_lossy(line).into_owned();
            Pin::new(&mut self.socket).start_send(Message::text(text))?;
        }
        Ok(ends)
    }
}

/// A client that has left is no error.
fn gone(error: Error) -> io::Result<()> {
    match error {
        Error::ConnectionClosed | Error::AlreadyClosed => Ok(()),
        Error::Io(error) => Err(error),
        other => Err(io::Error::other(other)),
    }
}
