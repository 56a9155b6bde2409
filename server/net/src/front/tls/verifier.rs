//! Verifies client certificates: signed by a trusted CA, valid for client authentication, not revoked, and with an
//! allowed name.

use std::cell::Cell;
use std::collections::HashSet;
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, ProtocolVersion, SignatureScheme,
};

use super::trust::Rules;
use super::{AllowedNames, TlsError, invalid_server_name};
use crate::dial;
use crate::front::net::NetStream;
use crate::tls::{
    ParsedCertificate, PresentedChain, Rejection, Side, TrustAnchors, offered_schemes,
    verify_handshake_signature,
};

tokio::task_local! {
    /// Why the verifier has rejected the client of this handshake. rustls derives the alert from the verifier's error,
    /// and its errors for the alerts that Go sends have no room for a text.
    static REASON: Cell<Option<String>>;
}

/// Runs a handshake. If the verifier rejects the client, the error is the verifier's reason.
pub(super) async fn with_reason<T>(handshake: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let explained =
        async { handshake.await.map_err(|error| REASON.with(Cell::take).map_or(error, io::Error::other)) };
    REASON.scope(Cell::new(None), explained).await
}

/// Reads the trusted CAs, or the system's roots without a file. As in etcd, an empty list trusts nobody.
pub(super) fn read_cas(files: &[PathBuf]) -> Result<Arc<TrustAnchors>, TlsError> {
    Ok(Arc::new(match files.first() {
        Some(path) => TrustAnchors::new(crate::tls::certificates(&crate::tls::read(path)?)?)
            .map_err(|error| TlsError(format!("{}: {error}", path.display())))?,
        None => TrustAnchors::skipping_malformed(crate::tls::system_roots()),
    }))
}

/// Verifies client certificates during the handshake.
#[derive(Clone, Debug)]
pub(super) struct Verifier {
    rules: Rules,
    allowed: AllowedNames,
    restores_server_name: bool,
}

impl Verifier {
    pub(super) fn new(rules: Rules, allowed: AllowedNames) -> Verifier {
        Verifier { rules, allowed, restores_server_name: false }
    }

    /// The same verifier for the handshakes of `invalid_server_name`.
    pub(super) fn restoring_server_name(&self) -> Verifier {
        Verifier { restores_server_name: true, ..self.clone() }
    }
}

impl AllowedNames {
    /// Checks the names of a client or server certificate. The error text is etcd's.
    pub(super) fn check(&self, certificate: &ParsedCertificate<'_>) -> Result<(), TlsError> {
        let is_allowed = match self {
            AllowedNames::Anyone => true,
            AllowedNames::CommonNames(names) => names.iter().any(|name| name == certificate.common_name()),
            AllowedNames::Hostnames(names) => {
                names.iter().any(|name| certificate.verify_hostname(name).is_ok())
            }
        };
        if is_allowed { Ok(()) } else { Err(TlsError("client certificate authentication failed".to_owned())) }
    }
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.rules.cas.subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let untrusted =
            |why: Rejection| reject(why.alert(), format!("tls: failed to verify certificate: {why}"));
        let bad_certificate = |reason| reject(CertificateError::BadEncoding.into(), reason);
        let chain = PresentedChain::parse(end_entity, intermediates).map_err(untrusted)?;
        self.rules.cas.verify(&chain, Side::Client, now).map_err(untrusted)?;
        self.allowed.check(chain.leaf()).map_err(|error| bad_certificate(error.0))?;
        self.rules.check_revocation(&chain).map_err(|error| bad_certificate(error.0))?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        transcript: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let transcript = match self.restores_server_name {
            true => invalid_server_name::restore(transcript),
            false => transcript.into(),
        };
        verify_handshake_signature(ProtocolVersion::TLSv1_2, &transcript, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_handshake_signature(ProtocolVersion::TLSv1_3, message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        offered_schemes()
    }
}

/// Returns `alert`, and keeps `reason` for [`with_reason`].
fn reject(alert: Error, reason: String) -> Error {
    let _ = REASON.try_with(|kept| kept.set(Some(reason)));
    alert
}

/// The certificate that the other side presented in the handshake.
#[derive(Clone, Debug)]
pub struct PeerCertificate(CertificateDer<'static>);

impl PeerCertificate {
    /// Returns `None` if the connection has no such certificate.
    pub fn from_stream(socket: &NetStream) -> Option<PeerCertificate> {
        let NetStream::Tls(stream) = socket else { return None };
        stream.get_ref().1.peer_certificates()?.first().cloned().map(PeerCertificate)
    }

    /// Whether the certificate is valid for a host name or an IP address.
    pub fn is_valid_for(&self, host: &str) -> bool {
        ParsedCertificate::parse(&self.0).is_ok_and(|certificate| certificate.verify_hostname(host).is_ok())
    }
}

/// The serial numbers of the CRLs in a file. As in etcd, only these are compared, and no signatures or dates.
#[derive(Debug)]
pub(super) struct RevocationList(HashSet<Vec<u8>>);

impl RevocationList {
    pub(super) fn read(files: &[PathBuf]) -> Result<Arc<RevocationList>, TlsError> {
        let serials = crate::tls::parse_crl_file(&crate::tls::read(&files[0])?)?;
        Ok(Arc::new(RevocationList(serials.into_iter().collect())))
    }

    /// The reason to reject the certificate, if it is revoked.
    pub(super) fn rejection(&self, certificate: &ParsedCertificate<'_>) -> Option<String> {
        self.0.contains(certificate.serial()).then(|| {
            let digits: String = certificate.serial().iter().map(|byte| format!("{byte:02x}")).collect();
            format!("transport: certificate serial {digits} revoked")
        })
    }
}

// Verifies a peer's IP address against the subject alternative names of its certificate, by etcd's rules.

/// Returns all host names of an IP address, without a trailing dot. It may block.
pub type ReverseLookup = fn(IpAddr) -> io::Result<Vec<String>>;

/// How long the forward lookups run alone. Either direction may hang while the other would succeed.
const REVERSE_LOOKUP_DELAY: Duration = Duration::from_secs(1);

/// Accepts a certificate without IP addresses and DNS names. Otherwise it must have the peer's address, a name that
/// resolves to the address, or a name that the address resolves to. A wildcard stands for any number of labels here.
pub(super) async fn check_address(
    certificate: &ParsedCertificate<'_>,
    peer: IpAddr,
    reverse_lookup: ReverseLookup,
) -> Result<(), TlsError> {
    let (peer, hosts) = (peer.to_canonical(), certificate.hosts());
    match certificate.verify_hostname(&peer.to_string()) {
        Ok(()) => return Ok(()),
        Err(_) if hosts.is_empty() && certificate.addresses().is_empty() => return Ok(()),
        Err(rejection) if hosts.is_empty() => return Err(TlsError(rejection.to_string())),
        Err(_) => {}
    }
    let mut forward = pin!(resolves_to(hosts, peer));
    let mut reverse = pin!(check_reverse(hosts, peer, reverse_lookup));
    let result = match tokio::time::timeout(REVERSE_LOOKUP_DELAY, &mut forward).await {
        Ok(true) => Ok(()),
        Ok(false) => reverse.await,
        Err(_) => tokio::select! {
            found = &mut forward => if found { Ok(()) } else { reverse.await },
            result = &mut reverse => if result.is_ok() || forward.await { Ok(()) } else { result },
        },
    };
    result
        .map_err(|why| TlsError(format!("tls: \"{peer}\" does not match any of DNSNames {hosts:?} ({why})")))
}

async fn resolves_to(hosts: &[&str], peer: IpAddr) -> bool {
    for host in hosts.iter().filter(|host| !host.starts_with("*.")) {
        let found = dial::lookup_host(&format!("{host}:0")).await;
        if found.is_ok_and(|found| found.iter().any(|found| found.ip().to_canonical() == peer)) {
            return true;
        }
    }
    false
}

async fn check_reverse(hosts: &[&str], peer: IpAddr, reverse_lookup: ReverseLookup) -> Result<(), String> {
    let names =
        dial::lookups().call(move || reverse_lookup(peer)).await.unwrap_or(Err(io::ErrorKind::Other.into()));
    let names = names.map_err(|error| format!("reverse lookup of {peer}: {error}"))?;
    let matches = |host: &str, name: &str| match host.starts_with("*.") {
        true => name.ends_with(&host[1..]),
        false => name == host,
    };
    match hosts.iter().any(|host| names.iter().any(|name| matches(host, name))) {
        true => Ok(()),
        false => Err(format!("the names of {peer} are {names:?}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::testing::TestCa;

    fn names_of(address: IpAddr) -> io::Result<Vec<String>> {
        match address.to_string().as_str() {
            "10.0.0.1" => Ok(vec!["10-0-0-1.other.svc".to_owned(), "m1.db.prod.svc".to_owned()]),
            _ => Err(io::Error::other("no such host")),
        }
    }

    async fn verdict(hosts: &[&str], peer: &str) -> Result<(), String> {
        let identity = TestCa::new().identity_at("peer", hosts);
        let der = crate::tls::certificates(identity.certificate.as_bytes()).unwrap().remove(0);
        let certificate = ParsedCertificate::parse(&der).unwrap();
        check_address(&certificate, peer.parse().unwrap(), names_of).await.map_err(|error| error.0)
    }

    #[tokio::test]
    async fn a_wildcard_matches_any_name_of_the_address() {
        for hosts in
            [&["*.db.prod.svc"][..], &["*.svc"], &["10.0.0.9", "*.x", "*.prod.svc"], &["10.0.0.1"], &[]]
        {
            assert_eq!(verdict(hosts, "10.0.0.1").await, Ok(()), "{hosts:?}");
            assert_eq!(verdict(hosts, "::ffff:10.0.0.1").await, Ok(()), "{hosts:?}");
        }
        for host in ["*.m1.db.prod.svc", "*.b.prod.svc", "*.db.prod"] {
            let error = verdict(&[host], "10.0.0.1").await.unwrap_err();
            assert!(error.ends_with(r#"are ["10-0-0-1.other.svc", "m1.db.prod.svc"])"#), "{error}");
        }
        assert_eq!(
            verdict(&["*.svc"], "10.0.0.2").await.unwrap_err(),
            r#"tls: "10.0.0.2" does not match any of DNSNames ["*.svc"] (reverse lookup of 10.0.0.2: no such host)"#
        );
        let error = verdict(&["10.0.0.9"], "10.0.0.1").await.unwrap_err();
        assert_eq!(error, "x509: certificate is valid for 10.0.0.9, not 10.0.0.1");
    }

    #[tokio::test]
    async fn a_name_matches_in_either_direction() {
        assert_eq!(verdict(&["localhost"], "127.0.0.1").await, Ok(()));
        assert!(verdict(&["localhost"], "10.0.0.1").await.is_err());
        assert_eq!(check_reverse(&["m1.db.prod.svc"], [10, 0, 0, 1].into(), names_of).await, Ok(()));
        assert!(check_reverse(&["db.prod.svc"], [10, 0, 0, 1].into(), names_of).await.is_err());
    }
}
