//! Gateway clients that do not read are disconnected when unsent bytes exceed the limit, on every transport.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use harness::test_support::http::Connection;
use http::Request;
use net::front::grpc::{Frame, Status};
use net::front::http::{GatewayCodec, HttpResponse};
use net::front::loops::{Options, Protocols};

use crate::client::Client;
use crate::echo::{Event, Server};

/// Requests more messages than all buffers together can hold.
const FLOOD: &str = "#1000000\n";

/// Each line is a request. Responses are enlarged so that the first iteration leaves megabytes unsent, because a client
/// with a small backlog is not disconnected.
pub(crate) struct Lines;

impl GatewayCodec for Lines {
    fn request(&mut self, input: &mut BytesMut, _: bool) -> Result<Option<Bytes>, Status> {
        let end = input.iter().position(|byte| *byte == b'\n');
        Ok(end.map(|end| input.split_to(end + 1).freeze().slice(..end)))
    }

    fn response(&mut self, message: &Frame) -> HttpResponse {
        HttpResponse::text(200, message.message().repeat(32))
    }

    fn response_head(&mut self, _: usize) -> Option<HttpResponse> {
        Some(HttpResponse::text(200, ""))
    }

    fn response_piece(&mut self, piece: &[u8]) -> Result<Bytes, Status> {
        Ok([b"<", piece, b">"].concat().into())
    }

    fn end(&mut self, status: &Status) -> HttpResponse {
        HttpResponse::text(500, status.to_string())
    }
}

fn server_over_unsent_limit() -> Server {
    let adjust = |options: &mut Options| {
        options.unsent_bytes = 1;
        // This also limits the time between connecting and sending the request.
        options.head_timeout = Duration::from_secs(3);
    };
    Server::with(adjust, Protocols::EVERYTHING)
}

async fn assert_disconnected(mut server: Server) {
    assert!(matches!(server.event().await, Event::Opened(_)));
    assert!(matches!(server.event().await, Event::Dropped));
}

async fn assert_disconnected_after(request: &[u8]) {
    let server = server_over_unsent_limit();
    let mut connection = Connection::open(server.address).unwrap();
    connection.send(request).unwrap();
    assert_disconnected(server).await;
}

mod timed {
    use super::*;

    #[tokio::test]
    #[ignore = "timed: run by .ci/run timed"]
    async fn over_http_1() {
        let head = format!("POST /lines HTTP/1.1\r\nHost: h\r\nContent-Length: {}\r\n\r\n", FLOOD.len());
        assert_disconnected_after((head + FLOOD).as_bytes()).await;
    }

    #[tokio::test]
    #[ignore = "timed: run by .ci/run timed"]
    async fn over_a_websocket() {
        let head = "GET /lines HTTP/1.1\r\nHost: h\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
                    Sec-WebSocket-Key: a2V5\r\nSec-WebSocket-Version: 13\r\n\r\n";
        // A text frame with an all-zero mask.
        let frame = [0x81, 0x80 | FLOOD.len() as u8, 0, 0, 0, 0];
        assert_disconnected_after(&[head.as_bytes(), &frame, FLOOD.as_bytes()].concat()).await;
    }

    #[tokio::test]
    #[ignore = "timed: run by .ci/run timed"]
    async fn over_http_2() {
        let server = server_over_unsent_limit();
        let mut client = Client::open(server.address).await;
        let (_unread, mut sending) = client.begin(Request::post("http://h/lines").body(()).unwrap()).await;
        sending.send_data(FLOOD.into(), true).unwrap();
        assert_disconnected(server).await;
    }
}
