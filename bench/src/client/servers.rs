//! The flags that select the servers, TLS and the user.

use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use net::tls::Settings;
use rustls::ClientConfig;

use super::{Credentials, Endpoint, Target};
use crate::error::{Error, Result};

/// The heading in the help text.
const HEADING: &str = "Server";

/// The flags of every command that connects to servers.
#[derive(Args, Clone, Debug)]
pub(crate) struct Servers {
    /// Client URLs of the servers. Connections are assigned round-robin.
    #[arg(long, value_name = "URL,...", value_delimiter = ',', default_value = "127.0.0.1:2379", help_heading = HEADING)]
    endpoints: Vec<String>,
    /// The CA certificate that signed the servers' certificates.
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    cacert: Option<PathBuf>,
    /// The client certificate.
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    cert: Option<PathBuf>,
    /// The private key of the client certificate.
    #[arg(long = "key", alias = "key-file", value_name = "FILE", help_heading = HEADING)]
    key_file: Option<PathBuf>,
    /// Use TLS without verifying the servers' certificates.
    #[arg(long, conflicts_with = "cacert", help_heading = HEADING)]
    insecure_skip_tls_verify: bool,
    /// The user name and password for authentication.
    #[arg(long, value_name = "NAME:PASSWORD", help_heading = HEADING)]
    user: Option<String>,
}

impl Servers {
    /// Builds the target without connecting to it. Fails with [`Error::Usage`] if an endpoint is invalid, the flags
    /// conflict, or a TLS file is unusable.
    pub(crate) fn target(&self) -> Result<Target> {
        let endpoints = self.endpoints.iter().map(|text| text.parse()).collect::<Result<Vec<Endpoint>>>()?;
        let files = Settings {
            cacert: self.cacert.clone(),
            cert: self.cert.clone(),
            key: self.key_file.clone(),
            skip_verify: self.insecure_skip_tls_verify,
            trusts_nobody: false,
        };
        let has_flag =
            files.cacert.is_some() || files.cert.is_some() || files.key.is_some() || files.skip_verify;
        let plain = endpoints.iter().any(|endpoint| endpoint.tls == Some(false));
        let secure = endpoints.iter().any(|endpoint| endpoint.tls == Some(true)) || has_flag;
        if plain && secure {
            let what = "an http:// endpoint conflicts with an https:// endpoint or a TLS flag; leave one of them out";
            return Err(Error::Usage(what.to_owned()));
        }
        let tls = if secure { Some(tls_config(&files)?) } else { None };
        Ok(Target { endpoints, tls, server_name: None, token: None, credentials: None })
    }

    /// The value of `--user`, if given. Fails with [`Error::Usage`] if it is not NAME:PASSWORD.
    pub(crate) fn credentials(&self) -> Result<Option<Credentials>> {
        let Some(user) = &self.user else { return Ok(None) };
        match user.split_once(':') {
            Some((name, password)) if !name.is_empty() => {
                Ok(Some(Credentials { name: name.to_owned(), password: password.to_owned() }))
            }
            _ => Err(Error::Usage("--user must be NAME:PASSWORD".to_owned())),
        }
    }
}

/// Fails if a file is unreadable or invalid.
pub(crate) fn tls_config(settings: &Settings) -> Result<Arc<ClientConfig>> {
    if settings.cert.is_some() != settings.key.is_some() {
        return Err(Error::Usage("--cert and --key must be used together; give both or neither".to_owned()));
    }
    settings
        .config()
        .map(Arc::new)
        .map_err(|error| Error::Usage(format!("cannot use {} {}: {error}", error.flag, error.path.display())))
}
