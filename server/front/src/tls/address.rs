//! Verifies a peer's IP address against the subject alternative names of its certificate.

use std::net::IpAddr;

use ::tls::Certificate;

use super::TlsError;

/// Accepts a certificate without such names. DNS names are resolved forward only, so a wildcard never matches.
pub(super) async fn check(certificate: &Certificate<'_>, peer: IpAddr) -> Result<(), TlsError> {
    let peer = peer.to_canonical();
    let (addresses, hosts) = (&certificate.addresses, &certificate.hosts);
    if addresses.is_empty() && hosts.is_empty() || addresses.contains(&peer) {
        return Ok(());
    }
    if hosts.is_empty() {
        let valid = addresses.iter().map(IpAddr::to_string).collect::<Vec<_>>().join(", ");
        return Err(TlsError(format!("x509: certificate is valid for {valid}, not {peer}")));
    }
    for host in hosts.iter().filter(|host| !host.starts_with("*.")) {
        let found = tokio::net::lookup_host((host.as_str(), 0)).await;
        if found.is_ok_and(|mut found| found.any(|found| found.ip().to_canonical() == peer)) {
            return Ok(());
        }
    }
    Err(TlsError(format!("tls: {:?} does not match any of DNSNames {hosts:?}", peer.to_string())))
}
