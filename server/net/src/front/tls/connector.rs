//! The client side of TLS, for connections to peers.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use base::threads::lock;
use rustls::ClientConfig;
use tokio_rustls::TlsConnector;

use super::certificate_file::Purpose;
use super::reload::Reloadable;
use super::trust::Trust;
use super::{AllowedNames, Suite, TlsError, Version, suites};
use crate::front::net::{NetStream, Revocable};
use crate::tls::{ParsedCertificate, Side};

/// Why there is no connection. The texts are Go's.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// One side has rejected the handshake, or this side's files are invalid.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The lookup or the socket has failed, or the other side has only closed the connection.
    #[error("{0}")]
    Io(String),
}

/// Makes TLS connections. The files are reloaded when they change. While they are invalid, for example during a
/// rotation, the last valid configuration is used.
#[derive(Debug)]
pub struct Connector {
    files: crate::tls::Settings,
    suites: Vec<Suite>,
    versions: (Version, Version),
    loaded: Mutex<Option<Reloadable<Arc<ClientConfig>>>>,
    /// `None` if no file says which servers are trusted.
    trust: Option<Arc<Trust>>,
}

impl Connector {
    /// Creates a connector without reading the files. `revoked` is a revocation list for the servers' certificates.
    pub fn new(
        files: crate::tls::Settings,
        revoked: Option<PathBuf>,
        suites: Vec<Suite>,
        versions: (Version, Version),
    ) -> Connector {
        let has_rules = !files.skip_verify && (files.cacert.is_some() || revoked.is_some());
        let trust = has_rules.then(|| Trust::new(Side::Server, files.cacert.clone(), revoked));
        Connector { files, suites, versions, loaded: Mutex::default(), trust }
    }

    /// A task that closes the connections which changed files no longer admit. The owner must run it.
    pub fn close_untrusted_connections(&self) -> Option<impl Future<Output = ()> + Send + use<>> {
        self.trust.clone().map(Trust::close_untrusted_connections)
    }

    /// Performs the handshake and offers HTTP/1.1. The server's certificate must be valid for `host` and have an
    /// allowed name.
    pub async fn connect(
        self: Arc<Self>,
        socket: NetStream,
        host: &str,
        allowed: &AllowedNames,
    ) -> Result<NetStream, ConnectError> {
        // The disk may stall, so do not read on the runtime's thread.
        let trust = self.trust.clone();
        let load = move || {
            Ok::<_, TlsError>((self.config()?, self.trust.as_ref().map(|it| it.rules()).transpose()?))
        };
        let read = base::threads::io().call(load).await;
        let (config, rules) =
            read.ok_or_else(|| TlsError("tls: reading the certificates failed".to_owned()))??;
        let (socket, revocation) = Revocable::wrap(socket);
        let result = TlsConnector::from(config).connect(crate::tls::server_name(host), socket).await;
        let stream = result.map_err(|error| match TlsError::within(&error) {
            Some(error) => ConnectError::Tls(error),
            None => ConnectError::Io(crate::tls::io_error_text(&error)),
        })?;
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let presented =
            chain.first().ok_or_else(|| TlsError("tls: the server presented no certificate".to_owned()))?;
        allowed.check(&ParsedCertificate::parse(presented).map_err(|error| TlsError(error.to_string()))?)?;
        if let Some((trust, rules)) = trust.zip(rules) {
            rules.check(chain, Side::Server)?;
            trust.admit(chain, revocation);
        }
        Ok(NetStream::Tls(Box::new(stream.into())))
    }

    fn config(&self) -> Result<Arc<ClientConfig>, TlsError> {
        let mut loaded = lock(&self.loaded);
        let config = match &mut *loaded {
            Some(config) => config,
            None => loaded.insert(self.load()?),
        };
        config.refresh("TLS files for connections to peers");
        Ok(Arc::clone(config.value()))
    }

    fn load(&self) -> Result<Reloadable<Arc<ClientConfig>>, TlsError> {
        let (files, chosen, versions) = (self.files.clone(), self.suites.clone(), self.versions);
        let sources =
            [(&files.cert, Some(Purpose::Client)), (&files.key, None), (&files.cacert, Some(Purpose::Trust))];
        let sources =
            sources.into_iter().filter_map(|(path, purpose)| Some((path.clone()?, purpose))).collect();
        Reloadable::open(sources, move |_| {
            let mut config = files
                .config_with(suites::provider(&chosen), suites::versions(versions))
                .map_err(|error| format!("{}: {error}", error.path.display()))?
                .ok_or_else(|| "tls: no cipher suite for the chosen versions".to_owned())?;
            config.alpn_protocols = vec![b"http/1.1".to_vec()];
            Ok(Arc::new(config))
        })
    }
}
