//! `GET` on a client endpoint, over HTTP/1.1 and with the command's TLS settings.

use std::sync::Arc;
use std::time::Duration;

use net::discovery::{Address, Stream, Target};
use tokio::io::AsyncReadExt;
use tokio_rustls::TlsConnector;

use crate::ctl::client::Client;

/// etcd's metrics take less than 1 MiB.
const MAX_BODY_BYTES: usize = 16 << 20;

pub(crate) struct Page {
    pub(crate) text: String,
    /// The server's time in milliseconds, rounded down to a second.
    pub(super) date_ms: Option<i64>,
}

type Error = Box<dyn std::error::Error + Send + Sync>;

/// Fails unless the status is 200. Redirects are not followed.
pub(crate) async fn http_get(client: &Client, path: &str) -> Result<Page, Error> {
    let address = Address::parse(&client.endpoints()[0])?;
    let stream = connect(client, &address).await?;
    let host = match &address.place {
        Target::Host(authority) => authority,
        Target::Socket(_) => "localhost",
    };
    let (head, body) = net::dial::http_get(stream, host, path, MAX_BODY_BYTES).await?.into_parts();
    if head.status != 200 {
        return Err(format!("HTTP status {}", head.status).into());
    }
    let date = head.headers.get("date").and_then(|date| date.to_str().ok());
    let date = date.and_then(|date| chrono::DateTime::parse_from_rfc2822(date).ok());
    let text = String::from_utf8_lossy(&body).into_owned();
    Ok(Page { text, date_ms: date.map(|date| date.timestamp_millis()) })
}

/// Whether the endpoint closes a connection on which nothing was sent, which wrong TLS flags cannot cause.
pub(super) async fn closes_at_once(endpoint: &str) -> bool {
    let Ok(address) = Address::parse(endpoint) else { return false };
    let read = async { address.place.connect().await.ok()?.read_u8().await.err() };
    matches!(tokio::time::timeout(Duration::from_secs(1), read).await, Ok(Some(_)))
}

async fn connect(client: &Client, address: &Address) -> Result<Box<dyn Stream>, Error> {
    let (dialer, stream) = (&client.dialer, address.place.connect().await?);
    let Some(config) = dialer.tls(address, address)? else { return Ok(stream) };
    let mut config = Arc::unwrap_or_clone(config);
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Box::new(TlsConnector::from(Arc::new(config)).connect(dialer.server_name(address), stream).await?))
}
