//! TLS as etcd serves it.
//!
//! A listener that speaks TLS has a [`Tls`]: its certificate, and what callers must show. All of it lies in files, and
//! a file that changes counts from the next connection on, without a restart:
//!
//! ```text
//!   certificate + key ─┐
//!   authorities ───────┼─► files.rs: read when they are others than before ─► one `ServerConfig` for new connections
//!   revocation list ───┘                   └─ broken: what was stays, and the log says so
//! ```
//!
//! A handshake (`handshake.rs`) holds a socket and nothing else. Whoever fails one loses a connection; the log hears of
//! it in etcd's words, but not more than a few times a second (`rejections.rs`).
//!
//! Sessions are resumed where callers show no certificate. Where they do, every connection has to, so that a revoked one is
//! good for nothing at once. Files that change end all sessions: their tickets are sealed with a key of the `ServerConfig`.

mod address;
mod connector;
mod crl;
mod handshake;
mod rejections;
mod reload;
mod suites;
mod verifier;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use ::tls::Wrong;
use rustls::ServerConfig;
use rustls::crypto::ring::Ticketer;
use rustls::server::NoServerSessionStorage;
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use crl::Revoked;
use rejections::Rejections;
use reload::Kept;
use verifier::{Authorities, Verifier};

use crate::net::Protocols;

pub use crate::deprecated::tls::*;
pub use connector::Connector;
pub(crate) use handshake::Admitted;
pub use suites::{Suite, SuiteError, Version};
pub use verifier::PeerCertificate;

/// What can't be used, and why, in Go's words where etcd's users know them.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TlsError(pub(crate) String);

impl From<String> for TlsError {
    fn from(reason: String) -> TlsError {
        TlsError(reason)
    }
}

/// Whom connections are from; the log and some checks differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Endpoint {
    /// Clients of the cluster.
    Client,
    /// Other members.
    Peer,
}

/// What a listener's TLS is made of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Whom it is for.
    pub endpoint: Endpoint,
    /// The server's certificate in PEM form, with those between it and its authority.
    pub certificate: PathBuf,
    /// The certificate's key, in PEM form.
    pub key: PathBuf,
    /// What callers must show; nothing if `None`.
    pub callers: Option<ClientAuth>,
    /// Suites of TLS 1.2 to choose from; all if empty. Those of TLS 1.3 are not chosen.
    pub suites: Vec<Suite>,
    /// The lowest version and the highest.
    pub versions: (Version, Version),
}

/// What certificates callers must have.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientAuth {
    /// Who must have signed them, in PEM form; the system's authorities if `None`.
    pub authorities: Option<PathBuf>,
    /// Those that don't count any more, as a revocation list in DER or PEM form.
    pub revoked: Option<PathBuf>,
    /// What they must say.
    pub allowed: AllowedNames,
    /// If they name hosts, the caller's address must be one of these.
    pub check_address: bool,
    /// Pass the common name on with calls.
    pub tell_name: bool,
}

/// What a caller's certificate must say.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum AllowedNames {
    /// Anything.
    #[default]
    Anyone,
    /// One of these common names.
    CommonNames(Vec<String>),
    /// It is good for one of these hosts or addresses.
    Hostnames(Vec<String>),
}

/// The TLS of a listener, or of several.
#[derive(Debug)]
pub struct Tls {
    settings: Settings,
    material: Mutex<Material>,
    rejections: Rejections,
}

/// What the files hold, and what is made of it.
#[derive(Debug)]
struct Material {
    certified: Kept<Arc<CertifiedKey>>,
    authorities: Option<Kept<Arc<Authorities>>>,
    revoked: Option<Kept<Arc<Revoked>>>,
    config: Offers,
}

/// The same but for the protocols that it names.
#[derive(Debug)]
struct Offers {
    all: Arc<ServerConfig>,
    http: Arc<ServerConfig>,
}

impl Tls {
    /// Reads the files.
    pub fn open(settings: Settings) -> Result<Tls, TlsError> {
        let pair = vec![settings.certificate.clone(), settings.key.clone()];
        let certified = Kept::open(pair, certified)?;
        let callers = settings.callers.as_ref();
        let authorities = callers
            .map(|callers| Kept::open(callers.authorities.iter().cloned().collect(), Authorities::read))
            .transpose()?;
        let revoked = callers
            .and_then(|callers| callers.revoked.clone())
            .map(|list| Kept::open(vec![list], Revoked::read))
            .transpose()?;
        let config = make(&settings, &certified, authorities.as_ref(), revoked.as_ref())?;
        let rejections = Rejections::new(settings.endpoint);
        let material = Mutex::new(Material { certified, authorities, revoked, config });
        Ok(Tls { settings, material, rejections })
    }

    /// For a connection that begins now. Clients are only offered what they get: HTTP/2 is where gRPC is served.
    fn config(&self, serves: Protocols) -> Arc<ServerConfig> {
        let mut material = self.material.lock().unwrap_or_else(PoisonError::into_inner);
        let Material { certified, authorities, revoked, config } = &mut *material;
        // Each for itself: a broken certificate must not keep a revocation from counting.
        let mut changed = certified.refresh("certificate and key");
        changed |= authorities.as_mut().is_some_and(|kept| kept.refresh("trusted authorities"));
        changed |= revoked.as_mut().is_some_and(|kept| kept.refresh("revoked certificates"));
        if changed {
            match make(&self.settings, certified, authorities.as_ref(), revoked.as_ref()) {
                Ok(made) => *config = made,
                Err(error) => tracing::warn!(%error, "changed TLS files can't be used; going on as before"),
            }
        }
        Arc::clone(if serves.grpc { &config.all } else { &config.http })
    }
}

/// Whether a certificate and a key can be read, and belong together.
pub fn check_key_pair(certificate: &Path, key: &Path) -> Result<(), TlsError> {
    certified(&[certificate.to_owned(), key.to_owned()]).map(drop)
}

/// A certificate with its chain, and its key: the first file and the second.
fn certified(files: &[PathBuf]) -> Result<Arc<CertifiedKey>, TlsError> {
    let [certificate, key] = files else { unreachable!("opened with two files") };
    let (certificate, key) = (::tls::read(certificate)?, ::tls::read(key)?);
    match ::tls::pair(&certificate, &key) {
        Ok(pair) => Ok(Arc::new(pair)),
        Err(Wrong::Certificate(reason) | Wrong::Key(reason)) => Err(TlsError(reason)),
    }
}

fn make(
    settings: &Settings,
    certified: &Kept<Arc<CertifiedKey>>,
    authorities: Option<&Kept<Arc<Authorities>>>,
    revoked: Option<&Kept<Arc<Revoked>>>,
) -> Result<Offers, TlsError> {
    let provider = Arc::new(suites::provider(&settings.suites));
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(suites::versions(settings.versions))
        .map_err(|error| TlsError(error.to_string()))?;
    let builder = match (&settings.callers, authorities) {
        (Some(callers), Some(authorities)) => {
            let revoked = revoked.map(|kept| Arc::clone(kept.value()));
            let authorities = Arc::clone(authorities.value());
            let verifier = Verifier::new(&provider, authorities, revoked, callers.allowed.clone())?;
            builder.with_client_cert_verifier(Arc::new(verifier))
        }
        _ => builder.with_no_client_auth(),
    };
    let certificate = SingleCertAndKey::from(Arc::clone(certified.value()));
    let mut config = builder.with_cert_resolver(Arc::new(certificate));
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    if settings.callers.is_none() {
        config.ticketer = Ticketer::new().map_err(|error| TlsError(error.to_string()))?;
        config.send_tls13_tickets = 1;
    }
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    let http = Arc::new(config.clone());
    config.alpn_protocols.insert(0, b"h2".to_vec());
    Ok(Offers { all: Arc::new(config), http })
}
