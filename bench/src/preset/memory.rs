//! Reads the server's memory use from its metrics.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use rustls::{ClientConnection, StreamOwned};

use crate::client::Target;

const TIMEOUT: Duration = Duration::from_secs(10);
/// More than the size of all metrics of a server.
const MAX_BYTES: u64 = 64 << 20;
const RESIDENT: &str = "process_resident_memory_bytes ";

/// The resident memory of the first endpoint's process, or an error message.
pub(super) fn resident_bytes(target: &Target) -> Result<f64, String> {
    let endpoint = target.endpoint(0);
    let text = fetch(target).map_err(|error| format!("{}/metrics: {error}", target.name(0)))?;
    let line = text.lines().find_map(|line| line.strip_prefix(RESIDENT));
    line.and_then(|value| value.trim().parse().ok())
        .ok_or_else(|| format!("{endpoint}/metrics has no {}", RESIDENT.trim()))
}

fn fetch(target: &Target) -> std::io::Result<String> {
    let endpoint = target.endpoint(0);
    let stream = TcpStream::connect((endpoint.host.as_str(), endpoint.port))?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    match &target.tls {
        None => exchange(stream, &endpoint.to_string()),
        Some(config) => {
            let mut config = config.as_ref().clone();
            config.alpn_protocols = vec![b"http/1.1".to_vec()];
            let session = ClientConnection::new(Arc::new(config), target.server_name(0))
                .map_err(std::io::Error::other)?;
            exchange(StreamOwned::new(session, stream), &endpoint.to_string())
        }
    }
}

/// Uses HTTP/1.0, so that the body is not chunked and ends with the connection.
fn exchange(mut stream: impl Read + Write, host: &str) -> std::io::Result<String> {
    write!(stream, "GET /metrics HTTP/1.0\r\nHost: {host}\r\nConnection: close\r\n\r\n")?;
    stream.flush()?;
    let mut response = Vec::new();
    let read = stream.take(MAX_BYTES).read_to_end(&mut response);
    // A missing TLS close_notify is an error, but the body may still contain the metric.
    if response.is_empty() {
        read?;
    }
    Ok(String::from_utf8_lossy(&response).into_owned())
}
