//! TLS that behaves like Go's: the same trust rules, key types and error texts.
//!
//! For etcd's users it adds these things to rustls:
//!
//! - Certificates are parsed (`certificate`) and chains are verified (`chain`) by Go's rules instead of webpki's.
//! - PEM files (`pem`) and keys (`keys`) are read in every form that Go reads.
//! - `--auto-tls` generates a self-signed CA certificate, which clients trust directly.
//! - Cipher suites and key exchanges are offered in the order of Go's clients, so that a server does the same work for both.

mod certificate;
mod chain;
mod der;
mod error_text;
mod files;
mod general_name;
mod keys;
mod pem;
mod server_name;
mod signature;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod trust;
mod verify;
mod x509;

use std::path::PathBuf;
use std::sync::Arc;

pub use certificate::ParsedCertificate;
pub use chain::{PresentedChain, Side, TrustAnchors};
pub use error_text::{Rejection, error_text, io_error_text};
pub(crate) use files::parse_crl_file;
pub use files::{Bundle, FileError, KeyPairError, certificates, parse_key_pair};
pub use keys::{KeyKind, PrivateKey, PublicKey};
pub use pem::read;
use rustls::ClientConfig;
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::{default_provider, kx_group};
use rustls::pki_types::CertificateDer;
use rustls::sign::SingleCertAndKey;
pub use server_name::server_name;
pub(crate) use verify::{offered_schemes, verify_handshake_signature};
pub use x509::{Certificate, revoked_serials};

/// The TLS settings of a client, named like etcdctl's flags.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// The trusted CAs. `None` selects the system's roots.
    pub cacert: Option<PathBuf>,
    /// The client certificate and its intermediates.
    pub cert: Option<PathBuf>,
    /// The client's private key.
    pub key: Option<PathBuf>,
    /// Do not verify the server's certificate.
    pub skip_verify: bool,
    /// Accept a `cacert` without any certificate, as Go does. No server is trusted then.
    pub trusts_nobody: bool,
}

impl Settings {
    /// Loads the files and builds a configuration that offers HTTP/2.
    ///
    /// # Errors
    /// If a file cannot be read or is invalid.
    pub fn config(&self) -> Result<ClientConfig, FileError> {
        Ok(self
            .config_with(provider(), rustls::DEFAULT_VERSIONS)?
            .expect("the provider knows the default versions"))
    }

    /// Like [`Settings::config`], with chosen cipher suites and versions. Returns `None` if no suite fits any of the
    /// versions.
    ///
    /// # Errors
    /// If a file cannot be read or is invalid.
    pub(crate) fn config_with(
        &self,
        provider: CryptoProvider,
        versions: &[&'static rustls::SupportedProtocolVersion],
    ) -> Result<Option<ClientConfig>, FileError> {
        let provider = Arc::new(provider);
        let identity = self.identity()?;
        let anchors = self.anchors()?;
        let verifier = trust::verifier((!self.skip_verify).then_some(anchors));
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

    fn anchors(&self) -> Result<TrustAnchors, FileError> {
        let Some(path) = &self.cacert else { return self.cas().map(TrustAnchors::skipping_malformed) };
        TrustAnchors::new(self.cas()?).map_err(|why| FileError {
            flag: "--cacert",
            path: path.clone(),
            why: why.to_string(),
        })
    }
}

/// The default provider of rustls, with key exchanges and cipher suites in the order of Go's clients.
pub fn provider() -> CryptoProvider {
    let mut provider = default_provider();
    provider.kx_groups =
        vec![kx_group::X25519MLKEM768, kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1];
    provider.cipher_suites.sort_by_key(|suite| {
        let name = format!("{:?}", suite.suite());
        ["AES_128", "AES_256"].iter().position(|cipher| name.contains(cipher)).unwrap_or(2)
    });
    provider
}

/// Verifies servers against these CAs, and skips malformed ones.
pub fn server_verifier(
    cas: Vec<CertificateDer<'static>>,
) -> Arc<dyn rustls::client::danger::ServerCertVerifier> {
    trust::verifier(Some(TrustAnchors::skipping_malformed(cas)))
}

/// Loads the system's root certificates, and skips unreadable ones.
pub fn system_roots() -> Vec<CertificateDer<'static>> {
    rustls_native_certs::load_native_certs().certs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cipher_suites_are_in_go_order() {
        let names: Vec<String> =
            provider().cipher_suites.iter().map(|suite| format!("{:?}", suite.suite())).collect();
        let of_13: Vec<&str> =
            names.iter().filter(|name| name.starts_with("TLS13")).map(String::as_str).collect();
        assert_eq!(
            of_13,
            ["TLS13_AES_128_GCM_SHA256", "TLS13_AES_256_GCM_SHA384", "TLS13_CHACHA20_POLY1305_SHA256"]
        );
    }
}
