//! Which servers are trusted: whom Go's clients trust.

use std::sync::Arc;

use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, Error, RootCertStore};

use crate::verify::{Side, stands_alone};

/// Any server, whatever it shows; but it must have the key of its certificate.
pub(super) fn anyone(provider: &Arc<CryptoProvider>) -> Arc<dyn ServerCertVerifier> {
    let algorithms = provider.signature_verification_algorithms;
    Arc::new(Verifier { trust: Trust::Anyone, algorithms })
}

/// Servers whose certificates these authorities have signed, or that are on the list themselves.
pub(super) fn signed_by(
    authorities: Vec<CertificateDer<'static>>,
    provider: &Arc<CryptoProvider>,
) -> Arc<dyn ServerCertVerifier> {
    let mut store = RootCertStore::empty();
    store.add_parsable_certificates(authorities.iter().cloned());
    // An empty list makes none, and trusts nobody.
    let chains = WebPkiServerVerifier::builder_with_provider(Arc::new(store), provider.clone()).build().ok();
    let algorithms = provider.signature_verification_algorithms;
    Arc::new(Verifier { trust: Trust::These { authorities, chains }, algorithms })
}

#[derive(Debug)]
enum Trust {
    Anyone,
    These { authorities: Vec<CertificateDer<'static>>, chains: Option<Arc<WebPkiServerVerifier>> },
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
        between: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        stapled: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Trust::These { authorities, chains } = &self.trust else {
            return Ok(ServerCertVerified::assertion());
        };
        let verdict = match chains {
            Some(chains) => chains.verify_server_cert(certificate, between, name, stapled, now),
            None => Err(CertificateError::UnknownIssuer.into()),
        };
        if verdict.is_ok() || !authorities.contains(certificate) {
            return verdict;
        }
        stands_alone(certificate, Side::Server, now)?;
        verify_server_name(&ParsedCertificate::try_from(certificate)?, name)?;
        Ok(ServerCertVerified::assertion())
    }

    crate::asks_for_the_key!();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Authority;
    use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, SanType, date_time_ymd};

    /// What a client that trusts `authority` says to a server.
    fn verdict(authority: &CertificateDer<'static>, shown: &CertificateDer<'_>, host: &str) -> String {
        let provider = Arc::new(crate::provider());
        let verifier = signed_by(vec![authority.clone()], &provider);
        let now = UnixTime::since_unix_epoch(std::time::Duration::from_secs(1_800_000_000));
        match verifier.verify_server_cert(shown, &[], &crate::server_name(host), &[], now) {
            Ok(_) => "fine".to_owned(),
            Err(error) => crate::words(&error),
        }
    }

    fn authority() -> Authority {
        Authority::new_with(|params| params.subject_alt_names = vec![localhost()])
    }

    fn localhost() -> SanType {
        SanType::DnsName("localhost".try_into().unwrap())
    }

    #[test]
    fn servers_are_judged_as_by_go() {
        let (ours, others) = (authority(), authority());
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
        for (authority, shown, host, expected) in [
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
            // What --auto-tls makes is an authority, and trusted as itself.
            (ours, ours, "localhost", "fine"),
            (ours, ours, "b.example", "x509: certificate is valid for localhost, not b.example"),
            (
                ours,
                ours,
                "10.0.0.1",
                "x509: cannot validate certificate for 10.0.0.1 because it doesn't contain any IP SANs",
            ),
        ] {
            let found = verdict(authority, shown, host);
            let expected = match expected {
                "fine" => expected.to_owned(),
                why => format!("tls: failed to verify certificate: {why}"),
            };
            assert_eq!(found, expected, "{host}");
        }
    }
}
