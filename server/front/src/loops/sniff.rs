//! Telling gRPC from plain HTTP by a connection's first bytes.

use std::io;
use std::rc::Rc;

use bytes::BytesMut;
use tokio::io::AsyncReadExt;
use tokio::time::{Instant, timeout_at};

use crate::call::{EventLoop, OpenGuard, Options};
use crate::listener::IncomingConnection;
use crate::net::{NetStream, Origin};
use crate::tls::Admitted;
use crate::{http1, http2};

/// What an HTTP/2 client with prior knowledge sends first.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The head of the frame with its settings, without which it has not begun: h2 would wait for them for ever.
const SETTINGS_HEAD: usize = 9;

/// Room for a usual request of HTTP/1.1. Those who begin and don't go on cost no more.
const FIRST_BYTES: usize = 1 << 10;

/// Serves one connection to its end.
pub(crate) async fn serve(event_loop: Rc<EventLoop>, arrival: IncomingConnection, guard: OpenGuard) {
    let serves = arrival.serves;
    let head_timeout = event_loop.options.head_timeout;
    let Some(Admitted { wire, common_name }) = arrival.open(head_timeout).await else { return };
    let deadline = Instant::now() + head_timeout;
    let (wire, first) = match timeout_at(deadline, begin(wire, &event_loop.options)).await {
        Ok(Ok(begun)) => begun,
        Ok(Err(error)) => return tracing::debug!(%error, "connection ended before it began"),
        Err(_) => return tracing::debug!("connection said nothing in time"),
    };
    let address = wire.peer_addr().map(|caller| caller.ip().to_canonical());
    let place = event_loop.options.tracer.as_ref().and_then(|_| wire.place());
    let origin = Origin { serves, secure: matches!(wire, NetStream::Tls(_)), common_name, address, place };
    if is_preface(&first) {
        if serves.grpc {
            Box::pin(http2::serve(event_loop, wire, first, deadline, origin)).await;
        }
    } else if serves.http {
        Box::pin(http1::serve(event_loop, wire, first, deadline, origin)).await;
    }
    drop(guard);
}

fn is_preface(first: &[u8]) -> bool {
    first.starts_with(&PREFACE[..first.len().min(PREFACE.len())])
}

/// Reads until the first bytes differ from the preface, or are it and the beginning of what has to follow.
async fn begin(mut wire: NetStream, options: &Options) -> io::Result<(NetStream, BytesMut)> {
    // Who says nothing gets no buffer either.
    wire.readable().await?;
    let mut first = BytesMut::with_capacity(FIRST_BYTES);
    loop {
        if wire.read_buf(&mut first).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if first.len() >= PREFACE.len() + SETTINGS_HEAD || !is_preface(&first) {
            break;
        }
    }
    if is_preface(&first) {
        wire.set_user_timeout(options.keepalive_timeout)?;
    }
    Ok((wire, first))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use socket2::SockRef;

    use super::*;
    use crate::net::{Accepted, LONGEST_USER_TIMEOUT};

    #[tokio::test]
    async fn the_kernel_looks_for_clients_that_have_vanished() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let second = Duration::from_secs(1);
        let preface = [PREFACE, b"\0\0\0\x04\0\0\0\0\0"].concat();
        for (first, timeout, expected) in [
            (&preface[..], 7 * second, Some(7 * second)),
            (&preface[..], Duration::MAX, Some(LONGEST_USER_TIMEOUT)),
            (&b"GET / HTTP/1.1\r\n\r\n"[..], 7 * second, None),
        ] {
            let mut client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            std::io::Write::write_all(&mut client, first).unwrap();
            let options = Options { keepalive_timeout: timeout, ..Options::default() };
            let socket = Accepted::Tcp(listener.accept().await.unwrap().0.into_std().unwrap());
            let (wire, read) = begin(NetStream::open(socket).unwrap(), &options).await.unwrap();
            assert_eq!(read, first);
            let socket = SockRef::from(&wire);
            assert!(socket.tcp_nodelay().unwrap());
            assert!(socket.keepalive().unwrap());
            assert_eq!(socket.tcp_keepalive_time().unwrap(), 30 * second);
            assert_eq!(socket.tcp_keepalive_interval().unwrap(), 30 * second);
            assert_eq!(socket.tcp_user_timeout().unwrap(), expected);
        }
    }
}
