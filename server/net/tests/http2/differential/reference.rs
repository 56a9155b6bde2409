//! The application of `echo` on the `h2` crate, polled by hand over an in-memory socket.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::{self, Read};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use h2::server::{Builder, Connection, SendResponse};
use h2::{Reason, RecvStream};
use http::{HeaderMap, HeaderValue, Request, Response};
use net::http2::frame::PREFACE;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::echo::{Action, CONNECTION_WINDOW, MAX_HEADER_BYTES, MAX_STREAMS, STREAM_WINDOW};
use crate::transcript::{Payload, Seen, Transcript};
use crate::wire::Field;

#[derive(Clone, Default)]
struct Socket {
    input: Rc<RefCell<VecDeque<u8>>>,
    output: Rc<RefCell<Vec<u8>>>,
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut input = self.input.borrow_mut();
        if input.is_empty() {
            return Poll::Pending;
        }
        let length = input.len().min(buffer.remaining());
        Poll::Ready(input.read(buffer.initialize_unfilled_to(length)).map(|read| buffer.advance(read)))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.output.borrow_mut().extend_from_slice(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// It is kept until the connection ends, because `h2` resets a stream whose handles are dropped.
struct Call {
    action: Action,
    request: RecvStream,
    response: SendResponse<Bytes>,
    /// `None` once it is complete or has failed.
    body: Option<Vec<u8>>,
}

pub(super) struct Reference {
    socket: Socket,
    /// `None` after its end.
    connection: Option<Connection<Socket, Bytes>>,
    calls: Vec<Call>,
    pub(super) transcript: Transcript,
}

fn context() -> Context<'static> {
    Context::from_waker(Waker::noop())
}

impl Reference {
    /// A server that has received the preface.
    pub(super) fn new() -> Reference {
        let socket = Socket::default();
        socket.input.borrow_mut().extend(PREFACE);
        let mut handshake = Builder::new()
            .max_concurrent_streams(MAX_STREAMS)
            // This limit is exclusive.
            .max_header_list_size(MAX_HEADER_BYTES + 1)
            .initial_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .reset_stream_duration(Duration::from_secs(86_400))
            .handshake(socket.clone());
        let Poll::Ready(connection) = Pin::new(&mut handshake).poll(&mut context()) else {
            panic!("no preface")
        };
        Reference {
            socket,
            connection: Some(connection.unwrap()),
            calls: Vec::new(),
            transcript: Transcript::new(),
        }
    }

    /// Receives `bytes` in one read, and runs until nothing more happens.
    pub(super) fn read(&mut self, bytes: &[u8]) {
        self.socket.input.borrow_mut().extend(bytes);
        loop {
            let before = self.transcript.seen.len();
            match self.connection.as_mut().map(|connection| connection.poll_accept(&mut context())) {
                Some(Poll::Ready(Some(Ok((request, response))))) => self.start(request, response),
                Some(Poll::Ready(_)) => self.connection = None,
                Some(Poll::Pending) | None => {}
            }
            self.transcript.seen.extend(self.calls.iter_mut().filter_map(Call::poll));
            if self.transcript.seen.len() == before {
                break;
            }
        }
        self.transcript.output.append(&mut self.socket.output.borrow_mut());
    }

    fn start(&mut self, request: Request<RecvStream>, mut response: SendResponse<Bytes>) {
        let uri = request.uri();
        let pseudo_headers = [
            (":method", Some(request.method().as_str())),
            (":scheme", uri.scheme_str()),
            (":authority", uri.authority().map(|authority| authority.as_str())),
            (":path", uri.path_and_query().map(|path| path.as_str())),
        ];
        let pseudo_headers =
            pseudo_headers.into_iter().filter_map(|(name, value)| Some((name, value?.as_bytes())));
        let others = request.headers().iter().map(|(name, value)| (name.as_str(), value.as_bytes()));
        let fields: Vec<_> =
            pseudo_headers.chain(others).map(|(name, value)| Field::new(name.as_bytes(), value)).collect();
        let action = Action::of(&fields);
        self.transcript.seen.push(Seen::Request(response.stream_id().as_u32(), fields));
        match action {
            Action::Early => {
                drop(response.send_response(Response::builder().status(404).body(()).unwrap(), true))
            }
            Action::Cancel => response.send_reset(Reason::CANCEL),
            _ => {}
        }
        let body = matches!(action, Action::Echo | Action::Large | Action::Page).then(Vec::new);
        self.calls.push(Call { action, request: request.into_body(), response, body });
    }
}

impl Call {
    /// Responds if the request is complete.
    fn poll(&mut self) -> Option<Seen> {
        loop {
            let body = self.body.as_mut()?;
            match self.request.poll_data(&mut context()) {
                Poll::Pending => return None,
                Poll::Ready(Some(Err(_))) => self.body = None,
                Poll::Ready(Some(Ok(data))) => {
                    body.extend_from_slice(&data);
                    self.request.flow_control().release_capacity(data.len()).unwrap();
                }
                Poll::Ready(None) => break,
            }
        }
        let body = self.body.take()?;
        let headers = Response::builder().header("content-type", "application/grpc").body(()).unwrap();
        let mut stream = self.response.send_response(headers, false).ok()?;
        let (data, has_trailers) = (self.action.response(&body), self.action != Action::Page);
        if !(data.is_empty() && has_trailers) {
            stream.send_data(data, !has_trailers).unwrap();
        }
        if has_trailers {
            let mut trailers = HeaderMap::new();
            trailers.insert("grpc-status", HeaderValue::from(0));
            stream.send_trailers(trailers).unwrap();
        }
        Some(Seen::Body(stream.stream_id().as_u32(), Payload(body)))
    }
}
