//! Frames on a plain socket, for what the h2 client cannot send or does not show.

use std::io::{Read, Write};
use std::net::TcpStream;

use net::http2::frame::{self, HEADER_BYTES, Header, PREFACE, flag, kind};
use net::http2::hpack::write_literal;

use crate::echo::Server;

pub(crate) fn connect(server: &Server) -> TcpStream {
    let mut socket = TcpStream::connect(server.address).expect("a connection");
    socket.set_read_timeout(Some(harness::test_support::TIMEOUT)).expect("an option");
    socket.set_nodelay(true).expect("an option");
    let mut wire = PREFACE.to_vec();
    frame::write_settings(&[], &mut wire);
    socket.write_all(&wire).expect("open");
    socket
}

/// The headers of a gRPC call, without `:authority`.
pub(crate) fn fields(path: &str) -> [(&str, &str); 4] {
    [(":method", "POST"), (":scheme", "http"), (":path", path), ("content-type", "application/grpc")]
}

/// A header block that leaves the dynamic table alone.
pub(crate) fn literals(fields: &[(&str, &str)]) -> Vec<u8> {
    let mut block = Vec::new();
    fields.iter().for_each(|(name, value)| write_literal(name.as_bytes(), value.as_bytes(), &mut block));
    block
}

/// The frames of a unary call.
pub(crate) fn call(stream: u32, path: &str, message: &[u8]) -> Vec<u8> {
    call_with(stream, &literals(&fields(path)), message)
}

pub(crate) fn call_with(stream: u32, block: &[u8], message: &[u8]) -> Vec<u8> {
    let mut wire = Vec::new();
    frame::write(kind::HEADERS, flag::END_HEADERS, stream, block, &mut wire);
    frame::write(kind::DATA, flag::END_STREAM, stream, &crate::client::frame(message), &mut wire);
    wire
}

/// `None` after the server has closed.
pub(crate) fn next_frame(socket: &mut impl Read) -> Option<(Header, Vec<u8>)> {
    let mut header = [0; HEADER_BYTES];
    socket.read_exact(&mut header).ok()?;
    let header = Header::decode(&header);
    let mut payload = vec![0; header.length];
    socket.read_exact(&mut payload).ok()?;
    Some((header, payload))
}

/// The stream and the message of the next DATA frame. No stream may be reset before it.
pub(crate) fn next_message(socket: &mut impl Read) -> (u32, Vec<u8>) {
    loop {
        let (header, payload) = next_frame(socket).expect("a response");
        assert_ne!(header.kind, kind::RST_STREAM, "stream {}: {payload:?}", header.stream);
        if header.kind == kind::DATA {
            return (header.stream, payload[5..].to_vec());
        }
    }
}
