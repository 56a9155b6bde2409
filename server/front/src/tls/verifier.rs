//! Verifies client certificates: signed by a trusted CA, valid for client authentication, not revoked, and with an
//! allowed name.

use std::path::PathBuf;
use std::sync::Arc;

use ::tls::{Certificate, Side, verify_directly_trusted};
use rustls::client::verify_server_name;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{CertificateError, DistinguishedName, Error, OtherError, RootCertStore};

use super::crl::RevocationList;
use super::{AllowedNames, TlsError};
use crate::net::NetStream;

/// The CAs that may sign client certificates.
#[derive(Debug)]
pub(super) struct TrustedCas {
    certificates: Vec<CertificateDer<'static>>,
    store: Arc<RootCertStore>,
}

impl TrustedCas {
    /// Reads the CA file, or the system's roots without one. As in etcd, an empty list trusts no client.
    pub(super) fn read(files: &[PathBuf]) -> Result<Arc<TrustedCas>, TlsError> {
        let mut store = RootCertStore::empty();
        let certificates = match files.first() {
            Some(path) => ::tls::certificates(&::tls::read(path)?)?,
            None => ::tls::system_roots(),
        };
        for certificate in &certificates {
            // Skip system roots that rustls cannot parse, but reject a configured file with one.
            if let (Err(error), Some(path)) = (store.add(certificate.clone()), files.first()) {
                return Err(TlsError(format!("{}: {error}", path.display())));
            }
        }
        Ok(Arc::new(TrustedCas { certificates, store: Arc::new(store) }))
    }
}

/// Verifies client certificates during the handshake.
#[derive(Debug)]
pub(super) struct Verifier {
    cas: Arc<TrustedCas>,
    /// `None` if no CA is trusted.
    chain_verifier: Option<Arc<dyn ClientCertVerifier>>,
    revoked: Option<Arc<RevocationList>>,
    allowed: AllowedNames,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    pub(super) fn new(
        provider: &Arc<CryptoProvider>,
        cas: Arc<TrustedCas>,
        revoked: Option<Arc<RevocationList>>,
        allowed: AllowedNames,
    ) -> Result<Verifier, TlsError> {
        let store = Arc::clone(&cas.store);
        let chain_verifier = match store.is_empty() {
            true => None,
            false => Some(
                WebPkiClientVerifier::builder_with_provider(store, Arc::clone(provider))
                    .build()
                    .map_err(|error| TlsError(error.to_string()))?,
            ),
        };
        let algorithms = provider.signature_verification_algorithms;
        Ok(Verifier { cas, chain_verifier, revoked, allowed, algorithms })
    }

    fn verify_chain(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let unknown = Error::InvalidCertificate(CertificateError::UnknownIssuer);
        let Some(chain_verifier) = &self.chain_verifier else { return Err(unknown) };
        match chain_verifier.verify_client_cert(certificate, intermediates, now) {
            Ok(_) => Ok(()),
            // As in Go, a certificate that is itself in the trusted list needs no issuer.
            Err(_) if self.cas.certificates.contains(certificate) => {
                verify_directly_trusted(certificate, Side::Client, now)
            }
            Err(error) => Err(error),
        }
    }
}

impl AllowedNames {
    /// Checks the names of a client or server certificate. The error text is etcd's.
    pub(super) fn check(&self, certificate: &CertificateDer<'_>) -> Result<(), TlsError> {
        let is_allowed = match self {
            AllowedNames::Anyone => true,
            AllowedNames::CommonNames(names) => {
                parse(certificate).is_ok_and(|parsed| names.contains(&parsed.common_name))
            }
            AllowedNames::Hostnames(names) => names.iter().any(|name| is_valid_for(certificate, name)),
        };
        if is_allowed { Ok(()) } else { Err(TlsError("client certificate authentication failed".to_owned())) }
    }
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.chain_verifier.as_ref().map_or(&[], |chain_verifier| chain_verifier.root_hint_subjects())
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify_chain(end_entity, intermediates, now)?;
        parse(end_entity)?;
        self.allowed.check(end_entity).map_err(|error| rejection(error.0))?;
        if let Some(revoked) = &self.revoked {
            for certificate in std::iter::once(end_entity).chain(intermediates) {
                if let Some(reason) = revoked.rejection(&parse(certificate)?) {
                    return Err(rejection(reason));
                }
            }
        }
        Ok(ClientCertVerified::assertion())
    }

    ::tls::impl_signature_verification!();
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
        is_valid_for(&self.0, host)
    }
}

fn is_valid_for(certificate: &CertificateDer<'_>, host: &str) -> bool {
    let parsed = ParsedCertificate::try_from(certificate);
    let name = ServerName::try_from(host.trim_end_matches('.'));
    matches!((parsed, name), (Ok(parsed), Ok(name)) if verify_server_name(&parsed, &name).is_ok())
}

pub(super) fn parse<'a>(certificate: &'a CertificateDer<'_>) -> Result<Certificate<'a>, Error> {
    Certificate::parse(certificate).ok_or(Error::InvalidCertificate(CertificateError::BadEncoding))
}

/// A rejection by Graven's own checks. The log shows `reason` unchanged.
fn rejection(reason: String) -> Error {
    Error::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(TlsError(reason)))))
}
