//! The gRPC client of the load generator: minimal and single-threaded, with its own HTTP/2 framing.
//!
//! The owning thread drives it. The caller submits calls with a `tag` of its choice, and [`Client::poll`] sends them,
//! waits, and returns the events. The client spawns nothing and shares nothing, so each thread needs its own.
//!
//! ```text
//! client.call(connection, Method::Put, &request, tag);
//! client.poll(soon, &mut events)?;
//! for event in events.iter() {
//!     match event.outcome {
//!         Outcome::Response(message) => ...        // a unary call succeeded
//!         Outcome::Failed(failure) => ...          // a call or stream failed
//!         Outcome::Message(message) => ...         // one message of a stream
//!         Outcome::Ended => ...                    // the server closed a stream with status 0
//!     }
//! }
//! ```
//!
//! The client checks that a response is valid gRPC: status 200, content type, exactly one message, grpc-status 0. The
//! caller checks its contents.
//!
//! It omits what a load generator does not need: there are no tasks and no wakeups. A request appends a header block of
//! one byte per field and a DATA frame to the connection's buffer. Each poll sends that buffer with one system call and
//! reads with another, so all calls of a poll share their cost.
//!
//! [`connection`] encodes calls without I/O, [`receive`] decodes the input, and [`socket`] does the I/O with or
//! without TLS. Frames and HPACK are the server's, from [`http2`]. Servers are not trusted: a protocol error closes the
//! connection and fails its calls with the reason.

mod connection;
mod events;
mod failure;
mod known_blocks;
mod login;
mod receive;
mod socket;
mod stream;
mod target;
#[cfg(test)]
mod tests;

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};
use rustix::event::{PollFd, PollFlags, Timespec, epoll, poll};
use rustix::io::Errno;

use self::connection::{CloseReason, Connection, RequestHeaders};
pub(crate) use self::events::{Event, Events, Outcome};
pub(crate) use self::login::{call_unary, call_within, find_leader, identify_cluster, log_in};
use self::socket::{Sent, Socket};
use self::stream::CallKind;
use self::target::CONNECT_TIMEOUT;
pub(crate) use self::target::{Credentials, Endpoint, Servers, Target, tls_config};
use crate::error::{Error, Result};
pub(crate) use failure::{Failure, is_token_rejection};

const READ_BYTES: usize = 64 << 10;
/// How far epoll may overshoot its timeout.
const EPOLL_SLACK: Duration = Duration::from_millis(2);
/// The number of connections handled in one poll.
const MAX_READY_EVENTS: usize = 256;
/// If this much is unsent, the server is not reading.
const MAX_UNSENT_BYTES: usize = 1 << 30;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct StreamId {
    connection: usize,
    id: u32,
    /// The number of the token with which it was opened.
    token_number: u64,
}

/// The RPCs that the loads use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Method {
    Range,
    Put,
    DeleteRange,
    Txn,
    Compact,
    Watch,
    LeaseGrant,
    LeaseRevoke,
    LeaseKeepAlive,
    Status,
    Defragment,
    Snapshot,
    MoveLeader,
    MemberList,
    MemberAdd,
    MemberRemove,
    Authenticate,
}

impl Method {
    const COUNT: usize = Method::Authenticate as usize + 1;

    pub(crate) const fn path(self) -> &'static str {
        match self {
            Method::Range => "/etcdserverpb.KV/Range",
            Method::Put => "/etcdserverpb.KV/Put",
            Method::DeleteRange => "/etcdserverpb.KV/DeleteRange",
            Method::Txn => "/etcdserverpb.KV/Txn",
            Method::Compact => "/etcdserverpb.KV/Compact",
            Method::Watch => "/etcdserverpb.Watch/Watch",
            Method::LeaseGrant => "/etcdserverpb.Lease/LeaseGrant",
            Method::LeaseRevoke => "/etcdserverpb.Lease/LeaseRevoke",
            Method::LeaseKeepAlive => "/etcdserverpb.Lease/LeaseKeepAlive",
            Method::Status => "/etcdserverpb.Maintenance/Status",
            Method::Defragment => "/etcdserverpb.Maintenance/Defragment",
            Method::Snapshot => "/etcdserverpb.Maintenance/Snapshot",
            Method::MoveLeader => "/etcdserverpb.Maintenance/MoveLeader",
            Method::MemberList => "/etcdserverpb.Cluster/MemberList",
            Method::MemberAdd => "/etcdserverpb.Cluster/MemberAdd",
            Method::MemberRemove => "/etcdserverpb.Cluster/MemberRemove",
            Method::Authenticate => "/etcdserverpb.Auth/Authenticate",
        }
    }
}

/// A set of connections, driven by the thread that owns them.
pub(crate) struct Client {
    epoll: OwnedFd,
    links: Vec<Link>,
    buffer: Box<[u8]>,
    ready: Vec<epoll::Event>,
    /// The links that have data to send.
    dirty: Vec<usize>,
    /// Calls started on a closed connection. They fail in the next poll.
    rejected: Vec<(usize, u64, Arc<str>)>,
    /// `None` without a password.
    renewal: Option<Renewal>,
}

struct Link {
    /// `None` after the connection is lost.
    socket: Option<Socket>,
    connection: Connection,
    is_dirty: bool,
    /// The socket's send buffer is full, and epoll reports when it is writable again.
    is_write_blocked: bool,
}

/// Feeds server bytes to a connection without a socket, for fuzzing.
#[cfg(feature = "testing")]
pub(crate) fn feed<'a>(chunks: impl IntoIterator<Item = &'a [u8]>) {
    let headers = RequestHeaders { scheme: "http", authority: "x".to_owned(), token: None };
    let (mut connection, mut events) = (Connection::new(0, headers), Events::new());
    for (tag, call_kind) in [(1, CallKind::Unary), (2, CallKind::Streaming), (3, CallKind::Unary)] {
        connection.start(Method::Put, call_kind, Some(b"m"), tag);
    }
    let _ = chunks.into_iter().try_for_each(|chunk| connection.receive(chunk, Instant::now(), &mut events));
}

impl Client {
    /// Connects to the endpoints round-robin, and waits for each server's SETTINGS. Fails with [`Error::Usage`] and the
    /// endpoint that is unreachable or does not speak gRPC.
    pub(crate) fn connect(target: &Target, connections: usize) -> Result<Client> {
        let system = |error: Errno| Error::Wrong(format!("cannot wait for sockets: {error}"));
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC).map_err(system)?;
        let mut links = Vec::with_capacity(connections);
        let mut buffer = vec![0; READ_BYTES].into_boxed_slice();
        for index in 0..connections {
            let link = Link::open(target, index, &mut buffer)?;
            let data = epoll::EventData::new_u64(index as u64);
            let socket = link.socket.as_ref().expect("the link was just opened");
            epoll::add(&epoll, &socket.stream, data, epoll::EventFlags::IN).map_err(system)?;
            links.push(link);
        }
        // An open loop sleeps until the next call is due, and the default timer slack is longer than that gap.
        let slack = std::num::NonZeroU64::new(1_000);
        let _ = rustix::thread::set_current_timer_slack(slack);
        let ready = Vec::with_capacity(MAX_READY_EVENTS);
        // The handshakes may have left data to send.
        let dirty = (0..connections).collect();
        Ok(Client { epoll, links, buffer, ready, dirty, rejected: Vec::new(), renewal: Renewal::new(target) })
    }

    fn start(
        &mut self,
        connection: usize,
        method: Method,
        call_kind: CallKind,
        message: Option<&[u8]>,
        tag: u64,
    ) -> u32 {
        let link = &mut self.links[connection];
        if let Some(reason) = link.connection.rejection_reason() {
            self.rejected.push((connection, tag, reason));
            // 0 is never a valid stream id.
            return 0;
        }
        let id = link.connection.start(method, call_kind, message, tag);
        self.mark_dirty(connection);
        id
    }

    fn mark_dirty(&mut self, connection: usize) {
        let link = &mut self.links[connection];
        if !link.is_dirty {
            link.is_dirty = true;
            self.dirty.push(connection);
        }
    }

    fn send_all(&mut self, events: &mut Events) {
        while let Some(index) = self.dirty.pop() {
            let link = &mut self.links[index];
            link.is_dirty = false;
            // A blocked link is sent when epoll reports it writable.
            if !link.is_write_blocked {
                self.send_on(index, events);
            }
        }
    }

    /// Sends a link's data. Then it updates the link's epoll interest, or fails the link.
    fn send_on(&mut self, index: usize, events: &mut Events) {
        let link = &mut self.links[index];
        let is_blocked = match link.send() {
            Ok(sent) => sent == Sent::Partial,
            Err(reason) => return link.fail(reason, events),
        };
        let out = if is_blocked { epoll::EventFlags::OUT } else { epoll::EventFlags::empty() };
        let data = epoll::EventData::new_u64(index as u64);
        if std::mem::replace(&mut link.is_write_blocked, is_blocked) != is_blocked
            && let Some(socket) = &link.socket
            && let Err(error) = epoll::modify(&self.epoll, &socket.stream, data, epoll::EventFlags::IN | out)
        {
            link.fail(CloseReason::Io(error.into()), events);
        }
    }

    fn wait(&mut self, until: Instant) -> io::Result<()> {
        let left = until.saturating_duration_since(Instant::now());
        // epoll has millisecond resolution. It handles long waits, shortened by its slack, and `poll` handles short ones.
        let coarse = left.checked_sub(EPOLL_SLACK).filter(|coarse| *coarse > EPOLL_SLACK);
        if coarse.is_none() && !left.is_zero() {
            let exact = Timespec::try_from(left).map_err(io::Error::other)?;
            let mut set = [PollFd::new(&self.epoll, PollFlags::IN)];
            match poll(&mut set, Some(&exact)) {
                Ok(_) | Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        let timeout = Timespec::try_from(coarse.unwrap_or_default()).map_err(io::Error::other)?;
        self.ready.clear();
        let spare = rustix::buffer::spare_capacity(&mut self.ready);
        match epoll::wait(&self.epoll, spare, Some(&timeout)) {
            Ok(_) | Err(Errno::INTR) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// The number of connections, including lost ones, on which every call fails.
    pub(crate) fn connections(&self) -> usize {
        self.links.len()
    }

    pub(crate) fn is_alive(&self, connection: usize) -> bool {
        self.links[connection].connection.rejection_reason().is_none()
    }

    /// Replaces the token for later calls.
    pub(crate) fn set_token(&mut self, token: Option<&str>) {
        self.links.iter_mut().for_each(|link| link.connection.set_token(token));
    }

    /// Starts a unary call. It yields one event with `tag`: `Response` or `Failed`.
    pub(crate) fn call(&mut self, connection: usize, method: Method, message: &[u8], tag: u64) {
        self.start(connection, method, CallKind::Unary, Some(message), tag);
    }

    /// Opens a stream. It yields any number of `Message` events and then `Ended` or `Failed`, all with `tag`.
    pub(crate) fn open(&mut self, connection: usize, method: Method, tag: u64) -> StreamId {
        let id = self.start(connection, method, CallKind::Streaming, None, tag);
        StreamId { connection, id, token_number: self.links[connection].connection.token_number }
    }

    /// Sends a message on a stream. Does nothing if the stream is closed.
    pub(crate) fn send(&mut self, stream: StreamId, message: &[u8]) {
        self.links[stream.connection].connection.send(stream.id, message);
        self.mark_dirty(stream.connection);
    }

    pub(crate) fn finish(&mut self, stream: StreamId) {
        self.links[stream.connection].connection.finish(stream.id);
        self.mark_dirty(stream.connection);
    }

    /// Cancels a stream. It yields no more events.
    pub(crate) fn cancel(&mut self, stream: StreamId) {
        self.links[stream.connection].connection.cancel(stream.id);
        self.mark_dirty(stream.connection);
    }

    /// Sends the queued requests, waits for the first event or for `until`, and replaces the contents of `events`. They
    /// may be empty before the deadline, because a control frame also ends the wait. Fails if the wait itself fails. A
    /// failed connection is not an error here: its calls fail instead.
    pub(crate) fn poll(&mut self, until: Instant, events: &mut Events) -> io::Result<()> {
        events.clear();
        self.send_all(events);
        for (connection, tag, reason) in self.rejected.drain(..) {
            events.for_call(connection, tag, Instant::now()).failed(Failure::Lost(reason));
        }
        self.wait(if events.is_empty() && !self.is_closed() { until } else { Instant::now() })?;
        for at in 0..self.ready.len() {
            let ready = self.ready[at];
            let (index, flags) = (ready.data.u64() as usize, ready.flags);
            if flags.contains(epoll::EventFlags::OUT) {
                self.send_on(index, events);
            }
            let link = &mut self.links[index];
            match link.receive(&mut self.buffer, events) {
                Ok(()) if !link.connection.out.is_empty() => self.mark_dirty(index),
                Ok(()) => {}
                Err(reason) => link.fail(reason, events),
            }
        }
        self.retry_after_login(events);
        Ok(())
    }

    /// Whether all sockets are closed. [`Client::poll`] then returns at once.
    pub(crate) fn is_closed(&self) -> bool {
        self.links.iter().all(|link| link.socket.is_none())
    }
}

impl Link {
    fn open(target: &Target, index: usize, buffer: &mut [u8]) -> Result<Link> {
        let endpoint = target.endpoint(index);
        let stream = target.dial(index)?;
        let failed = |what: String| Error::Usage(format!("{}: {what}", target.name(index)));
        let tls = target.tls.clone().map(|config| (config, target.server_name(index)));
        let socket = Socket::open(stream, tls, CONNECT_TIMEOUT)
            .map_err(|error| failed(format!("the TLS handshake failed: {}", tls_error_text(&error))))?;
        let headers = RequestHeaders {
            scheme: target.scheme(),
            authority: endpoint.to_string(),
            token: target.token.as_deref().map(str::to_owned),
        };
        let mut connection = Connection::new(index, headers);
        connection.awaiting_login = target.credentials.is_some().then(Vec::new);
        let mut link = Link { socket: Some(socket), connection, is_dirty: true, is_write_blocked: false };
        link.handshake(buffer).map_err(|reason| failed(handshake_advice(&reason, target.tls.is_some())))?;
        Ok(link)
    }

    /// Sends the preface and waits for the server's SETTINGS.
    fn handshake(&mut self, buffer: &mut [u8]) -> Result<(), CloseReason> {
        let deadline = Instant::now() + CONNECT_TIMEOUT;
        let mut nothing = Events::new();
        self.send()?;
        while !self.connection.has_settings {
            if Instant::now() >= deadline {
                return Err(CloseReason::Io(io::ErrorKind::TimedOut.into()));
            }
            self.receive(buffer, &mut nothing)?;
        }
        match &self.socket {
            Some(socket) => Ok(socket.stream.set_nonblocking(true)?),
            None => Err(CloseReason::Closed),
        }
    }

    fn send(&mut self) -> Result<Sent, CloseReason> {
        let Some(socket) = &mut self.socket else { return Ok(Sent::All) };
        if self.connection.out.len() > MAX_UNSENT_BYTES {
            return Err(CloseReason::Protocol("the server does not read the requests"));
        }
        Ok(socket.send(&mut self.connection.out)?)
    }

    fn receive(&mut self, buffer: &mut [u8], events: &mut Events) -> Result<(), CloseReason> {
        let Some(socket) = &mut self.socket else { return Ok(()) };
        match socket.receive(buffer)? {
            None => return Err(CloseReason::Closed),
            Some([]) => {}
            Some(bytes) => self.connection.receive(bytes, Instant::now(), events)?,
        }
        if self.socket.as_ref().is_some_and(Socket::is_peer_closed) {
            Err(CloseReason::Closed)
        } else {
            Ok(())
        }
    }

    fn fail(&mut self, reason: CloseReason, events: &mut Events) {
        // An earlier GOAWAY explains more than the close that follows it.
        let reason = match (&reason, &self.connection.closing) {
            (CloseReason::Closed | CloseReason::Io(_), Some(reason)) => reason.clone(),
            _ => reason.to_string().into(),
        };
        // Closing the socket also removes it from the epoll set.
        self.socket = None;
        self.connection.out.clear();
        self.connection.fail_all(&reason, Instant::now(), events);
    }
}

/// Explains a TLS error and its remedy without rustls's type names.
fn tls_error_text(error: &io::Error) -> String {
    use rustls::{AlertDescription as Alert, CertificateError as Certificate};
    let trust = "give its CA with --cacert, or --insecure-skip-tls-verify to skip the check";
    match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        Some(rustls::Error::InvalidMessage(_)) => {
            format!("{error}; the server does not use TLS: use http:// and no TLS flags")
        }
        Some(rustls::Error::InvalidCertificate(Certificate::UnknownIssuer)) => {
            format!("the server's certificate is not signed by a trusted CA; {trust}")
        }
        Some(error @ rustls::Error::InvalidCertificate(_)) => {
            format!("{}; {trust}", net::tls::error_text(error))
        }
        Some(rustls::Error::AlertReceived(Alert::UnknownCA)) => {
            "the server does not trust the CA that signed --cert; give a certificate from a CA that it trusts"
                .to_owned()
        }
        Some(rustls::Error::AlertReceived(Alert::CertificateRequired)) => {
            "the server requires a client certificate; give --cert and --key".to_owned()
        }
        Some(rustls::Error::AlertReceived(_)) => {
            format!("{error}; the client certificate may be missing or wrong: give --cert and --key")
        }
        _ => error.to_string(),
    }
}

fn handshake_advice(reason: &CloseReason, tls: bool) -> String {
    let advice = match reason {
        CloseReason::Http1 | CloseReason::Closed | CloseReason::Io(_) if !tls => {
            "; give the client port of an etcd, with https:// if it uses TLS"
        }
        CloseReason::Io(error) => return tls_error_text(error),
        _ => "; give the client port of an etcd",
    };
    format!("{reason}{advice}")
}

/// After this many logins without a successful call, rejected calls fail, and logins are `LOGIN_INTERVAL` apart.
const MAX_LOGINS: u32 = 10;
const LOGIN_INTERVAL: Duration = Duration::from_secs(1);

/// Logs in again when a server rejects the token: it has expired, or users or roles have changed.
///
/// The server has not executed such a call, so the client sends a unary call again by itself. Its latency includes the
/// login. Only the caller knows what a stream was for, so a stream ends with [`Failure::TokenReplaced`].
struct Renewal {
    /// Without a token, because older etcds reject a login that carries an invalid one.
    target: Target,
    request: AuthenticateRequest,
    /// Since the last successful call.
    logins: u32,
    last_login: Instant,
}

impl Renewal {
    fn new(target: &Target) -> Option<Renewal> {
        let Credentials { name, password } = target.credentials.clone()?;
        let target = Target { token: None, credentials: None, ..target.clone() };
        let request = AuthenticateRequest { name, password };
        Some(Renewal { target, request, logins: 0, last_login: Instant::now() })
    }

    /// Logs in at the endpoint of `connection`, over a new connection. Returns the token.
    fn log_in(&mut self, connection: usize) -> Option<String> {
        if self.logins >= MAX_LOGINS && self.last_login.elapsed() < LOGIN_INTERVAL {
            return None;
        }
        let response = Client::connect(&self.target.only(connection), 1).ok().and_then(|mut client| {
            call_unary::<AuthenticateResponse>(&mut client, 0, Method::Authenticate, &self.request).ok()
        });
        self.logins = self.logins.saturating_add(1);
        self.last_login = Instant::now();
        response.map(|response| response.token)
    }
}

impl Client {
    /// For a stream on which a message says that the token is invalid. Returns whether a new stream gets a newer token.
    pub(crate) fn replace_token_of(&mut self, stream: StreamId) -> bool {
        self.replace_token(stream.connection, stream.token_number)
    }

    /// Logs in, unless the token with this number was replaced already. Returns whether there is a newer one.
    fn replace_token(&mut self, connection: usize, number: u64) -> bool {
        if self.links[connection].connection.token_number > number {
            return true;
        }
        let token = self.renewal.as_mut().and_then(|renewal| renewal.log_in(connection));
        token.inspect(|token| self.set_token(Some(token))).is_some()
    }

    /// Handles the calls whose token was rejected in this poll.
    fn retry_after_login(&mut self, events: &mut Events) {
        let Some(renewal) = &mut self.renewal else { return };
        if events.iter().any(|event| matches!(event.outcome, Outcome::Response(_))) {
            renewal.logins = 0;
        }
        for at in 0..self.ready.len() {
            let connection = self.ready[at].data.u64() as usize;
            let calls = self.links[connection].connection.awaiting_login.as_mut().map(std::mem::take);
            for (call, failure) in calls.unwrap_or_default() {
                let failure = match (self.replace_token(connection, call.token_number), call.call_kind) {
                    (true, CallKind::Unary) => {
                        self.call(connection, call.method, &call.request, call.tag);
                        continue;
                    }
                    (true, CallKind::Streaming) => Failure::TokenReplaced,
                    (false, _) => failure,
                };
                events.for_call(connection, call.tag, Instant::now()).failed(failure);
            }
        }
    }
}
