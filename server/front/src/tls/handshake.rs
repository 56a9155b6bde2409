//! The handshake of one connection.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rustls::server::Acceptor;
use tokio::time::timeout;
use tokio_rustls::LazyConfigAcceptor;

use super::{Tls, address, verifier};
use crate::net::NetStream;
use crate::net::Protocols;

/// As in etcd.
const LIMIT: Duration = Duration::from_secs(10);

/// Who may go on.
pub(crate) struct Admitted {
    pub(crate) wire: NetStream,
    /// The caller's common name, if it is to be passed on.
    pub(crate) common_name: Option<Arc<str>>,
}

impl Tls {
    /// `None` if it came to nothing; the log knows why.
    pub(crate) async fn admit(&self, wire: NetStream, serves: Protocols) -> Option<Admitted> {
        let caller = wire.peer_addr();
        let mut server_name = String::new();
        let shaken = match timeout(LIMIT, self.shake(wire, serves, caller, &mut server_name)).await {
            Ok(shaken) => shaken,
            Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "i/o timeout")),
        };
        shaken.inspect_err(|error| self.rejections.tell(caller, &server_name, error)).ok()
    }

    async fn shake(
        &self,
        wire: NetStream,
        serves: Protocols,
        caller: Option<SocketAddr>,
        server_name: &mut String,
    ) -> io::Result<Admitted> {
        let hello = LazyConfigAcceptor::new(Acceptor::default(), wire).await?;
        server_name.push_str(hello.client_hello().server_name().unwrap_or_default());
        let stream = hello.into_stream(self.config(serves)).await?;
        let shown = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let mut common_name = None;
        if let (Some(rules), Some(certificate)) = (&self.settings.callers, shown) {
            let parsed = verifier::parse(certificate).map_err(io::Error::other)?;
            if let (true, Some(caller)) = (rules.check_address, caller) {
                address::check(&parsed, caller.ip()).await.map_err(io::Error::other)?;
            }
            common_name =
                (rules.tell_name && !parsed.common_name.is_empty()).then(|| parsed.common_name.into());
        }
        Ok(Admitted { wire: NetStream::Tls(Box::new(stream.into())), common_name })
    }
}
