//! Calls any gRPC method with pre-encoded bytes.

use bytes::{Buf, BufMut, Bytes};
use harness::test_support::TIMEOUT;
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::tokio_stream;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Request, Status};

#[derive(Clone, Copy, Debug, Default)]
struct RawCodec;

impl Codec for RawCodec {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = RawCodec;
    type Decoder = RawCodec;

    fn encoder(&mut self) -> RawCodec {
        RawCodec
    }

    fn decoder(&mut self) -> RawCodec {
        RawCodec
    }
}

impl Encoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, item: Bytes, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        to.put(item);
        Ok(())
    }
}

impl Decoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }
}

/// Sends one request to a unary or streaming method, with an optional auth token. Returns the first response message.
pub async fn call(
    channel: &Channel,
    path: &'static str,
    request: Bytes,
    token: Option<&str>,
) -> Result<Bytes, Status> {
    let response = async {
        let mut responses = open(channel, path, request, token).await?;
        responses.message().await?.ok_or_else(|| Status::internal("the call ended without a response"))
    };
    tokio::time::timeout(TIMEOUT, response).await.unwrap_or_else(|_| Err(Status::internal("no answer")))
}

/// Like [`call`], but returns the responses unread, and has no timeout.
pub async fn open(
    channel: &Channel,
    path: &'static str,
    request: Bytes,
    token: Option<&str>,
) -> Result<tonic::Streaming<Bytes>, Status> {
    let mut grpc = Grpc::new(channel.clone());
    grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    let mut request = Request::new(tokio_stream::once(request));
    if let Some(token) = token {
        let token = MetadataValue::try_from(token).map_err(|error| Status::internal(error.to_string()))?;
        request.metadata_mut().insert("token", token);
    }
    Ok(grpc.streaming(request, PathAndQuery::from_static(path), RawCodec).await?.into_inner())
}
