//! Verifies server certificates by the rules of Go's clients.

use std::sync::Arc;

use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, Error, RootCertStore};

use crate::verify::{Side, verify_directly_trusted};

/// Accepts any certificate, but the server must still prove that it has the private key.
pub(super) fn accept_any(provider: &Arc<CryptoProvider>) -> Arc<dyn ServerCertVerifier> {
    let algorithms = provider.signature_verification_algorithms;
    Arc::new(Verifier { trust: Trust::Any, algorithms })
}

/// Accepts certificates that these CAs have signed, or that are themselves in the list.
pub(super) fn signed_by(
    cas: Vec<CertificateDer<'static>>,
    provider: &Arc<CryptoProvider>,
) -> Arc<dyn ServerCertVerifier> {
    let mut store = RootCertStore::empty();
    store.add_parsable_certificates(cas.iter().cloned());
    // Building fails for an empty list. No server is trusted then.
    let chain_verifier =
        WebPkiServerVerifier::builder_with_provider(Arc::new(store), provider.clone()).build().ok();
    let algorithms = provider.signature_verification_algorithms;
    Arc::new(Verifier { trust: Trust::Roots { cas, chain_verifier }, algorithms })
}

#[derive(Debug)]
enum Trust {
    Any,
    Roots { cas: Vec<CertificateDer<'static>>, chain_verifier: Option<Arc<WebPkiServerVerifier>> },
}

#[derive(Debug)]
struct Verifier {
    trust: Trust,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        stapled: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Trust::Roots { cas, chain_verifier } = &self.trust else {
            return Ok(ServerCertVerified::assertion());
        };
        let verdict = match chain_verifier {
            Some(chain_verifier) => {
                chain_verifier.verify_server_cert(certificate, intermediates, name, stapled, now)
            }
            None => Err(CertificateError::UnknownIssuer.into()),
        };
        if verdict.is_ok() || !cas.contains(certificate) {
            return verdict;
        }
        verify_directly_trusted(certificate, Side::Server, now)?;
        verify_server_name(&ParsedCertificate::try_from(certificate)?, name)?;
        Ok(ServerCertVerified::assertion())
    }

    crate::impl_signature_verification!();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestCa;
    use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, SanType, date_time_ymd};

    /// The result of verifying `presented` with `ca` as the only CA.
    fn verdict(ca: &CertificateDer<'static>, presented: &CertificateDer<'_>, host: &str) -> String {
        let provider = Arc::new(crate::provider());
        let verifier = signed_by(vec![ca.clone()], &provider);
        let now = UnixTime::since_unix_epoch(std::time::Duration::from_secs(1_800_000_000));
        match verifier.verify_server_cert(presented, &[], &crate::server_name(host), &[], now) {
            Ok(_) => "fine".to_owned(),
            Err(error) => crate::error_text(&error),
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
            crate::certificates(identity.certificate.as_bytes()).unwrap().remove(0)
        };
        let good = signed(|_| {});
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
            (others.der(), &good, "localhost", "x509: certificate signed by unknown authority"),
            (
                ours,
                &expired,
                "localhost",
                "x509: certificate has expired or is not yet valid: current time 2027-01-15T08:00:00Z is after \
                 2020-01-02T00:00:00Z",
            ),
            (ours, &for_clients, "localhost", "x509: certificate specifies an incompatible key usage"),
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
