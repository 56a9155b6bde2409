//! Client endpoints in etcd's notation: hosts or Unix sockets, with or without a scheme.

use std::io;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UnixStream;
use tokio_rustls::TlsConnector;

/// A parsed endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// The host or socket to connect to.
    pub place: Target,
    /// Whether the scheme requires TLS. `None` leaves it to the flags.
    pub is_secure: Option<bool>,
}

/// The host or socket at which a server listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// `host:port`.
    Host(String),
    /// The path of a Unix socket.
    Socket(String),
}

/// A connection of any kind.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

impl Target {
    /// Connects to it, without TLS.
    pub async fn connect(&self) -> io::Result<Box<dyn Stream>> {
        Ok(match self {
            Target::Host(authority) => {
                let stream = crate::dial::connect(authority).await?;
                stream.set_nodelay(true)?;
                Box::new(stream)
            }
            Target::Socket(path) => Box::new(UnixStream::connect(path).await?),
        })
    }
}

impl Address {
    /// Parses an endpoint.
    ///
    /// # Errors
    /// If the scheme is unknown, or the path or port is missing or invalid. Without this check an invalid port would
    /// silently become port 80.
    pub fn parse(endpoint: &str) -> Result<Address, String> {
        let (scheme, rest) = match endpoint.split_once(':') {
            Some((scheme, rest)) if rest.starts_with("//") => (scheme.to_ascii_lowercase(), &rest[2..]),
            Some((scheme @ ("unix" | "unixs"), rest)) => (scheme.to_owned(), rest),
            _ => (String::new(), endpoint),
        };
        let is_secure = match scheme.as_str() {
            "http" => Some(false),
            "https" | "unixs" => Some(true),
            "" | "unix" => None,
            _ => return Err(format!("scheme {scheme} is not http, https, unix or unixs")),
        };
        if scheme.starts_with("unix") {
            return match rest {
                "" => Err("it has no path; expected unix:///PATH".to_owned()),
                path => Ok(Address { place: Target::Socket(path.to_owned()), is_secure }),
            };
        }
        let authority = rest.split('/').next().unwrap_or_default();
        match authority.rsplit_once(':').map(|(_, port)| (port, port.parse::<u16>())) {
            Some((_, Ok(_))) => {}
            Some((port, Err(_))) if !port.is_empty() && port.bytes().all(|b| b.is_ascii_digit()) => {
                return Err(format!("port {port} is above 65535"));
            }
            _ => return Err("it has no port; expected HOST:PORT".to_owned()),
        }
        Ok(Address { place: Target::Host(authority.to_owned()), is_secure })
    }

    /// Connects to it, with a TLS handshake if `tls` is given.
    pub async fn connect(&self, tls: Option<&TlsConnector>) -> io::Result<Box<dyn Stream>> {
        let stream = self.place.connect().await?;
        let Some(tls) = tls else { return Ok(stream) };
        Ok(Box::new(tls.connect(crate::tls::server_name(self.server_name()), stream).await?))
    }

    /// The name to verify in the server's certificate. For a Unix socket it is the file name, up to a colon.
    pub fn server_name(&self) -> &str {
        match &self.place {
            Target::Host(authority) => {
                let host = authority.rsplit_once(':').map_or(authority.as_str(), |(host, _)| host);
                host.trim_start_matches('[').trim_end_matches(']')
            }
            Target::Socket(path) => {
                let file = path.rsplit('/').next().unwrap_or_default();
                file.split(':').next().unwrap_or_default()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_with_and_without_a_scheme() {
        let host = |authority: &str| Target::Host(authority.to_owned());
        let socket = |path: &str| Target::Socket(path.to_owned());
        for (endpoint, place, is_secure, name) in [
            ("h:1", host("h:1"), None, "h"),
            ("http://h:1", host("h:1"), Some(false), "h"),
            ("HTTP://h:1/", host("h:1"), Some(false), "h"),
            ("https://h:1/path", host("h:1"), Some(true), "h"),
            ("[::1]:1", host("[::1]:1"), None, "::1"),
            ("unix:///run/s", socket("/run/s"), None, "s"),
            ("unix:s", socket("s"), None, "s"),
            ("unixs:///run/localhost:1", socket("/run/localhost:1"), Some(true), "localhost"),
            ("unixs://localhost:1", socket("localhost:1"), Some(true), "localhost"),
        ] {
            let address = Address::parse(endpoint).unwrap();
            assert_eq!((&address.place, address.is_secure), (&place, is_secure), "{endpoint}");
            assert_eq!(address.server_name(), name, "{endpoint}");
        }
        assert_eq!(Address::parse("h:99999").unwrap_err(), "port 99999 is above 65535");
        for endpoint in ["h", "http://h", "h:", "h:x", "[::1]", "http://h/a:1"] {
            assert!(Address::parse(endpoint).unwrap_err().contains("no port"), "{endpoint}");
        }
        assert!(Address::parse("unix://").unwrap_err().contains("no path"));
        assert!(Address::parse("htps://h:1").unwrap_err().contains("is not http, https"));
    }
}
