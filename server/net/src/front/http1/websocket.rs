//! The JSON gateway over WebSocket. Each WebSocket message is one request or one response.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::BytesMut;
use futures_util::{Sink, Stream};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{Data, OpCode};
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message};

use super::connection::Rejection;
use crate::front::call::{GatewayCall, GatewayTransport, HttpRequest, Kind, ResponsePart};
use crate::front::net::NetStream;

/// Validates the upgrade request and returns the response head.
pub(super) fn upgrade(head: &HttpRequest) -> Result<String, Rejection> {
    if head.method != "GET" {
        return Err(Rejection(405, "Method Not Allowed"));
    }
    let key = head.header("sec-websocket-key").filter(|key| !key.is_empty());
    let (Some(key), Some(b"13")) = (key, head.header("sec-websocket-version")) else {
        return Err(Rejection(400, "Bad Request"));
    };
    let accept = derive_accept_key(key);
    // A client that passes its token as a subprotocol expects the server to select that subprotocol.
    let protocol = match head.header("sec-websocket-protocol") {
        Some(offered) if offered.starts_with(b"Bearer") => "Sec-WebSocket-Protocol: Bearer\r\n",
        _ => "",
    };
    Ok(format!(
        "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Accept: {accept}\r\n{protocol}\r\n"
    ))
}

pub(super) struct WebSocketGateway<'c> {
    call: GatewayCall<'c>,
    socket: WebSocketStream<&'c mut NetStream>,
    /// Bytes passed to the socket since its last complete flush.
    unsent: usize,
    /// The next frame continues a message.
    is_inside_message: bool,
    /// The call has returned its last part.
    finished: bool,
}

impl<'c> WebSocketGateway<'c> {
    pub(super) async fn open(
        call: GatewayCall<'c>,
        stream: &'c mut NetStream,
        buffer: BytesMut,
        max_message: usize,
    ) -> WebSocketGateway<'c> {
        let config =
            WebSocketConfig::default().max_message_size(Some(max_message)).max_frame_size(Some(max_message));
        let socket =
            WebSocketStream::from_partially_read(stream, buffer.into(), Role::Server, Some(config)).await;
        WebSocketGateway { call, socket, unsent: 0, is_inside_message: false, finished: false }
    }

    /// Runs until the call ends or the client disconnects.
    pub(super) async fn run(mut self) -> io::Result<()> {
        let ended = self.run_in_turns().await.ok_or(io::ErrorKind::TimedOut)?;
        match ended {
            Ok(()) => self.socket.close(None).await.or_else(ignore_disconnect),
            Err(error) => ignore_disconnect(error),
        }
    }

    fn feed_input(&mut self, request: &[u8]) {
        self.call.push_input(request);
        self.call.push_input(b"\n");
        if self.call.method().kind() != Kind::BidiStream {
            self.call.end_input();
        }
    }

    /// Sends a part of the response. Returns whether it was the last.
    fn put(&mut self, part: ResponsePart) -> Result<bool, Error> {
        let (mut text, ends) = match part {
            ResponsePart::End => return Ok(true),
            ResponsePart::Broken => return Err(Error::Io(io::ErrorKind::ConnectionAborted.into())),
            ResponsePart::More(body) => (body, false),
            ResponsePart::First(response) => (response.body, false),
            ResponsePart::Whole(response) => (response.body, true),
        };
        // The pieces of a large response are the fragments of one message.
        let is_last = !self.call.is_inside_message();
        let is_first = !std::mem::replace(&mut self.is_inside_message, !is_last);
        if is_last && text.ends_with(b"\n") {
            text.truncate(text.len() - 1);
        }
        if !(is_first && is_last && text.is_empty()) {
            self.unsent += text.len();
            let kind = if is_first { Data::Text } else { Data::Continue };
            let frame = Frame::message(text, OpCode::Data(kind), is_last);
            Pin::new(&mut self.socket).start_send(Message::Frame(frame))?;
        }
        Ok(ends)
    }
}

impl<'c> GatewayTransport<'c> for WebSocketGateway<'c> {
    type Output = Result<(), Error>;

    fn call(&mut self) -> &mut GatewayCall<'c> {
        &mut self.call
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        loop {
            while !self.finished
                && let Poll::Ready(part) = self.call.poll_next(self.unsent, cx)
            {
                self.finished = self.put(part)?;
            }
            self.call.set_unsent(self.unsent);
            if Pin::new(&mut self.socket).poll_flush(cx)?.is_ready() {
                let was_full = std::mem::take(&mut self.unsent) > 0;
                if self.finished {
                    return Poll::Ready(Ok(()));
                }
                if was_full {
                    continue;
                }
            } else if self.finished {
                return Poll::Pending;
            }
            // Only a read notices that the client has left. It may queue a pong, so it waits for unsent responses.
            let awaits_disconnect = self.call.ignores_input() && self.unsent == 0;
            if !self.call.wants_input() && !awaits_disconnect {
                return Poll::Pending;
            }
            match Pin::new(&mut self.socket).poll_next(cx)? {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(None | Some(Message::Close(_))) => {
                    return Poll::Ready(Err(Error::ConnectionClosed));
                }
                Poll::Ready(Some(Message::Text(text))) => self.feed_input(text.as_bytes()),
                Poll::Ready(Some(Message::Binary(bytes))) => self.feed_input(&bytes),
                Poll::Ready(Some(_)) => {}
            }
            if self.call.is_turn_over() {
                return Poll::Pending;
            }
        }
    }
}

/// A disconnect is not an error.
fn ignore_disconnect(error: Error) -> io::Result<()> {
    match error {
        Error::ConnectionClosed | Error::AlreadyClosed => Ok(()),
        Error::Io(error) => Err(error),
        other => Err(io::Error::other(other)),
    }
}
