//! Verifies client certificates: signed by a trusted CA, valid for client authentication, not revoked, and with an
//! allowed name.

use std::cell::Cell;
use std::collections::HashSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, ProtocolVersion, SignatureScheme,
};

use super::trust::Rules;
use super::{AllowedNames, TlsError, invalid_server_name};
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
