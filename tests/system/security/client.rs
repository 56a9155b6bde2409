//! A minimal gRPC client over any stream, and connections over TLS.

use std::net::SocketAddr;
use std::sync::Arc;
use std::{fmt, io};

use api::etcdserverpb::{PutRequest, PutResponse};
use bytes::{Buf, Bytes, BytesMut};
use h2::client::SendRequest;
use h2::{RecvStream, SendStream};
use harness::test_support::TIMEOUT;
use harness::test_support::http::{Connection, Response};
use http::{HeaderMap, Request};
use prost::Message;
use rustls::ClientConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

pub(crate) const RANGE: &str = "/etcdserverpb.KV/Range";
pub(crate) const PUT: &str = "/etcdserverpb.KV/Put";

#[derive(Clone)]
pub(crate) struct Client(SendRequest<Bytes>);

/// The gRPC code and message of a failed call, or the transport error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rejected(pub(crate) String);

impl fmt::Display for Rejected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl From<h2::Error> for Rejected {
    fn from(error: h2::Error) -> Rejected {
        Rejected(format!("HTTP/2: {error}"))
    }
}

impl Client {
    pub(crate) async fn connect(address: SocketAddr) -> Client {
        Client::over(TcpStream::connect(address).await.unwrap()).await.unwrap()
    }

    pub(crate) async fn over(
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    ) -> Result<Client, Rejected> {
        Client::with_window(stream, 4 << 20).await
    }

    /// Sets the flow-control window of each stream. The connection window is four times as large.
    pub(crate) async fn with_window(
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        window: u32,
    ) -> Result<Client, Rejected> {
        let mut builder = h2::client::Builder::new();
        builder.initial_window_size(window).initial_connection_window_size(4 * window);
        let (send, connection) = with_timeout(builder.handshake(stream)).await?;
        tokio::spawn(connection);
        Ok(Client(send))
    }

    pub(crate) async fn call<A: Message + Default>(
        &self,
        path: &str,
        message: &impl Message,
    ) -> Result<A, Rejected> {
        let response = self.send(path, &[], framed(message)).await?;
        Ok(A::decode(response).unwrap())
    }

    /// Sends `body` unchanged and returns the first response message.
    pub(crate) async fn send(
        &self,
        path: &str,
        headers: &[(&'static str, &str)],
        body: Bytes,
    ) -> Result<Bytes, Rejected> {
        let (mut messages, mut sending) = self.open(path, headers).await?;
        // This fails if the member has already rejected the headers. The response then has the reason.
        let _ = sending.send_data(body, true);
        messages.next().await?.ok_or_else(|| Rejected("no message".to_owned()))
    }

    pub(crate) async fn open(
        &self,
        path: &str,
        headers: &[(&'static str, &str)],
    ) -> Result<(Messages, SendStream<Bytes>), Rejected> {
        let mut request = Request::post(format!("http://member{path}"))
            .header("te", "trailers")
            .header("content-type", "application/grpc");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let mut send = with_timeout(self.0.clone().ready()).await?;
        let (response, body) = send.send_request(request.body(()).unwrap(), false)?;
        Ok((Messages { response: Some(response), body: None, buffer: BytesMut::new() }, body))
    }

    pub(crate) async fn put(&self, key: &str, value: &str) -> Result<i64, Rejected> {
        let request = PutRequest {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            ..PutRequest::default()
        };
        let response: PutResponse = self.call(PUT, &request).await?;
        Ok(response.header.unwrap().revision)
    }
}

/// Encodes a message with gRPC's five-byte prefix.
pub(crate) fn framed(message: &impl Message) -> Bytes {
    let message = message.encode_to_vec();
    let length = u32::try_from(message.len()).unwrap().to_be_bytes();
    [&[0][..], &length, &message].concat().into()
}

pub(crate) struct Messages {
    response: Option<h2::client::ResponseFuture>,
    body: Option<RecvStream>,
    buffer: BytesMut,
}

impl Messages {
    /// Returns `None` after the last message of a successful call.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, Rejected> {
        if let Some(response) = self.response.take() {
            let response = with_timeout(response).await?;
            check_grpc_status(response.headers())?;
            if response.status() != 200 {
                return Err(Rejected(format!("HTTP {}", response.status().as_u16())));
            }
            self.body = Some(response.into_body());
        }
        let body = self.body.as_mut().unwrap();
        loop {
            if self.buffer.len() >= 5 {
                let length = u32::from_be_bytes(self.buffer[1..5].try_into().unwrap()) as usize;
                if self.buffer.len() >= 5 + length {
                    self.buffer.advance(5);
                    return Ok(Some(self.buffer.split_to(length).freeze()));
                }
            }
            match with_timeout(body.data()).await {
                Some(chunk) => {
                    let chunk = chunk?;
                    body.flow_control().release_capacity(chunk.len())?;
                    self.buffer.extend_from_slice(&chunk);
                }
                None => {
                    let trailers = with_timeout(body.trailers()).await?;
                    return trailers.as_ref().map_or(Ok(()), check_grpc_status).map(|()| None);
                }
            }
        }
    }
}

fn check_grpc_status(headers: &HeaderMap) -> Result<(), Rejected> {
    let text = |name| headers.get(name).map_or("", |value| value.to_str().unwrap());
    match text("grpc-status") {
        "" | "0" => Ok(()),
        code => Err(Rejected(format!("{code} {}", text("grpc-message")))),
    }
}

pub(crate) async fn tls_connect(
    address: SocketAddr,
    config: Arc<ClientConfig>,
) -> io::Result<TlsStream<TcpStream>> {
    let socket = TcpStream::connect(address).await?;
    socket.set_nodelay(true)?;
    with_timeout(TlsConnector::from(config).connect("127.0.0.1".try_into().unwrap(), socket)).await
}

/// Sends one HTTP/1.1 request over TLS.
pub(crate) fn https(address: SocketAddr, mut config: ClientConfig, request: &[u8]) -> io::Result<Response> {
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    let session = rustls::ClientConnection::new(Arc::new(config), "127.0.0.1".try_into().unwrap()).unwrap();
    let socket = std::net::TcpStream::connect(address)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    Connection::new(rustls::StreamOwned::new(session, socket)).exchange(request)
}

pub(crate) async fn with_timeout<F: Future>(future: F) -> F::Output {
    timeout(TIMEOUT, future).await.expect("the operation finishes in time")
}
