//! TLS versions, and cipher suites by their Go names.

use rustls::crypto::CryptoProvider;
use rustls::{CipherSuite, SupportedCipherSuite, SupportedProtocolVersion, version};

/// TLS versions, oldest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Version {
    /// TLS 1.2.
    Tls12,
    /// TLS 1.3.
    Tls13,
}

/// A cipher suite that Go knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Suite {
    /// One that can be negotiated.
    Supported(CipherSuite),
    /// With the suite's name.
    Unsupported(&'static str),
}

const SUPPORTED: [(&str, CipherSuite); 11] = [
    ("TLS_AES_128_GCM_SHA256", CipherSuite::TLS13_AES_128_GCM_SHA256),
    ("TLS_AES_256_GCM_SHA384", CipherSuite::TLS13_AES_256_GCM_SHA384),
    ("TLS_CHACHA20_POLY1305_SHA256", CipherSuite::TLS13_CHACHA20_POLY1305_SHA256),
    ("TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256", CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256),
    ("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256),
    ("TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384", CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384),
    ("TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384", CipherSuite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384),
    (
        "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
        CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
    ),
    ("TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256", CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256),
    ("TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305", CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256),
    ("TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305", CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256),
];

/// Suites that Go supports and Graven does not.
const UNSUPPORTED: [&str; 16] = [
    "TLS_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
];

impl Suite {
    /// The suite of that name, even if it is not supported. Such a suite is never negotiated, so a list of only such
    /// suites disables TLS 1.2.
    pub fn known_to_go(name: &str) -> Option<Suite> {
        let supported = SUPPORTED.iter().find(|(known, _)| *known == name);
        let unsupported = UNSUPPORTED.into_iter().find(|known| *known == name);
        supported.map(|(_, suite)| Suite::Supported(*suite)).or(unsupported.map(Suite::Unsupported))
    }

    /// The suite's name, if it is not supported.
    pub fn unsupported_name(self) -> Option<&'static str> {
        match self {
            Suite::Supported(_) => None,
            Suite::Unsupported(name) => Some(name),
        }
    }

    /// Whether TLS 1.2 can be negotiated with this list of suites. An empty list enables all.
    pub fn enables_tls12(chosen: &[Suite]) -> bool {
        provider(chosen).cipher_suites.iter().any(|suite| suite.tls13().is_none())
    }
}

/// A crypto provider with the chosen TLS 1.2 suites and, as in Go, all TLS 1.3 suites.
pub(super) fn provider(chosen: &[Suite]) -> CryptoProvider {
    let mut provider = crate::tls::provider();
    if !chosen.is_empty() {
        let is_enabled = |suite: &SupportedCipherSuite| {
            suite.tls13().is_some() || chosen.contains(&Suite::Supported(suite.suite()))
        };
        provider.cipher_suites.retain(is_enabled);
    }
    provider
}

pub(super) fn versions(
    (lowest, highest): (Version, Version),
) -> &'static [&'static SupportedProtocolVersion] {
    static BOTH: [&SupportedProtocolVersion; 2] = [&version::TLS13, &version::TLS12];
    match (lowest, highest) {
        (Version::Tls12, Version::Tls13) => &BOTH,
        (Version::Tls13, _) => &BOTH[..1],
        (_, Version::Tls12) => &BOTH[1..],
    }
}
