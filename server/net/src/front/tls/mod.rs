//! TLS for listeners and peer connections, compatible with etcd.
//!
//! A TLS listener has a [`Tls`]: its certificate and its requirements for client certificates. All of it is loaded from
//! files, and a changed file takes effect for the next connection, without a restart:
//!
//! ```text
//!   certificate + key --+
//!   trusted CAs --------+--> reload.rs: reloaded on change --> `ServerConfig` for new connections
//!   revocation list ----+      (if invalid: keep the last valid value, and log a warning)
//! ```
//!
//! Connections that the changed CAs or list no longer admit are closed (`trust.rs`).
//!
//! A handshake (`handshake.rs`) holds only its socket, so a failure affects only that connection. Failures are logged
//! with etcd's messages, under a rate limit (`handshake.rs`).
//!
//! Sessions are resumed only without client certificates, so that a revocation takes effect on the next connection. A
//! new certificate invalidates all sessions, because the ticket key belongs to the `ServerConfig`.

mod certificate_file;
mod client_hello;
mod connector;
mod handshake;
mod invalid_server_name;
mod key_exchange;
mod peer_address;
mod rejections;
mod reload;
mod suites;
mod trust;
mod verifier;

use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use base::threads::lock;
pub use certificate_file::CertificateExpiry;
use certificate_file::Purpose;
pub use connector::{ConnectError, Connector};
pub(crate) use handshake::Established;
pub use peer_address::ReverseLookup;
pub use rejections::FailedHandshakes;
use rejections::Rejections;
pub use reload::ClientCertificateMonitor;
use reload::Reloadable;
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::Ticketer;
use rustls::server::{NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{NamedGroup, ServerConfig};
pub use suites::{Suite, Version};
use trust::{Rules, Trust};
pub use verifier::PeerCertificate;
use verifier::Verifier;

use crate::front::net::Protocols;
use crate::tls::Side;

/// A TLS configuration or handshake error, with Go's text where etcd's users know it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TlsError(pub(crate) String);

impl TlsError {
    /// The TLS error that has made a read or a write fail, if there is one.
    pub fn within(error: &std::io::Error) -> Option<TlsError> {
        error.get_ref()?.downcast_ref().map(crate::tls::error_text).map(TlsError)
    }
}

impl From<String> for TlsError {
    fn from(reason: String) -> TlsError {
        TlsError(reason)
    }
}

/// The kind of listener, which appears in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Endpoint {
    /// Accepts clients.
    Client,
    /// Accepts other members.
    Peer,
}

/// The TLS configuration of a listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The kind of listener.
    pub endpoint: Endpoint,
    /// The server certificate and its intermediates, in PEM format.
    pub certificate: PathBuf,
    /// The private key, in PEM format.
    pub key: PathBuf,
    /// The requirements for client certificates. `None` if none is required.
    pub callers: Option<ClientAuth>,
    /// The enabled TLS 1.2 cipher suites, or all if empty. TLS 1.3 suites are always enabled.
    pub suites: Vec<Suite>,
    /// The minimum and the maximum version.
    pub versions: (Version, Version),
}

/// The requirements for client certificates.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientAuth {
    /// The trusted CAs, in PEM format. `None` selects the system's roots.
    pub authorities: Option<PathBuf>,
    /// A certificate revocation list, in DER or PEM format.
    pub revoked: Option<PathBuf>,
    /// The allowed names.
    pub allowed: AllowedNames,
    /// If a certificate has subject alternative names, one of them must match the client's IP address.
    pub check_address: bool,
    /// Pass the common name to the services, which use it as the user name.
    pub tell_name: bool,
}

/// The names that a certificate must have.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum AllowedNames {
    /// Any name.
    #[default]
    Anyone,
    /// One of these common names.
    CommonNames(Vec<String>),
    /// The certificate is valid for one of these host names or IP addresses.
    Hostnames(Vec<String>),
}

/// The TLS state of one or more listeners.
#[derive(Debug)]
pub struct Tls {
    settings: Settings,
    state: Mutex<TlsState>,
    /// `None` if clients need no certificate.
    trust: Option<Arc<Trust>>,
    rejections: Rejections,
    reverse_lookup: ReverseLookup,
}

/// The loaded files and the configurations built from them.
#[derive(Debug)]
struct TlsState {
    certified: Reloadable<Arc<CertifiedKey>>,
    rules_version: Option<u64>,
    config: AlpnConfigs,
}

/// Two configurations that differ only in their ALPN protocols.
#[derive(Debug)]
struct AlpnConfigs {
    all: Arc<ServerConfig>,
    http: Arc<ServerConfig>,
    verifier: Option<Arc<Verifier>>,
}

impl Tls {
    /// Reads the files.
    pub fn open(settings: Settings) -> Result<Tls, TlsError> {
        let certified = reload::open_key_pair(&settings.certificate, &settings.key, Purpose::Server)?;
        let trust = settings
            .callers
            .as_ref()
            .map(|callers| Trust::new(Side::Client, callers.authorities.clone(), callers.revoked.clone()));
        let rules = trust.as_ref().map(|trust| trust.rules()).transpose()?;
        let rules_version = rules.as_ref().map(|rules| rules.version);
        let config = build_configs(&settings, &certified, rules)?;
        let rejections = Rejections::new(settings.endpoint);
        let state = Mutex::new(TlsState { certified, rules_version, config });
        Ok(Tls { settings, state, trust, rejections, reverse_lookup: |_| Ok(Vec::new()) })
    }

    /// Sets the reverse lookup for [`ClientAuth::check_address`]. Without one, no wildcard matches an address.
    pub fn with_reverse_lookup(self, reverse_lookup: ReverseLookup) -> Tls {
        Tls { reverse_lookup, ..self }
    }

    /// The handshakes that have failed.
    pub fn failed_handshakes(&self) -> FailedHandshakes {
        self.rejections.failed()
    }

    /// Reloads changed files, and returns when the certificates in use expire.
    pub fn expiries(&self) -> Vec<CertificateExpiry> {
        self.config(Protocols::HTTP);
        let state = lock(&self.state);
        state.certified.expiries().chain(self.trust.iter().flat_map(|trust| trust.expiries())).collect()
    }

    /// A task that closes the connections which changed files no longer admit. The owner must run it.
    pub fn close_untrusted_connections(&self) -> Option<impl Future<Output = ()> + Send + use<>> {
        self.trust.clone().map(Trust::close_untrusted_connections)
    }

    /// Reloads changed files and returns the configuration for a new connection. It offers HTTP/2 only if gRPC is
    /// served.
    fn config(&self, serves: Protocols) -> Arc<ServerConfig> {
        let mut state = lock(&self.state);
        let TlsState { certified, rules_version, config } = &mut *state;
        let rules = self.trust.as_ref().map(|trust| trust.rules().expect("`open` has loaded the files"));
        let version = rules.as_ref().map(|rules| rules.version);
        let has_new_rules = std::mem::replace(rules_version, version) != version;
        let previous = Arc::clone(certified.value());
        // Files that were only read again have the same chain, and the key belongs to it.
        let has_new_chain =
            certified.refresh("certificate and key") && certified.value().cert != previous.cert;
        if has_new_chain || has_new_rules {
            match build_configs(&self.settings, certified, rules) {
                Ok(built) => *config = built,
                Err(error) => {
                    tracing::warn!(%error, "changed TLS files are invalid; keeping the previous configuration")
                }
            }
        }
        Arc::clone(if serves.grpc { &config.all } else { &config.http })
    }

    /// Like `config`, for a client that offers these groups for the key exchange.
    fn config_for_groups(
        &self,
        serves: Protocols,
        groups: &[NamedGroup],
    ) -> Result<Arc<ServerConfig>, TlsError> {
        let usual = self.config(serves);
        let Some(provider) = key_exchange::provider_for(groups, usual.crypto_provider()) else {
            return Ok(usual);
        };
        let verifier = lock(&self.state).config.verifier.clone();
        let mut config = base_config(&self.settings, provider, verifier, Arc::clone(&usual.cert_resolver))?;
        config.alpn_protocols.clone_from(&usual.alpn_protocols);
        config.ticketer = Arc::clone(&usual.ticketer);
        config.send_tls13_tickets = usual.send_tls13_tickets;
        Ok(Arc::new(config))
    }

    /// Like `config_for_groups`, for the handshakes of `invalid_server_name`. Their sessions are not resumed.
    fn config_for_invalid_server_name(
        &self,
        serves: Protocols,
        groups: &[NamedGroup],
    ) -> Result<Arc<ServerConfig>, TlsError> {
        let usual = self.config_for_groups(serves, groups)?;
        let verifier = lock(&self.state).config.verifier.clone();
        let verifier = verifier.map(|verifier| Arc::new(verifier.restoring_server_name()));
        let provider = invalid_server_name::restoring_provider(usual.crypto_provider());
        let mut config = base_config(&self.settings, provider, verifier, Arc::clone(&usual.cert_resolver))?;
        config.alpn_protocols.clone_from(&usual.alpn_protocols);
        Ok(Arc::new(config))
    }
}

fn build_configs(
    settings: &Settings,
    certified: &Reloadable<Arc<CertifiedKey>>,
    rules: Option<Rules>,
) -> Result<AlpnConfigs, TlsError> {
    let provider = suites::provider(&settings.suites);
    let verifier = settings.callers.as_ref().zip(rules);
    let verifier = verifier.map(|(callers, rules)| Arc::new(Verifier::new(rules, callers.allowed.clone())));
    let certificate = Arc::new(SingleCertAndKey::from(Arc::clone(certified.value())));
    let mut config = base_config(settings, provider, verifier.clone(), certificate)?;
    if settings.callers.is_none() {
        config.ticketer = Ticketer::new().map_err(|error| TlsError(error.to_string()))?;
        config.send_tls13_tickets = 1;
    }
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    let http = Arc::new(config.clone());
    config.alpn_protocols.insert(0, b"h2".to_vec());
    Ok(AlpnConfigs { all: Arc::new(config), http, verifier })
}

/// A configuration without ALPN protocols and session resumption.
fn base_config(
    settings: &Settings,
    provider: CryptoProvider,
    verifier: Option<Arc<Verifier>>,
    certificate: Arc<dyn ResolvesServerCert>,
) -> Result<ServerConfig, TlsError> {
    let builder = ServerConfig::builder_with_provider(Arc::new(provider))
        .with_protocol_versions(suites::versions(settings.versions))
        .map_err(|error| TlsError(error.to_string()))?;
    let builder = match verifier {
        Some(verifier) => builder.with_client_cert_verifier(verifier),
        None => builder.with_no_client_auth(),
    };
    let mut config = builder.with_cert_resolver(certificate);
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}
