//! Reads the server's metrics, and its memory use from them.

use std::io::{self, ErrorKind};
use std::net::TcpStream;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use tokio_rustls::TlsConnector;

use crate::client::Target;

const TIMEOUT: Duration = Duration::from_secs(10);
/// More than the size of all metrics of a server.
const MAX_BYTES: usize = 64 << 20;
const RESIDENT: &str = "process_resident_memory_bytes";

/// The resident memory of the first endpoint's process, or an error message.
pub(super) fn resident_bytes(target: &Target) -> Result<f64, String> {
    let page = match read_metrics(target) {
        // A port that serves only gRPC has no metrics.
        Err(error) if error.kind() == ErrorKind::InvalidData => String::new(),
        page => page.map_err(|error| format!("{}/metrics: {error}", target.name(0)))?,
    };
    text::metric_value(&page, RESIDENT)
        .ok_or_else(|| format!("{}/metrics has no {RESIDENT}", target.endpoint(0)))
}

/// The body of `/metrics` of a server on this machine.
#[doc(hidden)]
pub fn read_local_metrics(port: u16) -> io::Result<String> {
    read_metrics(&Target::local(port, None))
}

pub(crate) fn read_metrics(target: &Target) -> io::Result<String> {
    read_metrics_within(target, TIMEOUT)
}

pub(crate) fn read_metrics_within(target: &Target, timeout: Duration) -> io::Result<String> {
    let endpoint = target.endpoint(0);
    let stream = TcpStream::connect(&*dial::resolve(&endpoint.to_string())?)?;
    stream.set_nonblocking(true)?;
    let get = async {
        let stream = tokio::net::TcpStream::from_std(stream)?;
        let host = endpoint.to_string();
        let Some(config) = &target.tls else {
            return dial::http_get(stream, &host, "/metrics", MAX_BYTES).await;
        };
        let mut config = config.as_ref().clone();
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        let handshake = TlsConnector::from(Arc::new(config)).connect(target.server_name(0), stream);
        dial::http_get(handshake.await.map_err(io::Error::other)?, &host, "/metrics", MAX_BYTES).await
    };
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async { tokio::time::timeout(timeout, get).await })?
    };
    // The caller's thread may belong to another runtime.
    let page = thread::scope(|scope| scope.spawn(run).join()).expect("the request does not panic")?;
    Ok(String::from_utf8_lossy(page.body()).into_owned())
}
