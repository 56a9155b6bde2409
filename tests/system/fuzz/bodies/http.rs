//! HTTP/1 request heads, gRPC headers and gRPC message framing.

use std::sync::Arc;

use ::http::{Method, Request};
use net::front::grpc::{Call, Outcome, Services, Status, Stream, StreamWaker};
use net::front::http::{HttpOutcome, HttpRequest, HttpResponse};
use net::front::parsers;

pub(super) fn heads() -> Vec<Vec<u8>> {
    [
        "GET /health?serializable=true HTTP/1.1\r\nHost: x\r\nAccept: */*\r\n\r\n",
        "POST http://h:1/v3/kv/put HTTP/1.1\r\nHost: x\r\nContent-Length: 7\r\nExpect: 100-continue\r\n\r\n{\"a\":1}",
        "GET / HTTP/1.0\r\nConnection: keep-alive, upgrade\r\n\r\nGET / HTTP/1.1\r\nHost: y\r\n\r\n",
    ]
    .map(|text| text.as_bytes().to_vec())
    .into()
}

/// A complete head stays complete whatever follows it, and is incomplete without its last byte.
pub(super) fn head(bytes: &[u8]) {
    if let Ok(Some(length)) = parsers::http_head(bytes) {
        assert_eq!(parsers::http_head(&bytes[..length]), Ok(Some(length)));
        assert_eq!(parsers::http_head(&bytes[..length - 1]), Ok(None));
    }
}

/// A service that accepts every path and is never called.
struct NullServices;

impl Services for NullServices {
    fn unary(&self, _: Call<'_>, _: bytes::Bytes) -> Outcome {
        Status::OK.into()
    }

    fn open_stream(&self, _: Call<'_>, _: StreamWaker) -> Result<Box<dyn Stream>, Status> {
        Err(Status::OK)
    }

    fn http(&self, _: HttpRequest) -> HttpOutcome {
        HttpResponse::not_found().into()
    }
}

pub(super) fn calls() -> Vec<Vec<u8>> {
    const TYPE: &str = "content-type\tapplication/grpc+proto";
    [
        format!("/etcdserverpb.KV/Range\n{TYPE}\ngrpc-timeout\t5S\ntoken\tabc.7\nhasleader\ttrue"),
        format!("/etcdserverpb.KV/Txn?x\n{TYPE}\ntrace-bin\tYWJj\ngrpc-encoding\tgzip\nhost\tx\nhost\ty"),
        format!("/etcdserverpb.KV\n{TYPE}\ngrpc-timeout\t99999999H\nauthorization\tBearer x"),
    ]
    .map(String::into_bytes)
    .into()
}

/// A path, followed by one line for each header: its name, a tab and its value.
pub(super) fn call(bytes: &[u8]) {
    let mut lines = bytes.split(|byte| *byte == b'\n');
    let path = lines.next().unwrap_or_default();
    let mut request = Request::builder().method(Method::POST).uri(path);
    for line in lines {
        let (name, value) = line.split_at(line.iter().position(|byte| *byte == b'\t').unwrap_or(line.len()));
        request = request.header(name, value.get(1..).unwrap_or_default());
    }
    // The HTTP/2 layer passes on only requests that can be built.
    if let Ok(request) = request.body(()) {
        let services = Arc::new(NullServices);
        let _ = parsers::grpc_head(&request.into_parts().0, &*services);
    }
}

pub(super) fn streams() -> Vec<Vec<u8>> {
    let gzipped = b"\x1f\x8b\x08\0\0\0\0\0\0\xff\xcbH\xcd\xc9\xc9\x07\0\x86\xa6\x106\x05\0\0\0";
    vec![
        b"\x05\0\0\0\0\0\x05hello\0\0\0\0\0\0\0\0\0\x03abc".to_vec(),
        [&[0x87, 1, 0, 0, 0, gzipped.len() as u8][..], gzipped, b"\0\0\0\0\x01x"].concat(),
    ]
}

/// A stream yields the same messages in any chunking. The first byte is the chunk size, and its top bit allows
/// compression.
pub(super) fn messages(bytes: &[u8]) {
    const MAX_BYTES: usize = 1000;
    let Some((mode, stream)) = bytes.split_first() else { return };
    let (is_compressed, size) = (mode & 0x80 != 0, usize::from(mode & 0x7f).max(1));
    let whole = parsers::grpc_messages([stream], is_compressed, MAX_BYTES);
    assert_eq!(parsers::grpc_messages(stream.chunks(size), is_compressed, MAX_BYTES), whole);
    assert!(whole.0.iter().all(|message| message.len() <= MAX_BYTES));
}
