//! The connection to one endpoint.

use std::future::pending;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use base::threads::lock;
use bytes::Bytes;
use h2::client::SendRequest;
use h2::{Ping, PingPong, Reason};
use net::discovery::{Stream, Target};
use rustls::ClientConfig;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::Upstream;
use crate::proxy::config::{ClientTls, DIAL_TIMEOUT, Endpoint};

const MIN_BACKOFF: Duration = Duration::from_millis(50);
const MAX_BACKOFF: Duration = Duration::from_secs(2);
/// How long other endpoints are preferred after a call found this one unavailable.
const AVOID_TIME: Duration = Duration::from_secs(5);

/// What a member may send on a call that the proxy does not read.
const STREAM_WINDOW: u32 = 1 << 20;
/// The largest window, so that such calls do not stop the others.
const CONNECTION_WINDOW: u32 = i32::MAX as u32;

pub(super) struct Member {
    pub(super) endpoint: Endpoint,
    connection: Mutex<Option<Connection>>,
    avoided_until: Mutex<Instant>,
}

#[derive(Clone)]
pub(super) struct Connection {
    pub(super) requests: SendRequest<Bytes>,
    /// Scheme and authority.
    pub(super) origin: Arc<str>,
    /// Each call notifies it when it opens, and holds it until it ends.
    pub(super) calls: Weak<Notify>,
    /// Tells `keep_connected` that the connection takes no new calls, as after GOAWAY.
    pub(super) draining: Arc<Notify>,
}

impl Member {
    pub(super) fn new(endpoint: Endpoint) -> Member {
        Member { endpoint, connection: Mutex::default(), avoided_until: Mutex::new(Instant::now()) }
    }

    pub(super) fn connection(&self) -> Option<Connection> {
        lock(&self.connection).clone()
    }

    pub(super) fn avoid(&self) {
        *lock(&self.avoided_until) = Instant::now() + AVOID_TIME;
    }

    pub(super) fn is_avoided(&self) -> bool {
        Instant::now() < *lock(&self.avoided_until)
    }

    /// `host:port`, for requests.
    pub(super) fn authority(&self) -> &str {
        match &self.endpoint.address.place {
            Target::Host(authority) => authority,
            Target::Socket(_) => "localhost",
        }
    }

    /// Connects, with a TLS handshake that offers `protocol` if the endpoint uses TLS.
    pub(super) async fn dial(
        &self,
        upstream: &Arc<Upstream>,
        protocol: &str,
    ) -> Result<Box<dyn Stream>, String> {
        let address = &self.endpoint.address;
        let mut tls = None;
        if upstream.options.tls.is_used_for(address) {
            let upstream = Arc::clone(upstream);
            // The disk may stall, so do not read on the runtime's thread.
            let read = base::threads::io().call(move || upstream.options.tls.config()).await;
            let config =
                read.ok_or("reading the certificates has panicked")?.map_err(|error| error.to_string())?;
            let mut config = ClientConfig::clone(&config);
            config.alpn_protocols = vec![protocol.into()];
            tls = Some(Arc::new(config).into());
        }
        address.connect(tls.as_ref()).await.map_err(|error| ClientTls::error_text(&error))
    }
}

/// Connects to the member, and again whenever the connection ends.
pub(super) async fn keep_connected(upstream: Arc<Upstream>, member: Arc<Member>) {
    let (endpoint, mut backoff, mut last_error) = (&*member.endpoint.url, MIN_BACKOFF, String::new());
    loop {
        let opened = timeout(DIAL_TIMEOUT, open(&upstream, &member)).await;
        let error = match opened.unwrap_or_else(|_| Err("i/o timeout".to_owned())) {
            Ok((connection, running)) => {
                let draining = Arc::clone(&connection.draining);
                *lock(&member.connection) = Some(connection);
                upstream.connected.notify_waiters();
                info!(endpoint, "connected to endpoint");
                (backoff, last_error) = (MIN_BACKOFF, String::new());
                tokio::select! {
                    ended = running => ended.unwrap_or_else(|error| error.to_string()),
                    () = draining.notified() => "the member accepts no new calls".to_owned(),
                }
            }
            Err(error) => error,
        };
        *lock(&member.connection) = None;
        if error != last_error {
            warn!(endpoint, error, "endpoint is not connected; retrying");
            last_error = error;
        }
        sleep(backoff).await;
        backoff = (backoff * 2).min(MAX_BACKOFF);
    }
}

/// Returns the connection, and the task that runs it until it ends for the returned reason.
async fn open(upstream: &Arc<Upstream>, member: &Member) -> Result<(Connection, JoinHandle<String>), String> {
    let stream = member.dial(upstream, "h2").await?;
    let (requests, mut protocol) = h2::client::Builder::new()
        .initial_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .enable_push(false)
        // Late frames of calls that clients have canceled must not close the connection that all clients share.
        .max_local_error_reset_streams(None)
        .handshake(stream)
        .await
        .map_err(error_text)?;
    let mut pings = protocol.ping_pong().expect("taken only here");
    // A member rejects a certificate only after the handshake of TLS 1.3. The pong shows that it serves us.
    tokio::select! {
        biased;
        ended = &mut protocol => return Err(ended.map_or_else(error_text, |()| "EOF".to_owned())),
        pong = pings.ping(Ping::opaque()) => pong.map_err(error_text)?,
    };
    let scheme = if upstream.options.tls.is_used_for(&member.endpoint.address) { "https" } else { "http" };
    let origin = format!("{scheme}://{}", member.authority()).into();
    let (upstream, calls) = (Arc::clone(upstream), Arc::default());
    let connection = Connection { requests, origin, calls: Arc::downgrade(&calls), draining: Arc::default() };
    let running = tokio::spawn(async move {
        tokio::select! {
            // A ping also fails when the member ends the connection, whose reason comes first.
            biased;
            ended = protocol => {
                let ended = ended.inspect_err(|error| upstream.ping_backoff.connection_failed(error));
                ended.map_or_else(error_text, |()| "EOF".to_owned())
            }
            () = ping_until_silent(&upstream, pings, &calls) => "keepalive ping failed".to_owned(),
        }
    });
    Ok((connection, running))
}

/// How often members have closed a connection for too many pings. As in grpc-go, the interval doubles each time.
#[derive(Default)]
pub(super) struct PingBackoff(AtomicU32);

impl PingBackoff {
    fn connection_failed(&self, error: &h2::Error) {
        if error.reason() == Some(Reason::ENHANCE_YOUR_CALM) {
            self.0.fetch_add(1, Relaxed);
            warn!("a member has asked for fewer pings; doubling --dial-keepalive-time");
        }
    }

    fn interval(&self, configured: Duration) -> Duration {
        configured.saturating_mul(2u32.saturating_pow(self.0.load(Relaxed)))
    }
}

async fn ping_until_silent(upstream: &Upstream, mut pings: PingPong, calls: &Arc<Notify>) {
    let Some((interval, limit)) = upstream.options.pings else { return pending().await };
    loop {
        sleep(upstream.ping_backoff.interval(interval)).await;
        let next_call = calls.notified();
        if !upstream.options.pings_without_calls && Arc::strong_count(calls) == 1 {
            // Otherwise short calls could all fall between two checks.
            next_call.await;
        }
        if !matches!(timeout(limit, pings.ping(Ping::opaque())).await, Ok(Ok(_))) {
            return;
        }
    }
}

pub(super) fn error_text(error: h2::Error) -> String {
    error.get_io().map_or_else(|| error.to_string(), ClientTls::error_text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pings_slow_down_only_when_a_member_asks_for_it() {
        let backoff = PingBackoff::default();
        let seconds =
            [Reason::INTERNAL_ERROR, Reason::ENHANCE_YOUR_CALM, Reason::ENHANCE_YOUR_CALM].map(|reason| {
                backoff.connection_failed(&reason.into());
                backoff.interval(Duration::from_secs(10)).as_secs()
            });
        assert_eq!(seconds, [10, 20, 40]);
    }
}
