//! Reads a server's metrics.

use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use net::dial;
use tokio_rustls::TlsConnector;

use crate::client::Target;

const TIMEOUT: Duration = Duration::from_secs(10);
/// More than the size of all metrics of a server.
const MAX_BYTES: usize = 64 << 20;

/// The body of `/metrics` of a server on this machine.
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
