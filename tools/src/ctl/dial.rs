//! Connects to one endpoint, in plaintext or over TLS.
//!
//! With TLS 1.3, a server rejects a client certificate only after the client has finished its handshake. So a
//! connection counts as established only when the server has sent its HTTP/2 preface ([`Connection::rejection`]). Until
//! then the server has processed no request, and any request is safe to retry.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use net::discovery::{Address, Stream, Target};
use net::tls;
use net::tls::io_error_text;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel, Endpoint};

use super::settings::{Security, Settings};
use crate::cli::Exit;

/// grpc-go never pings more often, and servers disconnect clients that do.
const MIN_KEEPALIVE_TIME: Duration = Duration::from_secs(10);

#[derive(Clone, Debug)]
pub(crate) struct Dialer {
    /// `None` if the flags do not request TLS.
    tls: Option<Arc<ClientConfig>>,
    /// The name to verify certificates against, instead of each endpoint's host.
    pub(crate) server_name: Option<String>,
}

#[derive(Clone)]
pub(crate) struct Connection {
    pub(crate) channel: Channel,
    preface: Preface,
}

/// The outcome of the first read: the server's HTTP/2 preface, or why it closed the connection without one.
type Preface = Arc<OnceLock<Result<(), String>>>;

impl Dialer {
    pub(crate) fn new(security: &Security) -> Result<Dialer, Exit> {
        Ok(Dialer { tls: security.open()?, server_name: security.server_name.clone() })
    }

    pub(crate) fn server_name(&self, address: &Address) -> ServerName<'static> {
        tls::server_name(self.server_name.as_deref().unwrap_or_else(|| address.server_name()))
    }

    /// The TLS configuration for an endpoint. An endpoint without a scheme uses that of the first endpoint.
    pub(crate) fn tls(
        &self,
        address: &Address,
        first: &Address,
    ) -> Result<Option<Arc<ClientConfig>>, String> {
        match (address.is_secure.or(first.is_secure), &self.tls) {
            (Some(false), _) => Ok(None),
            (None, requested) => Ok(requested.clone()),
            (Some(true), Some(requested)) => Ok(Some(requested.clone())),
            (Some(true), None) => system_config().map(Some),
        }
    }

    /// Connects to the endpoint with this index. The error is the reason why that failed.
    pub(crate) async fn dial(&self, at: usize, settings: &Settings) -> Result<Connection, String> {
        let (address, first) = (Address::parse(&settings.endpoints[at])?, &settings.endpoints[0]);
        // An invalid first endpoint has no effect on the scheme.
        let tls = self.tls(&address, Address::parse(first).as_ref().unwrap_or(&address))?;
        let uri = match (&address.place, &tls) {
            (Target::Host(authority), None) => format!("http://{authority}"),
            (Target::Host(authority), Some(_)) => format!("https://{authority}"),
            (Target::Socket(path), None) => format!("unix:{path}"),
            (Target::Socket(_), Some(_)) => "https://localhost".to_owned(),
        };
        let endpoint = Endpoint::from_shared(uri)
            .map_err(|error| chain(&error))?
            .connect_timeout(settings.dial_timeout)
            .http2_keep_alive_interval(settings.keepalive_time.max(MIN_KEEPALIVE_TIME))
            .keep_alive_timeout(settings.keepalive_timeout)
            .tcp_nodelay(true);
        let preface = Preface::default();
        let tls = tls.map(|config| (TlsConnector::from(config), self.server_name(&address)));
        if tls.is_none() {
            preface.get_or_init(|| Ok(()));
        }
        let connected = match (address.place, tls) {
            (Target::Socket(_), None) => endpoint.connect().await,
            // tonic's own connector finds fewer host names than Go does.
            (place, tls) => {
                let preface = preface.clone();
                let connect = move |_| open_stream(place.clone(), tls.clone(), preface.clone());
                endpoint.connect_with_connector(tower::service_fn(connect)).await
            }
        };
        connected.map(|channel| Connection { channel, preface }).map_err(|error| chain(&error))
    }
}

impl Connection {
    /// Why the server has not sent its preface, or `None` if it has.
    pub(crate) fn rejection(&self) -> Option<String> {
        match self.preface.get() {
            Some(Ok(())) => None,
            None => Some("the server closed the connection".to_owned()),
            Some(Err(why)) => Some(format!("error reading server preface: {why}")),
        }
    }
}

/// The configuration for `https://` without TLS flags. It trusts the system's CAs.
fn system_config() -> Result<Arc<ClientConfig>, String> {
    static CONFIG: OnceLock<Result<Arc<ClientConfig>, String>> = OnceLock::new();
    let read = || tls::Settings::default().config().map(Arc::new).map_err(|error| error.why);
    CONFIG.get_or_init(read).clone()
}

async fn open_stream(
    place: Target,
    tls: Option<(TlsConnector, ServerName<'static>)>,
    preface: Preface,
) -> io::Result<TokioIo<Box<dyn Stream>>> {
    let stream = place.connect().await?;
    let Some((connector, name)) = tls else { return Ok(TokioIo::new(stream)) };
    let stream = connector.connect(name, stream).await.map_err(|error| {
        io::Error::other(format!("transport: authentication handshake failed: {}", io_error_text(&error)))
    })?;
    Ok(TokioIo::new(Box::new(PrefaceStream { stream, preface })))
}

/// Records the outcome of the first read.
struct PrefaceStream<S> {
    stream: S,
    preface: Preface,
}

impl<S: Stream> PrefaceStream<S> {
    /// A server that rejects a certificate sends an alert and stops reading, so a write may fail before the alert is
    /// read. This holds back the write error until a read returns the alert or EOF, one of which arrives on every
    /// failed connection.
    fn defer_write_error<T>(
        &mut self,
        cx: &mut Context<'_>,
        written: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if matches!(written, Poll::Ready(Err(_))) && self.preface.get().is_none() {
            _ = ready!(Pin::new(self).poll_read(cx, &mut ReadBuf::new(&mut [0])));
        }
        written
    }
}

impl<S: Stream> AsyncRead for PrefaceStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = ready!(Pin::new(&mut self.stream).poll_read(cx, buffer));
        self.preface.get_or_init(|| match &read {
            Ok(()) if buffer.filled().len() > before => Ok(()),
            Ok(()) => Err("EOF".to_owned()),
            Err(error) => Err(io_error_text(error)),
        });
        Poll::Ready(read)
    }
}

impl<S: Stream> AsyncWrite for PrefaceStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.defer_write_error(cx, written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(cx);
        self.defer_write_error(cx, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// Formats an error with all its causes. Skips a cause that the previous message already ends with.
fn chain(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(Some(error), |error| error.source()).map(ToString::to_string);
    causes.fold(String::new(), |message, cause| match message.as_str() {
        "" => cause,
        _ if message.ends_with(&cause) => message,
        _ => format!("{message}: {cause}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn does_not_repeat_a_cause() {
        #[derive(Debug)]
        struct Layer(&'static str, Option<Box<Layer>>);
        impl std::fmt::Display for Layer {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(self.0)
            }
        }
        impl std::error::Error for Layer {
            fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
                self.1.as_deref().map(|cause| cause as _)
            }
        }
        let refused = || Some(Box::new(Layer("refused", None)));
        assert_eq!(chain(&Layer("cannot connect", refused())), "cannot connect: refused");
        assert_eq!(chain(&Layer("cannot connect: refused", refused())), "cannot connect: refused");
    }

    /// Fails every write, and returns its alert on the second read.
    struct RejectingStream {
        is_alert_ready: bool,
    }

    impl AsyncRead for RejectingStream {
        fn poll_read(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            _: &mut ReadBuf<'_>,
        ) -> Poll<io::Result<()>> {
            if std::mem::replace(&mut self.is_alert_ready, true) {
                Poll::Ready(Err(io::Error::other("certificate required")))
            } else {
                Poll::Pending
            }
        }
    }

    impl AsyncWrite for RejectingStream {
        fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, _: &[u8]) -> Poll<io::Result<usize>> {
            Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    #[test]
    fn reports_the_alert_even_if_a_write_fails_first() {
        let mut cx = Context::from_waker(std::task::Waker::noop());
        let connection = || PrefaceStream {
            stream: RejectingStream { is_alert_ready: false },
            preface: Preface::default(),
        };
        let (mut writing, mut flushing) = (connection(), connection());
        assert!(Pin::new(&mut writing).poll_write(&mut cx, b"PRI").is_pending());
        assert!(matches!(Pin::new(&mut writing).poll_write(&mut cx, b"PRI"), Poll::Ready(Err(_))));
        assert!(Pin::new(&mut flushing).poll_flush(&mut cx).is_pending());
        assert!(matches!(Pin::new(&mut flushing).poll_flush(&mut cx), Poll::Ready(Err(_))));
        for preface in [writing.preface, flushing.preface] {
            assert_eq!(preface.get(), Some(&Err("certificate required".to_owned())));
        }
    }

    #[test]
    fn endpoints_without_a_scheme_follow_the_flags_or_the_first_endpoint() {
        let config =
            Arc::new(tls::Settings { skip_verify: true, ..tls::Settings::default() }.config().unwrap());
        let is_secure = |tls: &Option<Arc<ClientConfig>>, endpoint: &str, first: &str| {
            let dialer = Dialer { tls: tls.clone(), server_name: None };
            let [address, first] = [endpoint, first].map(|one| Address::parse(one).unwrap());
            dialer.tls(&address, &first).unwrap().is_some()
        };
        let (without, with) = (None, Some(config));
        for (endpoint, first, expected) in [
            ("h:1", "h:1", [false, true]),
            ("http://h:1", "h:1", [false, false]),
            ("https://h:1", "h:1", [true, true]),
            ("h:1", "http://h:1", [false, false]),
            ("h:1", "https://h:1", [true, true]),
            ("unix:s", "unix:s", [false, true]),
            ("unixs:s", "unix:s", [true, true]),
        ] {
            let found = [&without, &with].map(|tls| is_secure(tls, endpoint, first));
            assert_eq!(found, expected, "{endpoint} behind {first}");
        }
    }
}
