//! One connection to one endpoint, in the clear or over TLS.
//!
//! With TLS 1.3 a server refuses a client's certificate only after the client is through with the handshake. So a
//! connection counts as made when the server has said something ([`Connection::refusal`]): until then nothing that was sent
//! has been looked at, and it may be sent again.

use super::exit::Exit;
use super::security::Security;
use super::settings::Settings;
use discovery::{Address, Place, Stream};
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::transport::{Channel, Endpoint};

/// grpc-go pings no more often, and servers refuse clients that do.
const KEEPALIVE_FLOOR: Duration = Duration::from_secs(10);

/// Makes connections as the flags want them.
#[derive(Clone, Debug)]
pub(crate) struct Dialer {
    /// What the flags ask for.
    tls: Option<Arc<ClientConfig>>,
    /// What certificates have to be good for, in place of each endpoint's host.
    pub(crate) server_name: Option<String>,
}

/// A channel, and what is known of the server behind it.
#[derive(Clone)]
pub(crate) struct Connection {
    pub(crate) channel: Channel,
    heard: Heard,
}

/// What has come from a server.
#[derive(Clone, Debug, Default)]
struct Heard(Arc<Mutex<Word>>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum Word {
    #[default]
    Nothing,
    /// It has begun to speak HTTP/2.
    Something,
    /// It has ended the connection before that.
    Refusal(String),
}

impl Dialer {
    /// Reads certificates and keys.
    pub(crate) fn new(security: &Security) -> Result<Dialer, Exit> {
        Ok(Dialer { tls: security.open()?, server_name: security.server_name.clone() })
    }

    /// How an endpoint is spoken to. One without a scheme of its own is spoken to as the first one is.
    pub(crate) fn tls(
        &self,
        address: &Address,
        first: &Address,
    ) -> Result<Option<Arc<ClientConfig>>, String> {
        match (address.is_secure.or(first.is_secure), &self.tls) {
            (Some(false), _) => Ok(None),
            (None, asked) => Ok(asked.clone()),
            (Some(true), Some(asked)) => Ok(Some(asked.clone())),
            (Some(true), None) => systems().map(Some),
        }
    }

    /// # Errors
    /// Why there is no connection.
    pub(crate) async fn dial(
        &self,
        endpoint: &str,
        first: &str,
        settings: &Settings,
    ) -> Result<Connection, String> {
        let address = Address::parse(endpoint)?;
        // One that is no address decides nothing.
        let tls = self.tls(&address, Address::parse(first).as_ref().unwrap_or(&address))?;
        let uri = match (&address.place, &tls) {
            (Place::Host(authority), None) => format!("http://{authority}"),
            (Place::Host(authority), Some(_)) => format!("https://{authority}"),
            (Place::Socket(path), None) => format!("unix:{path}"),
            (Place::Socket(_), Some(_)) => "https://localhost".to_owned(),
        };
        let endpoint = Endpoint::from_shared(uri)
            .map_err(|error| chain(&error))?
            .connect_timeout(settings.dial_timeout)
            .http2_keep_alive_interval(settings.keepalive_time.max(KEEPALIVE_FLOOR))
            .keep_alive_timeout(settings.keepalive_timeout)
            .tcp_nodelay(true);
        let heard = Heard::default();
        let connected = match tls {
            None => {
                heard.note(Word::Something);
                endpoint.connect().await
            }
            Some(config) => {
                let name =
                    tls::server_name(self.server_name.as_deref().unwrap_or_else(|| address.server_name()));
                let (place, listener) = (address.place, heard.clone());
                let connect = move |_| {
                    let (place, config, name) = (place.clone(), config.clone(), name.clone());
                    let heard = listener.clone();
                    async move { shake_hands(&place, config, name, heard).await.map(TokioIo::new) }
                };
                endpoint.connect_with_connector(tower::service_fn(connect)).await
            }
        };
        connected.map(|channel| Connection { channel, heard }).map_err(|error| chain(&error))
    }
}

impl Connection {
    /// Why the server has never spoken on it, if that is so.
    pub(crate) fn refusal(&self) -> Option<String> {
        match &*self.heard.lock() {
            Word::Something => None,
            Word::Nothing => Some("the server ended the connection".to_owned()),
            Word::Refusal(why) => Some(format!("error reading server preface: {why}")),
        }
    }
}

impl Heard {
    /// The first word counts.
    fn note(&self, word: Word) {
        let mut known = self.lock();
        if *known == Word::Nothing {
            *known = word;
        }
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Word> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// For `https://` where no flag says more: whom the system trusts.
fn systems() -> Result<Arc<ClientConfig>, String> {
    static CONFIG: OnceLock<Result<Arc<ClientConfig>, String>> = OnceLock::new();
    let read = || tls::Settings::default().config().map(Arc::new).map_err(|error| error.why);
    CONFIG.get_or_init(read).clone()
}

async fn shake_hands(
    place: &Place,
    config: Arc<ClientConfig>,
    name: rustls::pki_types::ServerName<'static>,
    heard: Heard,
) -> io::Result<Listening<TlsStream<Box<dyn Stream>>>> {
    let stream = place.connect().await?;
    let stream = TlsConnector::from(config).connect(name, stream).await.map_err(|error| {
        io::Error::other(format!("transport: authentication handshake failed: {}", words(&error)))
    })?;
    Ok(Listening { stream, heard })
}

/// In Go's words, where they are TLS's.
fn words(error: &io::Error) -> String {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        Some(error) => tls::words(error),
        None if error.kind() == io::ErrorKind::UnexpectedEof => "EOF".to_owned(),
        None => error.to_string(),
    }
}

/// Notes what comes first.
struct Listening<S> {
    stream: S,
    heard: Heard,
}

impl<S: Stream> Listening<S> {
    /// A server that refuses a certificate says why and reads no further. Writing may fail before anybody has listened, so
    /// the failure is told when its last word is there: that, or the end, comes to every connection that has failed.
    fn hear_out<T>(&mut self, cx: &mut Context<'_>, written: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if matches!(written, Poll::Ready(Err(_))) && *self.heard.lock() == Word::Nothing {
            _ = ready!(Pin::new(self).poll_read(cx, &mut ReadBuf::new(&mut [0])));
        }
        written
    }
}

impl<S: Stream> AsyncRead for Listening<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(cx, buffer);
        match &read {
            Poll::Ready(Ok(())) if buffer.filled().len() > before => self.heard.note(Word::Something),
            Poll::Ready(Ok(())) => self.heard.note(Word::Refusal("EOF".to_owned())),
            Poll::Ready(Err(error)) => self.heard.note(Word::Refusal(words(error))),
            Poll::Pending => {}
        }
        read
    }
}

impl<S: Stream> AsyncWrite for Listening<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.hear_out(cx, written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(cx);
        self.hear_out(cx, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// An error with everything that led to it. Some errors tell their cause themselves, and it is not told again.
fn chain(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(Some(error), |error| error.source()).map(ToString::to_string);
    causes.fold(String::new(), |told, cause| match told.as_str() {
        "" => cause,
        _ if told.ends_with(&cause) => told,
        _ => format!("{told}: {cause}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cause_that_was_told_is_not_told_again() {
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

    /// Takes nothing, and has a last word that comes a little later.
    struct Refusing {
        has_come: bool,
    }

    impl AsyncRead for Refusing {
        fn poll_read(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            _: &mut ReadBuf<'_>,
        ) -> Poll<io::Result<()>> {
            if std::mem::replace(&mut self.has_come, true) {
                Poll::Ready(Err(io::Error::other("certificate required")))
            } else {
                Poll::Pending
            }
        }
    }

    impl AsyncWrite for Refusing {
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
    fn a_refusal_is_heard_though_writing_has_failed_before() {
        let mut cx = Context::from_waker(std::task::Waker::noop());
        let connection = || Listening { stream: Refusing { has_come: false }, heard: Heard::default() };
        let (mut writing, mut flushing) = (connection(), connection());
        assert!(Pin::new(&mut writing).poll_write(&mut cx, b"PRI").is_pending());
        assert!(matches!(Pin::new(&mut writing).poll_write(&mut cx, b"PRI"), Poll::Ready(Err(_))));
        assert!(Pin::new(&mut flushing).poll_flush(&mut cx).is_pending());
        assert!(matches!(Pin::new(&mut flushing).poll_flush(&mut cx), Poll::Ready(Err(_))));
        for heard in [writing.heard, flushing.heard] {
            assert_eq!(*heard.lock(), Word::Refusal("certificate required".to_owned()));
        }
    }

    #[test]
    fn endpoints_without_a_scheme_follow_the_flags_or_the_first() {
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
