//! The TLS configuration from the flags.

use std::path::PathBuf;
use std::sync::Arc;

use rustls::ClientConfig;

use crate::error::{Error, Result};

/// The trusted CA and the client's identity.
#[derive(Clone, Debug, Default)]
pub(crate) struct TlsFiles {
    /// The CA that signed the server's certificate.
    pub(crate) cacert: Option<PathBuf>,
    /// The client certificate. `key` is its private key.
    pub(crate) cert: Option<PathBuf>,
    pub(crate) key: Option<PathBuf>,
    /// Trust any server.
    pub(crate) skip_verify: bool,
}

impl TlsFiles {
    pub(crate) fn any(&self) -> bool {
        self.cacert.is_some() || self.cert.is_some() || self.key.is_some() || self.skip_verify
    }

    /// Fails if a file is unreadable or invalid.
    pub(crate) fn config(&self) -> Result<Arc<ClientConfig>> {
        let TlsFiles { cacert, cert, key, skip_verify } = self.clone();
        if cert.is_some() != key.is_some() {
            return Err(Error::Usage(
                "--cert and --key must be used together; give both or neither".to_owned(),
            ));
        }
        let settings = net::tls::Settings { cacert, cert, key, skip_verify, trusts_nobody: false };
        settings.config().map(Arc::new).map_err(|error| {
            Error::Usage(format!("cannot use {} {}: {error}", error.flag, error.path.display()))
        })
    }
}
