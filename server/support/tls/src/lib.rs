//! TLS as Go's programs speak it: whom they trust, which keys they take, and in which words they refuse.
//!
//! etcd's users meet some things that rustls alone would not do:
//!
//! - what `--auto-tls` makes is an authority with a key on P-521 (`p521`), and is given to clients as the one they shall trust:
//!   a certificate that is itself on the list stands alone (`verify`);
//! - suites are offered in the order of Go's clients, so that a server does the same work for both.

mod der;
mod files;
mod p521;
mod pem;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod trust;
mod verify;
mod words;

use std::path::PathBuf;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::{CertificateDer, IpAddr, Ipv4Addr, ServerName};
use rustls::sign::SingleCertAndKey;

pub use der::{Certificate, revoked};
pub use files::Unusable;
pub use pem::{Wrong, certificates, pair, read};
pub use verify::{Side, stands_alone};
pub use words::words;

/// Whom to trust, and what to show, as flags name it.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// The authorities to trust; the system's without it.
    pub cacert: Option<PathBuf>,
    /// A certificate of one's own, with those between it and its authority.
    pub cert: Option<PathBuf>,
    /// Its key.
    pub key: Option<PathBuf>,
    /// Trust any server.
    pub skip_verify: bool,
    /// Take a `cacert` that holds no certificate, as Go does: then nobody is trusted.
    pub trusts_nobody: bool,
}

impl Settings {
    /// Reads the files. Servers are offered HTTP/2.
    ///
    /// # Errors
    /// When one can't be read or holds something else.
    pub fn config(&self) -> Result<ClientConfig, Unusable> {
        Ok(self
            .config_with(provider(), rustls::DEFAULT_VERSIONS)?
            .expect("the provider knows the default versions"))
    }

    /// As [`Settings::config`], with chosen suites and versions. `None` if no suite is of one of the versions.
    ///
    /// # Errors
    /// When a file can't be read or holds something else.
    pub fn config_with(
        &self,
        provider: CryptoProvider,
        versions: &[&'static rustls::SupportedProtocolVersion],
    ) -> Result<Option<ClientConfig>, Unusable> {
        let provider = Arc::new(provider);
        let identity = self.identity()?;
        let verifier = match (self.authorities()?, self.skip_verify) {
            (_, true) => trust::anyone(&provider),
            (authorities, false) => trust::signed_by(authorities, &provider),
        };
        let Ok(builder) = ClientConfig::builder_with_provider(provider).with_protocol_versions(versions)
        else {
            return Ok(None);
        };
        let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
        let mut config = match identity {
            Some(identity) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity))),
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Some(config))
    }
}

/// The cryptography of ring, with P-521, and suites in the order of Go's clients.
pub fn provider() -> CryptoProvider {
    let mut provider = ring::default_provider();
    provider.signature_verification_algorithms = p521::and(provider.signature_verification_algorithms);
    provider.cipher_suites.sort_by_key(|suite| {
        let name = format!("{:?}", suite.suite());
        ["AES_128", "AES_256"].iter().position(|cipher| name.contains(cipher)).unwrap_or(2)
    });
    provider
}

/// Whom the system trusts. What of its list can't be read is trusted as little as what is not there.
pub fn systems_authorities() -> Vec<CertificateDer<'static>> {
    rustls_native_certs::load_native_certs().certs
}

/// The name that a server's certificate has to be good for. What can be no name is good for nothing: only who trusts anyone gets
/// past it.
pub fn server_name(host: &str) -> ServerName<'static> {
    let host = host.trim_end_matches('.');
    ServerName::try_from(host.to_owned())
        .unwrap_or(ServerName::IpAddress(IpAddr::V4(Ipv4Addr::from([0, 0, 0, 0]))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suites_stand_in_gos_order() {
        let names: Vec<String> =
            provider().cipher_suites.iter().map(|suite| format!("{:?}", suite.suite())).collect();
        let of_13: Vec<&str> =
            names.iter().filter(|name| name.starts_with("TLS13")).map(String::as_str).collect();
        assert_eq!(
            of_13,
            ["TLS13_AES_128_GCM_SHA256", "TLS13_AES_256_GCM_SHA384", "TLS13_CHACHA20_POLY1305_SHA256"]
        );
    }

    #[test]
    fn names_are_taken_as_resolvers_give_them() {
        assert_eq!(server_name("infra0.example.com."), ServerName::try_from("infra0.example.com").unwrap());
        assert_eq!(server_name("::1"), ServerName::try_from("::1").unwrap());
        assert_eq!(server_name("a socket"), ServerName::try_from("0.0.0.0").unwrap());
    }
}
