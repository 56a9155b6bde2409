//! Making a connection to a peer.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use front::Wire;
use front::tls::{Allowed, Connector, Suite, Version};
use hyper::client::conn::http1::{Builder, SendRequest};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpSocket, UnixStream, lookup_host};
use tokio::task::AbortHandle;
use tokio::time::timeout;

use crate::Error;
use crate::body::Outgoing;
use crate::url::Url;

/// As in etcd.
const HANDSHAKE: Duration = Duration::from_secs(10);

/// How peers are dialed. Files are read for each connection.
#[derive(Clone, Debug)]
pub struct Dialing {
    /// The certificate to show, and its key.
    pub identity: Option<(PathBuf, PathBuf)>,
    /// Who must have signed the certificates of peers; the system's authorities if `None`.
    pub authorities: Option<PathBuf>,
    /// Whether their certificates are checked at all.
    pub verify: bool,
    /// What they must be good for, if not for the host of the URL.
    pub server_name: Option<String>,
    /// What else that certificate must say.
    pub allowed: Allowed,
    /// Suites of TLS 1.2 to offer; all if empty.
    pub suites: Vec<Suite>,
    /// The lowest version of TLS and the highest.
    pub versions: (Version, Version),
    /// The address that connections come from.
    pub local_address: Option<IpAddr>,
    /// For each address of a peer.
    pub timeout: Duration,
}

impl Default for Dialing {
    fn default() -> Dialing {
        Dialing {
            identity: None,
            authorities: None,
            verify: true,
            server_name: None,
            allowed: Allowed::Anyone,
            suites: Vec::new(),
            versions: (Version::Tls12, Version::Tls13),
            local_address: None,
            timeout: Duration::from_secs(2),
        }
    }
}

/// Closed when it is dropped, whatever is under way.
pub(crate) struct Connection {
    pub(crate) requests: SendRequest<Outgoing>,
    task: AbortHandle,
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.task.abort();
    }
}

pub(crate) struct Dialer {
    dialing: Dialing,
    tls: Arc<Connector>,
}

impl Dialer {
    pub(crate) fn new(dialing: Dialing) -> Dialer {
        let (cert, key) = dialing.identity.clone().unzip();
        let cacert = dialing.authorities.clone();
        let files = tls::Settings { cacert, cert, key, skip_verify: !dialing.verify, trusts_nobody: false };
        Dialer { tls: Arc::new(Connector::new(files, dialing.suites.clone(), dialing.versions)), dialing }
    }

    pub(crate) async fn dial(&self, url: &Url) -> Result<Connection, Error> {
        let failed = |error: io::Error| Error::Dial { address: url.address.clone(), why: error.to_string() };
        let wire = self.wire(url).await.map_err(failed)?;
        let (requests, connection) =
            Builder::new().title_case_headers(true).handshake(TokioIo::new(wire)).await?;
        Ok(Connection { requests, task: tokio::spawn(connection).abort_handle() })
    }

    async fn wire(&self, url: &Url) -> io::Result<Wire> {
        let wire = match url.unix {
            true => Wire::Unix(timeout(self.dialing.timeout, UnixStream::connect(&url.address)).await??),
            false => self.any_address(&url.address).await?,
        };
        if !url.secure {
            return Ok(wire);
        }
        let host = self.dialing.server_name.as_deref().unwrap_or(url.host());
        timeout(HANDSHAKE, Arc::clone(&self.tls).connect(wire, host, &self.dialing.allowed))
            .await?
            .map_err(io::Error::other)
    }

    async fn any_address(&self, name: &str) -> io::Result<Wire> {
        let mut outcome = Err(io::Error::other("no such host"));
        for address in lookup_host(name).await? {
            outcome = self.tcp(address).await;
            if outcome.is_ok() {
                break;
            }
        }
        outcome
    }

    async fn tcp(&self, address: SocketAddr) -> io::Result<Wire> {
        let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        // The port that it gets must not keep a member on this machine from listening there.
        socket.set_reuseaddr(true)?;
        if let Some(local) = self.dialing.local_address {
            socket.bind(SocketAddr::new(local, 0))?;
        }
        let stream = timeout(self.dialing.timeout, socket.connect(address)).await??;
        // Who dials a closed port of its own machine often enough is given that port, and reaches itself.
        if stream.local_addr()? == address {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        Wire::dialed(stream)
    }
}
