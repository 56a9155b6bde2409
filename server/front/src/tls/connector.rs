//! The client side of TLS, for connections to peers.

use std::sync::{Arc, Mutex, PoisonError};

use ::tls::ParsedCertificate;
use rustls::ClientConfig;
use tokio_rustls::TlsConnector;

use super::{AllowedNames, Suite, TlsError, Version, rejections, suites};
use crate::net::NetStream;

/// Makes TLS connections. The files are read again for each one, because members rarely connect. While they are
/// invalid, for example during a rotation, the last valid configuration is used.
#[derive(Debug)]
pub struct Connector {
    files: ::tls::Settings,
    suites: Vec<Suite>,
    versions: (Version, Version),
    last_good: Mutex<Option<Arc<ClientConfig>>>,
}

impl Connector {
    /// Creates a connector without reading the files.
    pub fn new(files: ::tls::Settings, suites: Vec<Suite>, versions: (Version, Version)) -> Connector {
        Connector { files, suites, versions, last_good: Mutex::default() }
    }

    /// Performs the handshake and offers HTTP/1.1. The server's certificate must be valid for `host` and have an
    /// allowed name.
    pub async fn connect(
        self: Arc<Self>,
        socket: NetStream,
        host: &str,
        allowed: &AllowedNames,
    ) -> Result<NetStream, TlsError> {
        // The disk may stall, so do not read on the runtime's thread.
        let read = tokio::task::spawn_blocking(move || self.config()).await;
        let config = read.map_err(|error| TlsError(error.to_string()))??;
        let result = TlsConnector::from(config).connect(::tls::server_name(host), socket).await;
        let stream = result.map_err(|error| TlsError(rejections::reason(&error)))?;
        let presented = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let presented =
            presented.ok_or_else(|| TlsError("tls: the server presented no certificate".to_owned()))?;
        allowed.check(&ParsedCertificate::parse(presented).map_err(|error| TlsError(error.to_string()))?)?;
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
