//! Opens a new connection on its loop, and detects HTTP/2 or HTTP/1.1 from its first bytes.

use std::io;
use std::rc::Rc;

use bytes::BytesMut;
use tokio::io::AsyncReadExt;

use crate::front::call::{ConnectionGuard, EventLoop, HttpContext, Wait};
use crate::front::listener::IncomingConnection;
use crate::front::net::{NetStream, Origin};
use crate::front::tls::Established;
use crate::front::{http1, http2};
use crate::http2::frame::{HEADER_BYTES, PREFACE};

/// Enough for a typical HTTP/1.1 request, and small so that stalled connections cost little memory.
const FIRST_BYTES: usize = 1 << 10;

pub(super) async fn serve(event_loop: Rc<EventLoop>, incoming: IncomingConnection, guard: ConnectionGuard) {
    let serves = incoming.serves;
    let head_timeout = event_loop.options.head_timeout;
    let next_deadline = || tokio::time::Instant::now() + head_timeout;
    let deadline = next_deadline();
    let opened =
        event_loop.outside_of_batches(incoming.open(event_loop.shortage_after(deadline, Wait::Head))).await;
    let Some(Established { stream, common_name }) = opened else { return };
    let deadline = next_deadline();
    let (stream, first) =
        match event_loop.timeout_if_short(deadline, Wait::Head, read_first_bytes(stream)).await {
            Some(Ok(sniffed)) => sniffed,
            Some(Err(error)) => return tracing::debug!(%error, "connection closed before its first request"),
            None => return tracing::debug!("timed out waiting for the first bytes of a connection"),
        };
    let deadline = next_deadline();
    let address = stream.peer_addr().map(|peer| (peer.ip().to_canonical(), peer.port()).into());
    let local_address = event_loop.options.tracer.as_ref().and_then(|_| stream.local_address());
    let origin =
        Origin { serves, secure: matches!(stream, NetStream::Tls(_)), common_name, address, local_address };
    if is_preface(&first) {
        if serves.grpc {
            Box::pin(http2::serve(event_loop, guard, stream, first, deadline, origin)).await;
        }
    } else if serves.http {
        Box::pin(http1::serve(HttpContext::new(event_loop, origin), guard, stream, first, deadline)).await;
    }
}

fn is_preface(first: &[u8]) -> bool {
    first.starts_with(&PREFACE[..first.len().min(PREFACE.len())])
}

/// Reads until the bytes differ from the HTTP/2 preface, or include it and the header of the client's SETTINGS frame.
/// A client that stalls before that costs no HTTP/2 state.
async fn read_first_bytes(mut stream: NetStream) -> io::Result<(NetStream, BytesMut)> {
    // Allocate no buffer for a client that sends nothing.
    stream.readable().await?;
    let mut first = BytesMut::with_capacity(FIRST_BYTES);
    loop {
        if stream.read_buf(&mut first).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if first.len() >= PREFACE.len() + HEADER_BYTES || !is_preface(&first) {
            break;
        }
    }
    Ok((stream, first))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use socket2::SockRef;

    use super::*;
    use crate::front::net::Accepted;

    /// A user timeout would reset a client that pauses its reading.
    #[tokio::test]
    async fn sets_tcp_keepalive_and_no_user_timeout() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let second = Duration::from_secs(1);
        let preface = [PREFACE, b"\0\0\0\x04\0\0\0\0\0"].concat();
        for first in [&preface[..], b"GET / HTTP/1.1\r\n\r\n"] {
            let mut client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            std::io::Write::write_all(&mut client, first).unwrap();
            let socket = Accepted::Tcp(listener.accept().await.unwrap().0.into_std().unwrap());
            let (stream, read) = read_first_bytes(NetStream::open(socket).unwrap()).await.unwrap();
            assert_eq!(read, first);
            let socket = SockRef::from(&stream);
            assert!(socket.tcp_nodelay().unwrap());
            assert!(socket.keepalive().unwrap());
            assert_eq!(socket.tcp_keepalive_time().unwrap(), 30 * second);
            assert_eq!(socket.tcp_keepalive_interval().unwrap(), 30 * second);
            assert_eq!(socket.tcp_user_timeout().unwrap(), None);
        }
    }
}
