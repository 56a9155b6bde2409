//! The gRPC call that hands spans over, on a connection without TLS.

use std::io;

use bytes::{BufMut, Bytes, BytesMut};
use h2::RecvStream;
use h2::client::{SendRequest, handshake};
use http::{HeaderMap, Method, Request};
use prost::Message;
use tokio::net::TcpStream;

use crate::otlp::{EXPORT, ExportRequest, ExportResponse};

/// Longest answer that is read; it has a sentence for people at most.
const ANSWER_BYTES: usize = 64 << 10;

/// Before a gRPC message stand a flag and its length.
const PREFIX: usize = 5;

/// Why spans were not taken.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NotTaken {
    #[error("cannot connect: {0}")]
    Unreachable(#[from] io::Error),
    #[error("the connection failed: {0}")]
    Cut(#[from] h2::Error),
    #[error("no answer in time")]
    Late,
    #[error("the collector answers with HTTP status {0}")]
    NoGrpc(u16),
    #[error("the collector refuses them with gRPC status {code}: {message}")]
    Refused { code: u32, message: String },
}

impl NotTaken {
    /// Whether the same spans may be taken later. The codes are those of OTLP's specification.
    pub(crate) fn may_pass(&self) -> bool {
        match self {
            NotTaken::Unreachable(_) | NotTaken::Cut(_) | NotTaken::Late => true,
            NotTaken::NoGrpc(status) => matches!(status, 429 | 502..=504),
            // Canceled, DeadlineExceeded, ResourceExhausted, Aborted, OutOfRange, Unavailable, DataLoss
            NotTaken::Refused { code, .. } => matches!(code, 1 | 4 | 8 | 10 | 11 | 14 | 15),
        }
    }
}

/// Where spans go.
pub(crate) struct Collector {
    /// `host:port`.
    address: String,
    connection: Option<SendRequest<Bytes>>,
}

impl Collector {
    pub(crate) fn new(address: String) -> Collector {
        Collector { address, connection: None }
    }

    /// Hands them over, on the connection that there is or on a new one.
    pub(crate) async fn export(&mut self, spans: &ExportRequest) -> Result<ExportResponse, NotTaken> {
        // Taken out: it is only as good as its last call. The collector may have ended it since.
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
        let (answer, mut body) = connection.send_request(request, false)?;
        body.send_data(frame(spans), true)?;
        let (head, mut body) = answer.await?.into_parts();
        if head.status != 200 {
            return Err(NotTaken::NoGrpc(head.status.as_u16()));
        }
        let message = read(&mut body).await?;
        let trailers = body.trailers().await?;
        // Whoever refuses at once has no trailers but these.
        check(trailers.as_ref().unwrap_or(&head.headers))?;
        self.connection = Some(connection);
        let message = message.get(PREFIX..).unwrap_or_default();
        Ok(ExportResponse::decode(message).unwrap_or_default())
    }

    async fn connect(&self) -> Result<SendRequest<Bytes>, NotTaken> {
        let socket = TcpStream::connect(&self.address).await?;
        let (sender, connection) = handshake(socket).await?;
        // Its end is seen by the next call.
        tokio::spawn(async { drop(connection.await) });
        Ok(sender)
    }
}

fn frame(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut out = BytesMut::with_capacity(PREFIX + length);
    out.put_u8(0);
    out.put_u32(u32::try_from(length).expect("a batch has a bounded number of spans of a bounded size"));
    message.encode(&mut out).expect("there is room for it");
    out.freeze()
}

async fn read(body: &mut RecvStream) -> Result<BytesMut, h2::Error> {
    let mut message = BytesMut::new();
    while let Some(chunk) = body.data().await {
        let chunk = chunk?;
        body.flow_control().release_capacity(chunk.len())?;
        if message.len() + chunk.len() <= ANSWER_BYTES {
            message.extend_from_slice(&chunk);
        }
    }
    Ok(message)
}

fn check(trailers: &HeaderMap) -> Result<(), NotTaken> {
    let text = |name| trailers.get(name).and_then(|value| value.to_str().ok());
    // A call without a status has failed, with code 2: unknown.
    match text("grpc-status").and_then(|code| code.parse().ok()).unwrap_or(2) {
        0 => Ok(()),
        code => Err(NotTaken::Refused { code, message: text("grpc-message").unwrap_or_default().to_owned() }),
    }
}
