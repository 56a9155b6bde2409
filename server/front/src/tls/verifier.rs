//! What a caller's certificate must be: signed by a known authority for clients, not revoked, and with a name that is
//! allowed.

use std::path::PathBuf;
use std::sync::Arc;

use ::tls::{Certificate, Side, stands_alone};
use rustls::client::verify_server_name;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{CertificateError, DistinguishedName, Error, OtherError, RootCertStore};

use super::crl::Revoked;
use super::{AllowedNames, TlsError};
use crate::net::NetStream;

/// Who may sign certificates of callers.
#[derive(Debug)]
pub(super) struct Authorities {
    certificates: Vec<CertificateDer<'static>>,
    store: Arc<RootCertStore>,
}

impl Authorities {
    /// Those of the file, or the system's if there is none. None at all trust nobody, as in etcd.
    pub(super) fn read(files: &[PathBuf]) -> Result<Arc<Authorities>, TlsError> {
        let mut store = RootCertStore::empty();
        let certificates = match files.first() {
            Some(path) => ::tls::certificates(&::tls::read(path)?)?,
            None => ::tls::systems_authorities(),
        };
        for certificate in &certificates {
            // A system's list may hold what the library does not know; one's own may not.
            if let (Err(error), Some(path)) = (store.add(certificate.clone()), files.first()) {
                return Err(TlsError(format!("{}: {error}", path.display())));
            }
        }
        Ok(Arc::new(Authorities { certificates, store: Arc::new(store) }))
    }
}

/// Checks callers during the handshake.
#[derive(Debug)]
pub(super) struct Verifier {
    authorities: Arc<Authorities>,
    /// `None` if there is no authority.
    chains: Option<Arc<dyn ClientCertVerifier>>,
    revoked: Option<Arc<Revoked>>,
    allowed: AllowedNames,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    pub(super) fn new(
        provider: &Arc<CryptoProvider>,
        authorities: Arc<Authorities>,
        revoked: Option<Arc<Revoked>>,
        allowed: AllowedNames,
    ) -> Result<Verifier, TlsError> {
        let store = Arc::clone(&authorities.store);
        let chains = match store.is_empty() {
            true => None,
            false => Some(
                WebPkiClientVerifier::builder_with_provider(store, Arc::clone(provider))
                    .build()
                    .map_err(|error| TlsError(error.to_string()))?,
            ),
        };
        let algorithms = provider.signature_verification_algorithms;
        Ok(Verifier { authorities, chains, revoked, allowed, algorithms })
    }

    fn verify_chain(
        &self,
        certificate: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let unknown = Error::InvalidCertificate(CertificateError::UnknownIssuer);
        let Some(chains) = &self.chains else { return Err(unknown) };
        match chains.verify_client_cert(certificate, between, now) {
            Ok(_) => Ok(()),
            // As in Go, a certificate that is itself an authority needs no other one.
            Err(_) if self.authorities.certificates.contains(certificate) => {
                stands_alone(certificate, Side::Client, now)
            }
            Err(error) => Err(error),
        }
    }
}

impl AllowedNames {
    /// In etcd's words, whichever end has shown it.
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
        self.chains.as_ref().map_or(&[], |chains| chains.root_hint_subjects())
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify_chain(end_entity, intermediates, now)?;
        parse(end_entity)?;
        self.allowed.check(end_entity).map_err(|error| refusal(error.0))?;
        if let Some(revoked) = &self.revoked {
            for certificate in std::iter::once(end_entity).chain(intermediates) {
                if let Some(reason) = revoked.refusal(&parse(certificate)?) {
                    return Err(refusal(reason));
                }
            }
        }
        Ok(ClientCertVerified::assertion())
    }

    ::tls::asks_for_the_key!();
}

/// The certificate with which a caller was let in.
#[derive(Clone, Debug)]
pub struct PeerCertificate(CertificateDer<'static>);

impl PeerCertificate {
    /// `None` if it had to show none.
    pub fn from_stream(wire: &NetStream) -> Option<PeerCertificate> {
        let NetStream::Tls(stream) = wire else { return None };
        stream.get_ref().1.peer_certificates()?.first().cloned().map(PeerCertificate)
    }

    /// Whether it is valid for a host name or an address.
    pub fn is_valid_for(&self, host: &str) -> bool {
        is_valid_for(&self.0, host)
    }
}

/// Whether a server of that name or address could show it.
fn is_valid_for(certificate: &CertificateDer<'_>, host: &str) -> bool {
    let parsed = ParsedCertificate::try_from(certificate);
    let name = ServerName::try_from(host.trim_end_matches('.'));
    matches!((parsed, name), (Ok(parsed), Ok(name)) if verify_server_name(&parsed, &name).is_ok())
}

pub(super) fn parse<'a>(certificate: &'a CertificateDer<'_>) -> Result<Certificate<'a>, Error> {
    Certificate::parse(certificate).ok_or(Error::InvalidCertificate(CertificateError::BadEncoding))
}

/// A refusal of our own, which the log shows in these words.
fn refusal(reason: String) -> Error {
    Error::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(TlsError(reason)))))
}
