//! The OTLP export call, over gRPC without TLS.

use std::io;

use bytes::{BufMut, Bytes, BytesMut};
use h2::RecvStream;
use h2::client::{SendRequest, handshake};
use http::{HeaderMap, Method, Request};
use prost::Message;

use crate::spans::otlp::{EXPORT, ExportRequest, ExportResponse};

/// The rest of a response is discarded. It holds at most a short error message.
const MAX_RESPONSE_BYTES: usize = 64 << 10;

/// The size of a gRPC message's flag and length.
const PREFIX: usize = 5;

#[derive(Debug, thiserror::Error)]
pub(crate) enum ExportError {
    #[error("cannot connect: {0}")]
    Unreachable(#[from] io::Error),
    #[error("the connection failed: {0}")]
    Connection(#[from] h2::Error),
    #[error("the export timed out")]
    Timeout,
    #[error("the collector responded with HTTP status {0}")]
    HttpStatus(u16),
    #[error("the collector rejected the spans with gRPC status {code}: {message}")]
    Rejected { code: u32, message: String },
}

impl ExportError {
    /// Whether the export may be retried, according to the OTLP specification.
    pub(crate) fn is_retryable(&self) -> bool {
        match self {
            ExportError::Unreachable(_) | ExportError::Connection(_) | ExportError::Timeout => true,
            ExportError::HttpStatus(status) => matches!(status, 429 | 502..=504),
            // Canceled, DeadlineExceeded, ResourceExhausted, Aborted, OutOfRange, Unavailable, DataLoss
            ExportError::Rejected { code, .. } => matches!(code, 1 | 4 | 8 | 10 | 11 | 14 | 15),
        }
    }
}

pub(crate) struct Collector {
    /// `host:port`.
    address: String,
    connection: Option<SendRequest<Bytes>>,
}

impl Collector {
    pub(crate) fn new(address: String) -> Collector {
        Collector { address, connection: None }
    }

    /// Exports a batch. Reuses the connection if possible.
    pub(crate) async fn export(&mut self, spans: &ExportRequest) -> Result<ExportResponse, ExportError> {
        // The connection is kept only after a successful call, and the collector may have closed it since.
        let old = match self.connection.take() {
            Some(old) => old.ready().await.ok(),
            None => None,
        };
        let mut connection = match old {
            Some(old) => old,
            None => self.connect().await?.ready().await?,
        };
        let request = Request::builder()
            .method(Method::POST)
            .uri(format!("http://{}{EXPORT}", self.address))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .header("user-agent", concat!("graven/", env!("CARGO_PKG_VERSION")))
            .body(());
        let request = request.map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        let (response, mut body) = connection.send_request(request, false)?;
        body.send_data(frame(spans), true)?;
        let (head, mut body) = response.await?.into_parts();
        if head.status != 200 {
            return Err(ExportError::HttpStatus(head.status.as_u16()));
        }
        let message = read(&mut body).await?;
        let trailers = body.trailers().await?;
        // A trailers-only response has its status in the headers.
        check(trailers.as_ref().unwrap_or(&head.headers))?;
        self.connection = Some(connection);
        let message = message.get(PREFIX..).unwrap_or_default();
        Ok(ExportResponse::decode(message).unwrap_or_default())
    }

    async fn connect(&self) -> Result<SendRequest<Bytes>, ExportError> {
        let socket = crate::dial::connect(&self.address).await?;
        let (sender, connection) = handshake(socket).await?;
        // The next call notices if the connection has closed.
        tokio::spawn(async { drop(connection.await) });
        Ok(sender)
    }
}

fn frame(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut out = BytesMut::with_capacity(PREFIX + length);
    out.put_u8(0);
    out.put_u32(u32::try_from(length).expect("a batch has a bounded number of spans of a bounded size"));
    message.encode(&mut out).expect("the buffer has enough capacity");
    out.freeze()
}

async fn read(body: &mut RecvStream) -> Result<BytesMut, h2::Error> {
    let mut message = BytesMut::new();
    while let Some(chunk) = body.data().await {
        let chunk = chunk?;
        body.flow_control().release_capacity(chunk.len())?;
        if message.len() + chunk.len() <= MAX_RESPONSE_BYTES {
            message.extend_from_slice(&chunk);
        }
    }
    Ok(message)
}

fn check(trailers: &HeaderMap) -> Result<(), ExportError> {
    let text = |name| trailers.get(name).and_then(|value| value.to_str().ok());
    // A missing status counts as code 2, Unknown.
    match text("grpc-status").and_then(|code| code.parse().ok()).unwrap_or(2) {
        0 => Ok(()),
        code => {
            Err(ExportError::Rejected { code, message: text("grpc-message").unwrap_or_default().to_owned() })
        }
    }
}
