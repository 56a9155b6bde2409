//! The other end: TLS of the connections that a member makes to its peers.

use std::sync::{Arc, Mutex, PoisonError};

use rustls::ClientConfig;
use tokio_rustls::TlsConnector;

use super::{AllowedNames, Suite, TlsError, Version, rejections, suites};
use crate::net::NetStream;

/// Whom to trust and what to show. The files are read for each connection, which is rare between members; while they are
/// broken, as in the middle of a rotation, the last good ones count.
#[derive(Debug)]
pub struct Connector {
    files: ::tls::Settings,
    suites: Vec<Suite>,
    versions: (Version, Version),
    last_good: Mutex<Option<Arc<ClientConfig>>>,
}

impl Connector {
    /// Reads nothing yet.
    pub fn new(files: ::tls::Settings, suites: Vec<Suite>, versions: (Version, Version)) -> Connector {
        Connector { files, suites, versions, last_good: Mutex::default() }
    }

    /// Shakes hands with a server that has to be `host`, and to have a name that is allowed. HTTP/1.1 is offered.
    pub async fn connect(
        self: Arc<Self>,
        wire: NetStream,
        host: &str,
        allowed: &AllowedNames,
    ) -> Result<NetStream, TlsError> {
        // The files may lie on a disk that stalls.
        let read = tokio::task::spawn_blocking(move || self.config()).await;
        let config = read.map_err(|error| TlsError(error.to_string()))??;
        let shaken = TlsConnector::from(config).connect(::tls::server_name(host), wire).await;
        let stream = shaken.map_err(|error| TlsError(rejections::reason(&error)))?;
        let shown = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        allowed
            .check(shown.ok_or_else(|| TlsError("tls: the server has shown no certificate".to_owned()))?)?;
        Ok(NetStream::Tls(Box::new(stream.into())))
    }

    fn config(&self) -> Result<Arc<ClientConfig>, TlsError> {
        let read = self.files.config_with(suites::provider(&self.suites), suites::versions(self.versions));
        let mut last_good = self.last_good.lock().unwrap_or_else(PoisonError::into_inner);
        match read {
            Ok(Some(mut config)) => {
                config.alpn_protocols = vec![b"http/1.1".to_vec()];
                Ok(Arc::clone(last_good.insert(Arc::new(config))))
            }
            Ok(None) => Err(TlsError("tls: no cipher suite for the chosen versions".to_owned())),
            Err(error) => {
                last_good.clone().ok_or_else(|| TlsError(format!("{}: {error}", error.path.display())))
            }
        }
    }
}
