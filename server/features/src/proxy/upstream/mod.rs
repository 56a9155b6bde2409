//! The gRPC proxy's client: one HTTP/2 connection to each endpoint, and calls with undecoded messages on them.
//!
//! A task for each endpoint keeps it connected (`connection.rs`). Calls go to the connected endpoints in turn. An
//! endpoint that was unavailable is avoided for a while, unless no other is connected.

mod call;
mod connection;
mod failover;

use std::io::ErrorKind;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicUsize};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use base::threads::lock;
use bytes::Bytes;
pub(crate) use call::{Call, DEADLINE_EXCEEDED, is_unavailable};
use connection::{Connection, Member, PingBackoff};
pub(crate) use failover::{Request, is_read};
use http::HeaderValue;
use net::front::grpc::{Code, Metadata, Status};
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::timeout_at;

use crate::proxy::config::{ClientTls, DIAL_TIMEOUT, Endpoint};

pub(crate) struct Options {
    pub(crate) tls: ClientTls,
    /// The time between pings, and their timeout.
    pub(crate) pings: Option<(Duration, Duration)>,
    pub(crate) pings_without_calls: bool,
    pub(crate) max_send_bytes: usize,
    pub(crate) max_receive_bytes: usize,
}

/// The metadata that affects a member's response. Only clients with equal credentials share anything.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Credentials {
    pub(crate) token: Option<HeaderValue>,
    pub(crate) require_leader: bool,
}

impl Credentials {
    pub(crate) fn of(metadata: &Metadata) -> Result<Credentials, Status> {
        let token = metadata.token().map(HeaderValue::from_bytes).transpose();
        let mut token = token.map_err(|_| net::front::grpc::INVALID_AUTH_TOKEN)?;
        // Keeps it out of HPACK's table, which all clients share, and out of `Debug`.
        token.iter_mut().for_each(|token| token.set_sensitive(true));
        Ok(Credentials { token, require_leader: metadata.require_leader })
    }
}

pub(crate) struct Upstream {
    options: Options,
    /// Each with the task that keeps it connected.
    members: Mutex<Vec<(Arc<Member>, AbortHandle)>>,
    connected: Notify,
    ping_backoff: PingBackoff,
    turn: AtomicUsize,
    revision: AtomicI64,
}

impl Upstream {
    /// Starts connecting, on the current runtime.
    pub(crate) fn start(options: Options, endpoints: Vec<Endpoint>) -> Arc<Upstream> {
        let upstream = Arc::new(Upstream {
            options,
            members: Mutex::default(),
            connected: Notify::new(),
            ping_backoff: PingBackoff::default(),
            turn: AtomicUsize::new(0),
            revision: AtomicI64::new(0),
        });
        upstream.set_endpoints(endpoints);
        upstream
    }

    /// Replaces the endpoints, and returns whether they have changed. Calls to a removed endpoint continue.
    pub(crate) fn set_endpoints(self: &Arc<Self>, endpoints: Vec<Endpoint>) -> bool {
        let mut members = lock(&self.members);
        let is_kept = |member: &Member| endpoints.iter().any(|new| new.url == member.endpoint.url);
        let mut has_changed = false;
        for (_, task) in members.extract_if(.., |(member, _)| !is_kept(member)) {
            task.abort();
            has_changed = true;
        }
        for endpoint in endpoints {
            if members.iter().all(|(member, _)| member.endpoint.url != endpoint.url) {
                let member = Arc::new(Member::new(endpoint));
                let task = tokio::spawn(connection::keep_connected(Arc::clone(self), Arc::clone(&member)));
                members.push((member, task.abort_handle()));
                has_changed = true;
            }
        }
        has_changed
    }

    pub(crate) fn endpoint_count(&self) -> usize {
        lock(&self.members).len()
    }

    pub(crate) fn connected_count(&self) -> usize {
        lock(&self.members).iter().filter(|(member, _)| member.connection().is_some()).count()
    }

    /// The highest revision in the responses to unary calls so far.
    pub(crate) fn revision(&self) -> i64 {
        self.revision.load(Relaxed)
    }

    /// The next connection in turn, if possible to a member that is not in `tried`. Waits up to the dial timeout.
    async fn pick(&self, tried: &[Arc<Member>]) -> Result<(Arc<Member>, Connection), Status> {
        let deadline = Instant::now() + DIAL_TIMEOUT;
        loop {
            let connected = self.connected.notified();
            if let Some(picked) = self.pick_connected(tried) {
                return Ok(picked);
            }
            if timeout_at(deadline.into(), connected).await.is_err() {
                return Err(Status::fixed(Code::Unavailable, "grpc-proxy: no endpoint is reachable"));
            }
        }
    }

    fn pick_connected(&self, tried: &[Arc<Member>]) -> Option<(Arc<Member>, Connection)> {
        let members = lock(&self.members);
        let rank = |member: &Arc<Member>| {
            let was_tried = tried.iter().any(|other| Arc::ptr_eq(other, member));
            Some(((was_tried, member.is_avoided()), Arc::clone(member), member.connection()?))
        };
        let mut candidates: Vec<_> = members.iter().filter_map(|(member, _)| rank(member)).collect();
        let best = candidates.iter().map(|(rank, ..)| *rank).min()?;
        candidates.retain(|(rank, ..)| *rank == best);
        let (_, member, connection) =
            candidates.swap_remove(self.turn.fetch_add(1, Relaxed) % candidates.len());
        Some((member, connection))
    }
}

const MAX_PAGE_BYTES: usize = 32 << 20;

/// Fetches a page from a member.
impl Upstream {
    /// The body of `path` at the first connected endpoint, so that successive scrapes see the same member.
    pub(crate) async fn get(self: &Arc<Self>, path: &str) -> Result<Bytes, String> {
        let member = {
            let members = base::threads::lock(&self.members);
            let connected = members.iter().find(|(member, _)| member.connection().is_some());
            Arc::clone(&connected.ok_or("no endpoint is reachable")?.0)
        };
        let stream = member.dial(self, "http/1.1").await?;
        match net::dial::http_get(stream, member.authority(), path, MAX_PAGE_BYTES).await {
            Ok(page) if page.status() == 200 => Ok(page.into_body()),
            Ok(page) => Err(format!("{path} returned HTTP {}", page.status().as_u16())),
            Err(error) => Err(match error.kind() {
                ErrorKind::FileTooLarge => format!("{path} is larger than {MAX_PAGE_BYTES} bytes"),
                ErrorKind::InvalidData => format!("{path} returned no HTTP response"),
                _ => error.to_string(),
            }),
        }
    }
}
