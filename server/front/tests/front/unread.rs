//! Clients of the gateway that read nothing are let go once memory for answers is short, whatever they speak.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use front::grpc::{Frame, Status};
use front::http::{GatewayCodec, HttpResponse};
use front::loops::{Options, Protocols};
use http::Request;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use crate::client::Client;
use crate::echo::{Event, Server};

/// Asks for more messages than all buffers on the way can hold.
const FLOOD: &str = "#1000000\n";

/// A line is a request. Responses grow, so that the first turn alone leaves megabytes unsent: who holds little may stay.
pub(crate) struct Lines;

impl GatewayCodec for Lines {
    fn request(&mut self, input: &mut BytesMut, _: bool) -> Result<Option<Bytes>, Status> {
        let end = input.iter().position(|byte| *byte == b'\n');
        Ok(end.map(|end| input.split_to(end + 1).freeze().slice(..end)))
    }

    fn response(&mut self, message: &Frame) -> HttpResponse {
        HttpResponse::text(200, message.message().repeat(32))
    }

    fn end(&mut self, status: &Status) -> HttpResponse {
        HttpResponse::text(500, status.to_string())
    }
}

fn short_of_memory() -> Server {
    let adjust = |options: &mut Options| {
        options.unsent_bytes = 1;
        options.head_timeout = Duration::from_secs(3);
    };
    Server::with(adjust, Protocols::EVERYTHING)
}

async fn is_let_go(mut server: Server) {
    assert!(matches!(server.event().await, Event::Opened(_)));
    assert!(matches!(server.event().await, Event::Dropped));
}

async fn is_let_go_after(request: &[u8]) {
    let server = short_of_memory();
    let mut socket = TcpStream::connect(server.address).await.unwrap();
    socket.write_all(request).await.unwrap();
    is_let_go(server).await;
}

#[tokio::test]
async fn over_http_1() {
    let head = format!("POST /lines HTTP/1.1\r\nHost: h\r\nContent-Length: {}\r\n\r\n", FLOOD.len());
    is_let_go_after((head + FLOOD).as_bytes()).await;
}

#[tokio::test]
async fn over_a_websocket() {
    let head = "GET /lines HTTP/1.1\r\nHost: h\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
                Sec-WebSocket-Key: a2V5\r\nSec-WebSocket-Version: 13\r\n\r\n";
    // Text, under a mask that changes nothing.
    let frame = [0x81, 0x80 | FLOOD.len() as u8, 0, 0, 0, 0];
    is_let_go_after(&[head.as_bytes(), &frame, FLOOD.as_bytes()].concat()).await;
}

#[tokio::test]
async fn over_http_2() {
    let server = short_of_memory();
    let mut client = Client::open(server.address).await;
    let (_unread, mut sending) = client.begin(Request::post("http://h/lines").body(()).unwrap()).await;
    sending.send_data(FLOOD.into(), true).unwrap();
    is_let_go(server).await;
}
