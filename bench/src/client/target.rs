//! The endpoints and credentials to connect with, and the flags that select them.

use std::fmt;
use std::net::TcpStream;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use net::tls::Settings;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;

use crate::error::{Error, Result};

/// The timeout for connecting, for the handshake, and for a blocking unary call.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Endpoint {
    pub(crate) host: String,
    pub(crate) port: u16,
    /// Set by the URL scheme. Without a scheme, the TLS flags decide.
    pub(crate) tls: Option<bool>,
}

impl FromStr for Endpoint {
    type Err = Error;

    fn from_str(text: &str) -> Result<Endpoint> {
        let wrong = || {
            let what = "is not an endpoint; write HOST:PORT, http://HOST:PORT or https://HOST:PORT";
            Error::Usage(format!("--endpoints {text:?} {what}"))
        };
        let (tls, address) = match text.split_once("://") {
            Some((scheme, address)) if scheme.eq_ignore_ascii_case("http") => (Some(false), address),
            Some((scheme, address)) if scheme.eq_ignore_ascii_case("https") => (Some(true), address),
            Some(_) => return Err(wrong()),
            None => (None, text),
        };
        let (host, port) = address.strip_suffix('/').unwrap_or(address).rsplit_once(':').ok_or_else(wrong)?;
        let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
        let colon = bare.is_none() && host.contains(':');
        let host = bare.unwrap_or(host);
        if host.is_empty() || colon || host.contains(|c: char| c == '/' || c == '@' || !c.is_ascii_graphic())
        {
            return Err(wrong());
        }
        Ok(Endpoint { host: host.to_owned(), port: port.parse().map_err(|_| wrong())?, tls })
    }
}

#[derive(Clone)]
pub(crate) struct Credentials {
    pub(crate) name: String,
    pub(crate) password: String,
}

#[derive(Clone)]
pub(crate) struct Target {
    /// Connections are assigned to them round-robin.
    pub(crate) endpoints: Vec<Endpoint>,
    /// `None` for plain TCP.
    pub(crate) tls: Option<Arc<ClientConfig>>,
    /// The name to verify certificates against, instead of each endpoint's host.
    pub(crate) server_name: Option<String>,
    pub(crate) token: Option<Arc<str>>,
    /// With these, a client logs in again when a server rejects its token.
    pub(crate) credentials: Option<Credentials>,
}

impl Target {
    /// A server on this machine.
    pub(crate) fn local(port: u16, tls: Option<Arc<ClientConfig>>) -> Target {
        let endpoint = Endpoint { host: "127.0.0.1".to_owned(), port, tls: Some(tls.is_some()) };
        Target { endpoints: vec![endpoint], tls, server_name: None, token: None, credentials: None }
    }

    pub(crate) fn endpoint(&self, connection: usize) -> &Endpoint {
        &self.endpoints[connection % self.endpoints.len()]
    }

    /// The same, with only the endpoint of `connection`.
    pub(crate) fn only(&self, connection: usize) -> Target {
        Target { endpoints: vec![self.endpoint(connection).clone()], ..self.clone() }
    }

    /// The name to verify the certificate of a connection's server against.
    pub(crate) fn server_name(&self, connection: usize) -> ServerName<'static> {
        net::tls::server_name(self.server_name.as_deref().unwrap_or(&self.endpoint(connection).host))
    }

    pub(super) fn scheme(&self) -> &'static str {
        if self.tls.is_some() { "https" } else { "http" }
    }

    pub(crate) fn name(&self, connection: usize) -> String {
        format!("{}://{}", self.scheme(), self.endpoint(connection))
    }

    /// Connects to the first address of the endpoint that accepts.
    pub(super) fn dial(&self, connection: usize) -> Result<TcpStream> {
        let endpoint = self.endpoint(connection);
        let failed = |error: std::io::Error| {
            let what = "is a server running there, and is the port its client port?";
            Error::Usage(format!("cannot reach {}: {error}; {what}", self.name(connection)))
        };
        let addresses = net::dial::resolve(&endpoint.to_string()).map_err(failed)?;
        let mut last = std::io::Error::other("the host name does not resolve to an address");
        for address in addresses {
            match TcpStream::connect_timeout(&address, CONNECT_TIMEOUT) {
                Ok(stream) => {
                    // The client batches calls itself, so Nagle's algorithm would only add delay.
                    stream.set_nodelay(true).map_err(failed)?;
                    return Ok(stream);
                }
                Err(error) => last = error,
            }
        }
        Err(failed(last))
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Endpoint { host, port, .. } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_endpoints() {
        let read = |text: &str| text.parse::<Endpoint>().map(|one| (one.to_string(), one.tls)).ok();
        assert_eq!(read("127.0.0.1:2379"), Some(("127.0.0.1:2379".to_owned(), None)));
        assert_eq!(read("http://etcd-0:2379/"), Some(("etcd-0:2379".to_owned(), Some(false))));
        assert_eq!(read("https://[::1]:1"), Some(("[::1]:1".to_owned(), Some(true))));
        assert_eq!(read("HTTP://etcd-0:2379"), Some(("etcd-0:2379".to_owned(), Some(false))));
        for wrong in ["", "x", ":1", "x:", "x:99999", "ftp://x:1", "::1:2379", "http://u@x:1", "x:1/y"] {
            assert_eq!(read(wrong), None, "{wrong:?}");
        }
    }
}
