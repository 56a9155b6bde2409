//! TLS for the gRPC proxy's connections to members.

use std::io;
use std::sync::{Arc, Mutex};

use base::threads::lock;
use net::discovery::Address;
use net::tls;
use rustls::ClientConfig;
use server_base::pflag::Flags;
use tracing::warn;

use super::path;
use crate::proxy::Error;

pub(crate) struct ClientTls {
    files: tls::Settings,
    /// Use TLS for endpoints without a scheme.
    is_default: bool,
    last_valid: Mutex<Option<Arc<ClientConfig>>>,
}

impl ClientTls {
    /// Checks the files that the flags name.
    pub(crate) fn open(flags: &Flags) -> Result<ClientTls, Error> {
        let [cacert, cert, key] = ["cacert", "cert", "key"].map(|name| path(flags, name));
        let skip_verify = flags.bool("insecure-skip-tls-verify");
        if skip_verify {
            warn!("--insecure-skip-tls-verify was given; the certificates of members are not verified");
        }
        let is_default = skip_verify || cacert.is_some() || cert.is_some() || key.is_some();
        let files = tls::Settings { cacert, cert, key, skip_verify, trusts_nobody: false };
        let tls = ClientTls { files, is_default, last_valid: Mutex::default() };
        if is_default {
            tls.config()?;
        }
        Ok(tls)
    }

    pub(crate) fn is_used_for(&self, address: &Address) -> bool {
        address.is_secure.unwrap_or(self.is_default)
    }

    /// Reads the files again. While they are invalid, as during a rotation, returns the last valid configuration.
    pub(crate) fn config(&self) -> Result<Arc<ClientConfig>, Error> {
        let mut last_valid = lock(&self.last_valid);
        match (self.load(), &*last_valid) {
            (Ok(config), _) => Ok(Arc::clone(last_valid.insert(Arc::new(config)))),
            (Err(error), Some(config)) => {
                warn!(%error, "changed TLS files are invalid; keeping the previous configuration");
                Ok(Arc::clone(config))
            }
            (Err(error), None) => Err(error),
        }
    }

    fn load(&self) -> Result<ClientConfig, Error> {
        let config = self.files.config().map_err(|error| {
            Error::flag(error.flag.trim_start_matches('-'), format!("{}: {error}", error.path.display()))
        })?;
        // A member would treat every client without a token as the user of that name. The check looks at the loaded
        // certificate, because the file may have changed since.
        let schemes = config.crypto_provider().signature_verification_algorithms.supported_schemes();
        let identity = config.client_auth_cert_resolver.resolve(&[], &schemes);
        let Some(leaf) = identity.as_ref().and_then(|identity| identity.cert.first()) else {
            return Ok(config);
        };
        match tls::Certificate::parse(leaf).map(|certificate| certificate.common_name).as_deref() {
            Some("") => Ok(config),
            Some(name) => Err(Error::flag("cert", format!("cert has non empty Common Name ({name})"))),
            None => Err(Error::flag("cert", "the certificate is malformed")),
        }
    }

    /// Go's text for an error of a connection.
    pub(crate) fn error_text(error: &io::Error) -> String {
        match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
            Some(error) => tls::error_text(error),
            None => net::listen::os_error::reason(error),
        }
    }
}
