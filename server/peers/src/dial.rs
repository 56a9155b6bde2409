//! Dials connections to peers.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use hyper::client::conn::http1::{Builder, SendRequest};
use hyper_util::rt::TokioIo;
use net::front::NetStream;
use net::front::tls::{AllowedNames, ConnectError, Connector, Suite, Version};
use tokio::net::{TcpSocket, UnixStream};
use tokio::task::AbortHandle;
use tokio::time::timeout;

use crate::body::Outgoing;
use crate::error::Error;

/// As in etcd.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// How to dial peers. The files are read for each connection.
#[derive(Clone, Debug)]
pub struct DialOptions {
    /// The client certificate and its key.
    pub identity: Option<(PathBuf, PathBuf)>,
    /// The CA file for peer certificates; the system's CAs if `None`.
    pub authorities: Option<PathBuf>,
    /// A list of revoked peer certificates.
    pub revoked: Option<PathBuf>,
    /// Whether to verify peer certificates.
    pub verify: bool,
    /// The name to verify instead of the URL's host.
    pub server_name: Option<String>,
    /// The allowed common names or host names of peer certificates.
    pub allowed: AllowedNames,
    /// TLS 1.2 cipher suites to offer; all if empty.
    pub suites: Vec<Suite>,
    /// The minimum and maximum TLS version.
    pub versions: (Version, Version),
    /// The source address of connections.
    pub local_address: Option<IpAddr>,
    /// The connect timeout for each of a peer's addresses.
    pub timeout: Duration,
}

impl Default for DialOptions {
    fn default() -> DialOptions {
        DialOptions {
            identity: None,
            authorities: None,
            revoked: None,
            verify: true,
            server_name: None,
            allowed: AllowedNames::Anyone,
            suites: Vec::new(),
            versions: (Version::Tls12, Version::Tls13),
            local_address: None,
            timeout: Duration::from_secs(2),
        }
    }
}

/// Dropping it closes the connection, even with a request in flight.
pub(crate) struct Connection {
    pub(crate) requests: SendRequest<Outgoing>,
    task: AbortHandle,
}

impl Connection {
    /// Speaks HTTP/1.1 over `stream`. Sends nothing yet.
    pub(crate) async fn over(stream: NetStream) -> Result<Connection, Error> {
        let (requests, connection) =
            Builder::new().title_case_headers(true).handshake(TokioIo::new(stream)).await?;
        Ok(Connection { requests, task: tokio::spawn(connection).abort_handle() })
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.task.abort();
    }
}

pub(crate) struct Dialer {
    options: DialOptions,
    pub(crate) tls: Arc<Connector>,
}

impl Dialer {
    pub(crate) fn new(options: DialOptions) -> Dialer {
        let (cert, key) = options.identity.clone().unzip();
        let cacert = options.authorities.clone();
        let files =
            net::tls::Settings { cacert, cert, key, skip_verify: !options.verify, trusts_nobody: false };
        let tls = Connector::new(files, options.revoked.clone(), options.suites.clone(), options.versions);
        Dialer { tls: Arc::new(tls), options }
    }

    pub(crate) async fn dial(&self, url: &Url) -> Result<Connection, Error> {
        Connection::over(self.connect(url).await?).await
    }

    /// Opens a connection on which the caller speaks HTTP itself.
    pub(crate) async fn connect(&self, url: &Url) -> Result<NetStream, Error> {
        let socket = self.open_socket(url).await.map_err(|error| dial_error(url, &error))?;
        let secured = timeout(HANDSHAKE_TIMEOUT, self.secure(url, socket)).await;
        secured.map_err(|elapsed| dial_error(url, &io::Error::from(elapsed)))?
    }

    /// The first step of [`Dialer::connect`].
    pub(crate) async fn open_socket(&self, url: &Url) -> io::Result<NetStream> {
        if url.unix { self.unix(&url.address).await } else { self.any_address(&url.address).await }
    }

    /// The second step: the TLS handshake, if the URL asks for one. It has no timeout of its own.
    pub(crate) async fn secure(&self, url: &Url, socket: NetStream) -> Result<NetStream, Error> {
        if !url.secure {
            return Ok(socket);
        }
        let host = self.options.server_name.as_deref().unwrap_or(url.host());
        let secured = Arc::clone(&self.tls).connect(socket, host, &self.options.allowed).await;
        secured.map_err(|why| Error::Dial { address: url.address.clone(), why })
    }

    async fn unix(&self, path: &str) -> io::Result<NetStream> {
        let stream = timeout(self.options.timeout, UnixStream::connect(path)).await??;
        Ok(NetStream::Unix(stream))
    }

    async fn any_address(&self, name: &str) -> io::Result<NetStream> {
        let local = self.options.local_address;
        let is_reachable =
            |address: &SocketAddr| local.is_none_or(|local| local.is_ipv4() == address.is_ipv4());
        let addresses = net::dial::lookup_host(name).await?.into_iter().filter(is_reachable);
        net::dial::connect_any(addresses, |address| self.tcp(address)).await
    }

    async fn tcp(&self, address: SocketAddr) -> io::Result<NetStream> {
        let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        // The ephemeral port must not keep a member on this machine from listening on it.
        socket.set_reuseaddr(true)?;
        if let Some(local) = self.options.local_address {
            socket.bind(SocketAddr::new(local, 0))?;
        }
        let stream = timeout(self.options.timeout, socket.connect(address)).await??;
        // Repeatedly dialing a closed local port can get that same ephemeral port, and connect the socket to itself.
        if stream.local_addr()? == address {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        NetStream::dialed(stream)
    }
}

/// Whether this error of [`Dialer::open_socket`] shows a closed port or silence. Any other error, such as a lack of
/// descriptors, says nothing about the peer.
pub(crate) fn is_closed_or_silent(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionRefused
            | io::ErrorKind::TimedOut
            | io::ErrorKind::HostUnreachable
            | io::ErrorKind::NetworkUnreachable
            // The file of a Unix socket is gone.
            | io::ErrorKind::NotFound
    )
}

pub(crate) fn dial_error(url: &Url, why: &io::Error) -> Error {
    Error::Dial { address: url.address.clone(), why: ConnectError::Io(why.to_string()) }
}

/// Peer URLs, as far as dialing needs them.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Url {
    pub(crate) secure: bool,
    pub(crate) unix: bool,
    /// `host:port`, or a socket path. Never contains a password.
    pub(crate) address: String,
}

impl Url {
    pub(crate) fn parse(text: &str) -> Result<Url, Error> {
        let (scheme, rest) = text.split_once(':').unwrap_or_default();
        let (secure, unix) = match scheme.to_ascii_lowercase().as_str() {
            "http" => (false, false),
            "https" => (true, false),
            "unix" => (false, true),
            "unixs" => (true, true),
            _ => return Err(Error::Invalid("URL scheme must be http, https, unix, or unixs".to_owned())),
        };
        let mut address = rest.strip_prefix("//").unwrap_or(rest);
        if !unix {
            address = address.rsplit('@').next().unwrap_or_default().trim_end_matches('/');
            if address.rsplit_once(':').is_none_or(|(_, port)| port.parse::<u16>().is_err()) {
                return Err(Error::Invalid(format!(
                    "URL address does not have the form \"host:port\": {address}"
                )));
            }
        }
        Ok(Url { secure, unix, address: address.to_owned() })
    }

    pub(crate) fn authority(&self) -> &str {
        if self.address.contains('/') { "localhost" } else { &self.address }
    }

    /// The name that the peer's certificate must be valid for.
    pub(crate) fn host(&self) -> &str {
        let authority = self.authority();
        authority.rsplit_once(':').map_or(authority, |(host, _)| host).trim_matches(['[', ']'])
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (scheme, secure) = (if self.unix { "unix" } else { "http" }, if self.secure { "s" } else { "" });
        write!(f, "{scheme}{secure}://{}", self.address)
    }
}
