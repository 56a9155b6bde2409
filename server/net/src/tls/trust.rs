//! Verifies server certificates by the rules of Go's clients.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{DigitallySignedStruct, Error, ProtocolVersion, SignatureScheme};

use crate::tls::chain::{PresentedChain, Side, TrustAnchors};
use crate::tls::server_name::host;
use crate::tls::verify::{offered_schemes, verify_handshake_signature};

/// Accepts certificates that these anchors have signed, or that are themselves anchors. With `None` it accepts any
/// well-formed certificate, but the server must still prove that it has the private key.
pub(super) fn verifier(anchors: Option<TrustAnchors>) -> Arc<dyn ServerCertVerifier> {
    Arc::new(Verifier { anchors })
}

#[derive(Debug)]
struct Verifier {
    /// `None` skips the verification.
    anchors: Option<TrustAnchors>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _stapled: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let chain = PresentedChain::parse(certificate, intermediates)?;
        if let Some(anchors) = &self.anchors {
            anchors.verify(&chain, Side::Server, now)?;
            chain.leaf().verify_hostname(&host(name))?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_handshake_signature(ProtocolVersion::TLSv1_2, message, certificate, signed)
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

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, SanType, date_time_ymd};

    use super::*;
    use crate::tls::server_name;
    use crate::tls::testing::TestCa;

    /// The result of verifying `presented` with `ca` as the only CA.
    fn verdict(ca: &CertificateDer<'static>, presented: &CertificateDer<'_>, host: &str) -> String {
        let verifier = verifier(Some(TrustAnchors::new(vec![ca.clone()]).unwrap()));
        let now = UnixTime::since_unix_epoch(std::time::Duration::from_secs(1_800_000_000));
        match verifier.verify_server_cert(presented, &[], &server_name(host), &[], now) {
            Ok(_) => "fine".to_owned(),
            Err(error) => crate::tls::error_text(&error),
        }
    }

    fn ca() -> TestCa {
        TestCa::new_with(|params| params.subject_alt_names = vec![localhost()])
    }

    fn localhost() -> SanType {
        SanType::DnsName("localhost".try_into().unwrap())
    }

    #[test]
    fn verifies_servers_like_go() {
        let (ours, others) = (ca(), ca());
        let signed = |adjust: fn(&mut CertificateParams)| {
            let identity = ours.identity_with("server", |params| {
                let other = SanType::DnsName("b.example".try_into().unwrap());
                params.subject_alt_names = vec![localhost(), other, SanType::IpAddress([10, 0, 0, 1].into())];
                adjust(params);
            });
            crate::tls::certificates(identity.certificate.as_bytes()).unwrap().remove(0)
        };
        let good = signed(|_| {});
        let wildcard = signed(|params| {
            let any_address = SanType::IpAddress([0, 0, 0, 0].into());
            params.subject_alt_names = vec![SanType::DnsName("*.db".try_into().unwrap()), any_address];
        });
        let ours = ours.der();
        let expired = signed(|params| params.not_after = date_time_ymd(2020, 1, 2));
        let for_clients = signed(|params| {
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        });
        for (ca, presented, host, expected) in [
            (ours, &good, "localhost", "fine"),
            (ours, &good, "10.0.0.1", "fine"),
            (ours, &good, "c.example", "x509: certificate is valid for localhost, b.example, not c.example"),
            (ours, &good, "10.0.0.2", "x509: certificate is valid for 10.0.0.1, not 10.0.0.2"),
            (&expired, &good, "localhost", "x509: certificate signed by unknown authority"),
            (
                others.der(),
                &good,
                "localhost",
                "x509: certificate signed by unknown authority (possibly because of \"x509: signature verification \
                 failure\" while trying to verify candidate authority certificate \"authority\")",
            ),
            (
                ours,
                &expired,
                "localhost",
                "x509: certificate has expired or is not yet valid: current time 2027-01-15T08:00:00Z is after \
                 2020-01-02T00:00:00Z",
            ),
            (ours, &for_clients, "localhost", "x509: certificate specifies an incompatible key usage"),
            (ours, &wildcard, "m1.db", "fine"),
            (ours, &wildcard, "a socket", "x509: certificate is valid for *.db, not a socket"),
            // --auto-tls generates a CA certificate, which is trusted directly.
            (ours, ours, "localhost", "fine"),
            (ours, ours, "b.example", "x509: certificate is valid for localhost, not b.example"),
            (
                ours,
                ours,
                "10.0.0.1",
                "x509: cannot validate certificate for 10.0.0.1 because it doesn't contain any IP SANs",
            ),
        ] {
            let found = verdict(ca, presented, host);
            let expected = match expected {
                "fine" => expected.to_owned(),
                why => format!("tls: failed to verify certificate: {why}"),
            };
            assert_eq!(found, expected, "{host}");
        }
    }
}
