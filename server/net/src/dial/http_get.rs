//! One HTTP/1.1 `GET`. The caller opens the connection, with TLS if it wants, and sets the timeout.

use std::error::Error as _;
use std::io::{self, ErrorKind};

use http_body_util::{BodyExt, Empty, LengthLimitError, Limited};
use hyper::body::Bytes;
use hyper::{Request, Response, header};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};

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
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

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
