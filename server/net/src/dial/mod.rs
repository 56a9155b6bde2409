//! TCP connections to a host that has several addresses, of which some may not respond ("Happy Eyeballs", RFC 8305).
//!
//! The attempts overlap: the next one starts when an earlier one fails, or after 300 ms. The first connection wins.

mod lookup;

use std::error::Error as _;
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use http_body_util::{BodyExt, Empty, LengthLimitError, Limited};
use hyper::body::Bytes;
use hyper::{Request, Response, header};
use hyper_util::rt::TokioIo;
pub use lookup::{ResolvConf, is_unknown_host, lookup_host, lookups, resolve};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The same as in Go's dialer.
const ATTEMPT_DELAY: Duration = Duration::from_millis(300);

/// Resolves `host:port` and connects to it.
///
/// # Errors
/// If the name does not resolve, or as for [`connect_any`].
pub async fn connect(authority: &str) -> io::Result<TcpStream> {
    connect_any(lookup_host(authority).await?, TcpStream::connect).await
}

/// Calls `connect` for the addresses until one attempt succeeds, and cancels the other attempts.
///
/// # Errors
/// If all attempts fail. As in Go, the error is that of the first address.
pub async fn connect_any<T, F: Future<Output = io::Result<T>>>(
    addresses: impl IntoIterator<Item = SocketAddr>,
    mut connect: impl FnMut(SocketAddr) -> F,
) -> io::Result<T> {
    let mut waiting = alternate_families(addresses).into_iter().enumerate();
    let mut attempts = Vec::new();
    let mut first_error = io::Error::other("no suitable address found");
    loop {
        attempts.extend(waiting.next().map(|(number, address)| (number, Box::pin(connect(address)))));
        if attempts.is_empty() {
            return Err(first_error);
        }
        let finished = match waiting.len() {
            0 => Ok(next_finished(&mut attempts).await),
            _ => timeout(ATTEMPT_DELAY, next_finished(&mut attempts)).await,
        };
        match finished {
            Ok((_, Ok(connection))) => return Ok(connection),
            Ok((0, Err(error))) => first_error = error,
            Ok((_, Err(_))) | Err(_) => {}
        }
    }
}

/// Waits for any attempt to finish, and removes it. Returns its number and result.
async fn next_finished<F: Future>(attempts: &mut Vec<(usize, Pin<Box<F>>)>) -> (usize, F::Output) {
    poll_fn(|context| {
        for at in 0..attempts.len() {
            if let Poll::Ready(result) = attempts[at].1.as_mut().poll(context) {
                return Poll::Ready((attempts.remove(at).0, result));
            }
        }
        Poll::Pending
    })
    .await
}

/// Keeps the resolver's order within IPv4 and within IPv6, so that an unreachable family costs only one delay.
fn alternate_families(addresses: impl IntoIterator<Item = SocketAddr>) -> Vec<SocketAddr> {
    let mut ordered: Vec<_> = addresses.into_iter().collect();
    for at in 1..ordered.len() {
        let previous = ordered[at - 1].is_ipv4();
        if let Some(other) = ordered[at..].iter().position(|address| address.is_ipv4() != previous) {
            ordered[at..=at + other].rotate_right(1);
        }
    }
    ordered
}

/// One HTTP/1.1 `GET`. The caller opens the connection, with TLS if it wants, and sets the timeout.
///
/// Returns the response whatever its status. Redirects are not followed.
///
/// # Errors
/// `InvalidData` if the server sends no HTTP response, and `FileTooLarge` if the body is longer than `max_body_bytes`.
pub async fn http_get(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    host: &str,
    path: &str,
    max_body_bytes: usize,
) -> io::Result<Response<Bytes>> {
    let request = Request::get(path).header(header::HOST, host).body(Empty::<Bytes>::new());
    let request = request.map_err(io::Error::other)?;
    let handshake = hyper::client::conn::http1::handshake(TokioIo::new(stream));
    let (mut sender, connection) = handshake.await.map_err(io::Error::other)?;
    tokio::spawn(connection);
    let (head, body) = sender.send_request(request).await.map_err(no_response)?.into_parts();
    match Limited::new(body, max_body_bytes).collect().await {
        Ok(body) => Ok(Response::from_parts(head, body.to_bytes())),
        Err(error) if error.is::<LengthLimitError>() => Err(io::Error::new(ErrorKind::FileTooLarge, error)),
        Err(error) => Err(io::Error::other(error)),
    }
}

/// Reports the connection's own error if there is one, such as a TLS alert.
fn no_response(error: hyper::Error) -> io::Error {
    match std::iter::successors(error.source(), |&cause| cause.source()).find(|cause| cause.is::<io::Error>())
    {
        Some(cause) => io::Error::other(cause.to_string()),
        None => io::Error::new(ErrorKind::InvalidData, error),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    const SILENT: u16 = 1;
    const REFUSES: u16 = 2;
    const ACCEPTS: u16 = 3;
    const FAILS_LATE: u16 = 4;

    /// No socket is opened: the port selects the outcome. Returns the result and the addresses that were tried.
    async fn dial(addresses: &str) -> (Result<String, String>, String) {
        let tried = RefCell::new(Vec::new());
        let attempt = async |address: SocketAddr| {
            tried.borrow_mut().push(address.to_string());
            match address.port() {
                SILENT => std::future::pending().await,
                ACCEPTS => return Ok(address.to_string()),
                FAILS_LATE => tokio::time::sleep(2 * ATTEMPT_DELAY).await,
                port => assert_eq!(port, REFUSES),
            }
            Err(io::Error::other(address.to_string()))
        };
        let addresses = addresses.split_whitespace().map(|address| address.parse().unwrap());
        let result = timeout(Duration::from_secs(60), connect_any(addresses, &attempt)).await.unwrap();
        (result.map_err(|error| error.to_string()), tried.take().join(" "))
    }

    #[tokio::test]
    async fn a_silent_address_does_not_block_the_others() {
        for (addresses, tried) in [
            ("[::1]:1 [::2]:1 127.0.0.1:3", "[::1]:1 127.0.0.1:3"),
            ("127.0.0.2:1 127.0.0.3:2 127.0.0.1:3", "127.0.0.2:1 127.0.0.3:2 127.0.0.1:3"),
            ("127.0.0.1:3 [::1]:3", "127.0.0.1:3"),
        ] {
            assert_eq!(dial(addresses).await, (Ok("127.0.0.1:3".to_owned()), tried.to_owned()));
        }
    }

    #[tokio::test]
    async fn the_error_is_that_of_the_first_address() {
        assert_eq!(dial("[::1]:4 127.0.0.1:2").await.0.unwrap_err(), "[::1]:4");
        assert_eq!(dial("[::1]:2 127.0.0.1:2").await.0.unwrap_err(), "[::1]:2");
        assert_eq!(dial("").await.0.unwrap_err(), "no suitable address found");
    }

    #[tokio::test]
    async fn reads_each_framing_up_to_the_limit() {
        const REQUEST: &[u8] = b"GET /p HTTP/1.1\r\nhost: h:1\r\n\r\n";
        for (response, expected) in [
            ("HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nabc", Ok(200)),
            ("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n", Ok(200)),
            ("HTTP/1.0 302 Found\r\nLocation: /q\r\n\r\nabc", Ok(302)),
            ("HTTP/1.0 200 OK\r\n\r\nabcd", Err(ErrorKind::FileTooLarge)),
            ("HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nab", Err(ErrorKind::Other)),
            ("nonsense", Err(ErrorKind::InvalidData)),
            ("", Err(ErrorKind::InvalidData)),
        ] {
            let (client, mut server) = tokio::io::duplex(1024);
            let respond = async move {
                let mut request = [0; REQUEST.len()];
                server.read_exact(&mut request).await.unwrap();
                assert_eq!(request, REQUEST);
                server.write_all(response.as_bytes()).await.unwrap();
            };
            let (page, ()) = tokio::join!(http_get(client, "h:1", "/p", 3), respond);
            let found =
                page.map(|page| (page.status().as_u16(), page.into_body())).map_err(|error| error.kind());
            assert_eq!(found, expected.map(|status| (status, "abc".into())), "{response}");
        }
    }
}
