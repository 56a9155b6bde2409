//! The metrics endpoint.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::{io, thread};

use bench::measure::{Error, Result};
use net::front::http::HttpResponse;
use net::front::loops::{Listener, Protocols, Security};

use super::metrics::Metrics;

/// Serves on a background thread until the process exits. Returns the bound address.
pub(super) fn listen(address: &str, metrics: Arc<Metrics>) -> Result<SocketAddr> {
    let error_text = |error: io::Error| {
        Error::Usage(format!(
            "--listen {address}: {error}: give an address of this machine and a free port, as 127.0.0.1:9470"
        ))
    };
    let socket = TcpListener::bind(address).map_err(error_text)?;
    let bound = socket.local_addr().map_err(error_text)?;
    let listener = Listener { socket: socket.into(), serves: Protocols::HTTP, security: Security::Plain };
    let server = peers::serve_pages(listener, Arc::new(move |method, path| respond(&metrics, method, path)));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(error_text)?;
    thread::Builder::new()
        .name("serve".to_owned())
        .spawn(move || runtime.block_on(server))
        .map_err(error_text)?;
    Ok(bound)
}

fn respond(metrics: &Metrics, method: &str, path: &str) -> HttpResponse {
    let (status, content_type, body) = match (method, path) {
        ("GET" | "HEAD", "/metrics") => (200, prometheus::TEXT_FORMAT, metrics.text()),
        ("GET" | "HEAD", _) => (404, "text/plain", b"metrics are at /metrics\n".to_vec()),
        _ => (405, "text/plain", b"only GET\n".to_vec()),
    };
    HttpResponse { content_type: content_type.into(), ..HttpResponse::text(status, body) }
}
