//! The endpoints of the cluster, from `--endpoints` or from SRV records.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use net::discovery::{Address, ClientRecord, Resolver};
use rustls::ClientConfig;
use server_base::pflag::Flags;
use tokio::runtime::Handle;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tracing::{info, warn};

use super::tls::ClientTls;
use crate::proxy::Error;

pub(crate) const DIAL_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub(crate) struct Endpoint {
    /// As it was given.
    pub(crate) url: String,
    pub(crate) address: Address,
    pub(crate) priority: u16,
    pub(crate) weight: u16,
}

impl Endpoint {
    pub(crate) fn parse(url: &str) -> Result<Endpoint, String> {
        let address = Address::parse(url).map_err(|reason| format!("{url:?}: {reason}"))?;
        Ok(Endpoint { url: url.to_owned(), address, priority: 0, weight: 0 })
    }
}

/// Returns at least one endpoint. `tls` is called if discovered endpoints must be verified.
pub(crate) fn endpoints(
    flags: &Flags,
    runtime: &Handle,
    tls: impl FnOnce() -> Result<Arc<ClientConfig>, Error>,
) -> Result<Vec<Endpoint>, Error> {
    let listed = flags.list("endpoints").iter().map(|url| Endpoint::parse(url.trim()));
    let listed = listed.collect::<Result<Vec<_>, _>>().map_err(|reason| Error::flag("endpoints", reason))?;
    let domain = flags.text("discovery-srv");
    if !domain.is_empty() {
        let mut found = discover(flags, domain)?;
        if !flags.bool("insecure-discovery") {
            let tls = TlsConnector::from(tls()?);
            found.retain(|endpoint| runtime.block_on(is_verified(endpoint, domain, &tls)));
        }
        if !found.is_empty() {
            return Ok(found);
        }
        if !flags.is_changed("endpoints") {
            let reason =
                format!("no endpoint has a valid certificate for {domain}; see --insecure-discovery");
            return Err(Error::flag("discovery-srv", reason));
        }
    }
    if listed.is_empty() { Err(Error::flag("endpoints", "no endpoints found")) } else { Ok(listed) }
}

fn discover(flags: &Flags, domain: &str) -> Result<Vec<Endpoint>, Error> {
    let records = net::discovery::client_records(&resolver(flags)?, domain, flags.text("discovery-srv-name"))
        .map_err(|error| Error::flag("discovery-srv", error))?;
    let urls = serde_json::Value::from_iter(records.iter().map(|record| record.url.as_str())).to_string();
    info!(srv_server = domain, endpoints = urls.as_bytes(), "discovered cluster from SRV");
    let endpoint = |ClientRecord { url, priority, weight }| {
        // Without the root's dot the host is also found in the hosts file, and matches a certificate.
        let url = url.replace(".:", ":");
        let parsed = Endpoint::parse(&url).map_err(|reason| Error::flag("discovery-srv", reason))?;
        Ok(Endpoint { priority, weight, ..parsed })
    };
    records.into_iter().map(endpoint).collect()
}

fn resolver(flags: &Flags) -> Result<Resolver, Error> {
    let text = flags.text("discovery-srv-resolver");
    if text.is_empty() {
        return Ok(Resolver::from_system());
    }
    let server = text.parse().or_else(|_| text.parse::<IpAddr>().map(|ip| SocketAddr::new(ip, 53)));
    let server = server.map_err(|_| Error::flag("discovery-srv-resolver", "must be IP or IP:PORT"))?;
    Ok(Resolver::with_server(server, Vec::new()))
}

/// DNS records can be forged, so an endpoint needs a certificate for the domain that was queried.
async fn is_verified(endpoint: &Endpoint, domain: &str, tls: &TlsConnector) -> bool {
    let handshake = async {
        let stream = endpoint.address.place.connect().await?;
        tls.connect(net::tls::server_name(domain.trim_end_matches('.')), stream).await
    };
    let error = match endpoint.address.is_secure {
        Some(true) => match timeout(DIAL_TIMEOUT, handshake).await {
            Ok(Ok(_)) => return true,
            Ok(Err(error)) => ClientTls::error_text(&error),
            Err(_) => "i/o timeout".to_owned(),
        },
        _ => "it does not use TLS".to_owned(),
    };
    warn!(srv_server = domain, endpoint = endpoint.url, error, "failed to validate discovered endpoints");
    false
}
