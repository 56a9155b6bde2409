//! How response messages are cut into DATA frames. Some clients decode one message per frame, as etcd sends them.

use std::io::Write;
use std::net::TcpStream;

use bytes::{BufMut, Bytes, BytesMut};
use net::front::grpc::Frame;
use net::http2::frame::{self, DEFAULT_FRAME_BYTES, flag, kind, setting};

use crate::echo::Server;
use crate::{client, raw};

const WATCH: &str = "/etcdserverpb.Watch/Watch";
const LARGE_WINDOW: u32 = 1 << 30;

/// Opens stream 1, and sends `requests` on it.
fn open_watch(server: &Server, initial_window: u32, user_agent: &str, requests: &[u8]) -> TcpStream {
    let (mut socket, mut wire) = (raw::connect(server), Vec::new());
    frame::write_settings(&[(setting::INITIAL_WINDOW_SIZE, initial_window)], &mut wire);
    frame::write_u32(kind::WINDOW_UPDATE, 0, LARGE_WINDOW, &mut wire);
    let block = [raw::literals(&raw::fields(WATCH)), raw::literals(&[("user-agent", user_agent)])].concat();
    frame::write(kind::HEADERS, flag::END_HEADERS, 1, &block, &mut wire);
    frame::write(kind::DATA, 0, 1, requests, &mut wire);
    socket.write_all(&wire).unwrap();
    socket
}

/// Waits for the response headers, which come with the first message, and lets the server send 1 MiB more.
fn open_window(socket: &mut TcpStream) {
    while raw::next_frame(socket).unwrap().0.kind != kind::HEADERS {}
    let mut wire = Vec::new();
    frame::write_u32(kind::WINDOW_UPDATE, 1, 1 << 20, &mut wire);
    socket.write_all(&wire).unwrap();
}

/// Both for messages that are sent at once, and for those that wait for the stream's window.
#[tokio::test]
async fn a_message_begins_a_frame_and_is_split_only_by_the_frame_size() {
    // The bytes of its own that a message has, and those that it shares with other streams.
    let parts =
        [(0, 0), (1, 0), (9, 90), (9, 5000), (5000, 9), (5000, 5000), (9, 16_370), (9, 16_371), (9, 40_000)];
    for initial_window in [LARGE_WINDOW, 0] {
        let mut server = Server::start();
        let mut socket = open_watch(&server, initial_window, "gun", &client::frame(b"hold"));
        server.event().await;
        let id = server.held().await;

        let (mut batch, mut arena, mut expected) = (server.completions.batch(), BytesMut::new(), Vec::new());
        for (own, shared) in parts.into_iter().chain(parts.into_iter().rev()) {
            let mut message = Frame::build(&mut arena);
            message.buffer().put_bytes(b'o', own);
            let message = message.finish_with(Bytes::from(vec![b's'; shared]));
            expected
                .extend(client::frame(&message.message()).chunks(DEFAULT_FRAME_BYTES).map(<[u8]>::to_vec));
            batch.push(id, Ok(message));
        }
        batch.flush();
        open_window(&mut socket);
        for expected in expected {
            let (header, payload) = raw::next_frame(&mut socket).unwrap();
            assert_eq!((header.kind, payload.len()), (kind::DATA, expected.len()), "window {initial_window}");
            assert!(payload == expected);
        }
    }
}

/// tonic closes a connection on which many small frames are unread.
#[tokio::test]
async fn the_messages_for_tonic_share_frames() {
    const MESSAGES: usize = 1000;
    let server = Server::start();
    let requests = client::frame(b"x").repeat(MESSAGES);
    let mut socket = open_watch(&server, 0, "app/1 tonic/0.14.2", &requests);
    let labels = r#"{grpc_method="Watch",grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream"}"#;
    server.wait_for_metric(&format!("grpc_server_msg_sent_total{labels}"), MESSAGES as u64).await;
    open_window(&mut socket);
    assert!(raw::next_frame(&mut socket).unwrap().1 == requests);
}
