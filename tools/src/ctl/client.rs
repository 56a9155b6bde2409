//! The gRPC client: endpoint failover, retries and deadlines.
//!
//! The client tries the endpoints in order, starting with the last one that worked. It always retries a failed
//! connection attempt on the next endpoint, but resends a request only if that is safe. So a command succeeds if one
//! endpoint is up, and otherwise fails at its deadline, as in etcdctl. Each endpoint has its own backoff.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use api::etcdserverpb as pb;
use prost::Message;
use server_base::admin_api::gravenpb;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming};

use super::dial::{Connection, Dialer};
use super::print::log_line;
use super::renewal::{Backoff, Renewal};
use super::settings::{Identity, Settings};
use crate::cli::{Code, Exit, printable, write_err};

/// A connection that has lasted this long resets the backoff of its endpoint.
const STABLE_CONNECTION: Duration = Duration::from_secs(2);

/// An older token is refreshed before opening a stream. By default, servers keep a token for five minutes.
const MAX_TOKEN_AGE: Duration = Duration::from_secs(60);

/// Whether a request may be sent again if its outcome is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Retry {
    Yes,
    No,
}

/// A failed call. `Display` gives etcdctl's text.
#[derive(Clone, Debug)]
pub(crate) enum CallError {
    TimedOut,
    Status(Status),
}

impl From<Status> for CallError {
    fn from(status: Status) -> CallError {
        let message = status.message();
        CallError::Status(if std::error::Error::source(&status).is_some() {
            // The connection broke; tonic reports that under various codes. A status from the server has no source.
            Status::unavailable(format!("error reading from server: {message}"))
        } else {
            too_large(message).unwrap_or(status)
        })
    }
}

impl From<CallError> for Exit {
    fn from(failure: CallError) -> Exit {
        Exit::error(failure)
    }
}

impl CallError {
    pub(crate) fn has_code(&self, code: tonic::Code) -> bool {
        matches!(self, CallError::Status(status) if status.code() == code)
    }

    pub(crate) fn has_message(&self, text: &str) -> bool {
        matches!(self, CallError::Status(status) if status.message() == text)
    }

    /// The text for a terminal, after a call that only Graven has. `lack` says what other servers lack.
    pub(crate) fn explain(&self, lack: &str) -> String {
        match self.has_code(tonic::Code::Unimplemented) {
            true => format!("the server {lack}: it is etcd or a proxy"),
            false => printable(self.to_string()),
        }
    }
}

/// Translates tonic's error for a response above `--max-recv-bytes` into that of grpc-go.
fn too_large(message: &str) -> Option<Status> {
    let numbers =
        message.strip_prefix("Error, decoded message length too large: found ")?.strip_suffix(" bytes")?;
    let (size, limit) = numbers.split_once(" bytes, the limit is: ")?;
    Some(Status::resource_exhausted(format!("grpc: received message larger than max ({size} vs. {limit})")))
}

impl std::fmt::Display for CallError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let CallError::Status(status) = self else { return f.write_str("context deadline exceeded") };
        match (status.code(), status.message()) {
            // etcdctl prints etcd's own errors without the gRPC prefix.
            (_, message) if message.starts_with("etcdserver: ") => f.write_str(message),
            (tonic::Code::Ok, message) => write!(f, "rpc error: code = OK desc = {message}"),
            // tonic names all other codes as grpc-go does.
            (code, message) => write!(f, "rpc error: code = {code:?} desc = {message}"),
        }
    }
}

/// `None` means no deadline.
pub(crate) type Deadline = Option<Instant>;

/// `None` if the deadline passes first.
pub(crate) async fn before<T>(deadline: Deadline, work: impl Future<Output = T>) -> Option<T> {
    let Some(deadline) = deadline else { return Some(work.await) };
    tokio::time::timeout_at(deadline.into(), work).await.ok()
}

/// For a stream that the server never ends by itself.
pub(crate) async fn next_message<T>(stream: &mut Streaming<T>) -> Result<T, Status> {
    stream.message().await?.ok_or_else(|| Status::unavailable("transport is closing"))
}

#[derive(Clone, Default)]
struct EndpointState {
    /// With the time at which it was established.
    connection: Option<(Connection, Instant)>,
    backoff: Backoff,
    /// After a failure, the earliest time for the next attempt.
    retry_at: Option<Instant>,
}

impl EndpointState {
    fn back_off(&mut self) {
        self.retry_at = Some(Instant::now() + self.backoff.next_delay());
    }
}

/// A generated client of one gRPC service.
pub(crate) trait Service {
    fn open(channel: Channel, max_receive_bytes: usize) -> Self;
}

macro_rules! services {
    ($($client:ty),+) => {$(
        impl Service for $client {
            fn open(channel: Channel, max_receive_bytes: usize) -> Self {
                Self::new(channel).max_decoding_message_size(max_receive_bytes)
            }
        }
    )+};
}

services!(
    pb::auth_client::AuthClient<Channel>,
    pb::cluster_client::ClusterClient<Channel>,
    pb::kv_client::KvClient<Channel>,
    pb::lease_client::LeaseClient<Channel>,
    pb::maintenance_client::MaintenanceClient<Channel>,
    pb::watch_client::WatchClient<Channel>,
    tonic::client::Grpc<Channel>,
    gravenpb::about_client::AboutClient<Channel>,
    gravenpb::doctor_client::DoctorClient<Channel>,
    gravenpb::limits_client::LimitsClient<Channel>,
    gravenpb::recorder_client::RecorderClient<Channel>,
    gravenpb::replica_client::ReplicaClient<Channel>,
    gravenpb::usage_client::UsageClient<Channel>,
    gravenpb::witness_client::WitnessClient<Channel>
);

/// Connects to the endpoints on demand.
pub(crate) struct Client {
    pub(crate) settings: Settings,
    pub(crate) dialer: Dialer,
    /// One for each endpoint.
    states: RefCell<Vec<EndpointState>>,
    /// The endpoint that worked last.
    preferred: Cell<usize>,
    token: RefCell<Option<String>>,
    token_issued_at: Cell<Instant>,
    /// The last connection error, logged on timeout.
    last_error: RefCell<String>,
}

impl Client {
    /// Reads certificates and keys, but does not connect.
    pub(crate) fn new(settings: Settings) -> Result<Client, Exit> {
        let dialer = Dialer::new(&settings.security)?;
        if settings.endpoints.is_empty() {
            return Err(Exit::new(Code::BadConnection, "etcdclient: no available endpoints"));
        }
        let token = match &settings.identity {
            Identity::Token(token) => Some(token.clone()),
            Identity::Anonymous | Identity::User { .. } => None,
        };
        Ok(Client::unconnected(settings, dialer, token))
    }

    fn unconnected(settings: Settings, dialer: Dialer, token: Option<String>) -> Client {
        Client {
            states: RefCell::new(vec![EndpointState::default(); settings.endpoints.len()]),
            settings,
            dialer,
            preferred: Cell::new(0),
            token: RefCell::new(token),
            token_issued_at: Cell::new(Instant::now()),
            last_error: RefCell::default(),
        }
    }

    /// A client with the same settings and token for a single endpoint.
    pub(crate) fn to_endpoint(&self, endpoint: &str) -> Client {
        let settings = Settings { endpoints: vec![endpoint.to_owned()], ..self.settings.clone() };
        Client::unconnected(settings, self.dialer.clone(), self.token())
    }

    /// The configured or discovered endpoints.
    pub(crate) fn endpoints(&self) -> &[String] {
        &self.settings.endpoints
    }

    /// The token from the login or from `--auth-jwt-token`.
    pub(crate) fn token(&self) -> Option<String> {
        self.token.borrow().clone()
    }

    /// A generated client that honors `--max-recv-bytes`.
    pub(crate) fn service<S: Service>(&self, channel: Channel) -> S {
        S::open(channel, self.settings.max_receive_bytes)
    }

    /// Logs in if there is a user with a password. Also succeeds if the cluster has authentication disabled.
    pub(crate) async fn authenticate(&self, deadline: Deadline) -> Result<(), Exit> {
        self.log_in(deadline).await.map_err(|failure| Exit::new(Code::BadConnection, failure))
    }

    /// Call before opening a watch stream: older etcds report an expired token there as a missing permission.
    pub(crate) async fn refresh_token(&self) {
        if self.token_issued_at.get().elapsed() > MAX_TOKEN_AGE {
            // If the login fails, the stream reports the error.
            let _ = self.log_in(None).await;
        }
    }

    pub(super) async fn log_in(&self, deadline: Deadline) -> Result<(), CallError> {
        let Some((name, password)) = self.credentials() else {
            return Ok(());
        };
        let request = pb::AuthenticateRequest { name: name.clone(), password: password.clone() };
        let call = async |channel| {
            let mut request = self.request(request.clone(), deadline);
            // Older etcds reject a login that carries an invalid token.
            request.metadata_mut().remove("token");
            self.service::<pb::auth_client::AuthClient<Channel>>(channel).authenticate(request).await
        };
        match self.call_with_token(Retry::Yes, deadline, call).await {
            Ok(response) => {
                self.token_issued_at.set(Instant::now());
                self.token.replace(Some(response.token))
            }
            Err(failure) if failure.has_message("etcdserver: authentication is not enabled") => {
                self.token.take()
            }
            Err(failure) => return Err(failure),
        };
        Ok(())
    }

    pub(super) fn has_password(&self) -> bool {
        self.credentials().is_some()
    }

    /// The user name and password, if both are set. Otherwise etcdctl does not try to log in.
    fn credentials(&self) -> Option<(&String, &String)> {
        match &self.settings.identity {
            Identity::User { name, password } if !name.is_empty() && !password.is_empty() => {
                Some((name, password))
            }
            _ => None,
        }
    }

    /// Adds the API version, the token and the timeout.
    pub(crate) fn request<M>(&self, message: M, deadline: Deadline) -> Request<M> {
        let mut request = Request::new(message);
        let metadata = request.metadata_mut();
        metadata.insert("client-api-version", MetadataValue::from_static("3.7"));
        if let Some(token) = self.token.borrow().as_ref().and_then(|token| token.parse().ok()) {
            metadata.insert("token", token);
        }
        if let Some(deadline) = deadline {
            request.set_timeout(deadline.saturating_duration_since(Instant::now()));
        }
        request
    }

    /// Rejects an oversized request before sending it, as grpc-go does.
    pub(crate) fn check_size(&self, message: &impl Message) -> Result<(), CallError> {
        let (size, limit) = (message.encoded_len(), self.settings.max_request_bytes);
        if size <= limit {
            return Ok(());
        }
        let message = format!("trying to send message larger than max ({size} vs. {limit})");
        Err(CallError::Status(Status::resource_exhausted(message)))
    }

    /// Sends `request` with a method of a generated client, such as `KvClient::range`.
    pub(crate) async fn unary<S: Service, M: Clone, T>(
        &self,
        retry: Retry,
        deadline: Deadline,
        method: impl AsyncFn(&mut S, Request<M>) -> Result<Response<T>, Status>,
        request: &M,
    ) -> Result<T, CallError> {
        let send = async |channel| {
            method(&mut self.service::<S>(channel), self.request(request.clone(), deadline)).await
        };
        self.call(retry, deadline, send).await
    }

    /// Makes one attempt on this channel, without a deadline.
    pub(crate) async fn send<S: Service, M, T>(
        &self,
        channel: &Channel,
        method: impl AsyncFn(&mut S, Request<M>) -> Result<Response<T>, Status>,
        message: M,
    ) -> Result<T, Status> {
        Ok(method(&mut self.service::<S>(channel.clone()), self.request(message, None)).await?.into_inner())
    }

    /// Calls `send` with a channel. Logs in again and retries if the token has become invalid.
    pub(crate) async fn call<T>(
        &self,
        retry: Retry,
        deadline: Deadline,
        send: impl AsyncFn(Channel) -> Result<Response<T>, Status>,
    ) -> Result<T, CallError> {
        let mut renewal = Renewal::default();
        loop {
            match self.call_with_token(retry, deadline, &send).await {
                Err(CallError::Status(status)) if renewal.may_cure(self, status.message()) => {
                    renewal.log_in(self, deadline).await?;
                }
                result => return result,
            }
        }
    }

    async fn call_with_token<T>(
        &self,
        retry: Retry,
        deadline: Deadline,
        send: impl AsyncFn(Channel) -> Result<Response<T>, Status>,
    ) -> Result<T, CallError> {
        let work = async {
            let mut other_endpoints = 1..self.endpoints().len();
            loop {
                let (at, connection) = self.connection().await;
                let failure = match send(connection.channel.clone()).await {
                    Ok(response) => return Ok(response.into_inner()),
                    Err(status) => CallError::from(status),
                };
                let rejection = connection.rejection();
                // A member that cannot keep up has not proposed the write, so another member may take it.
                let tries_next = failure.has_message("there is no connection available")
                    && other_endpoints.next().is_some();
                let is_unsafe = retry == Retry::No && rejection.is_none() && !tries_next;
                if is_unsafe || !failure.has_code(tonic::Code::Unavailable) {
                    return Err(failure);
                }
                *self.last_error.borrow_mut() = rejection.unwrap_or_else(|| failure.to_string());
                self.drop_connection(at);
            }
        };
        let Some(deadline) = deadline else { return work.await };
        match tokio::time::timeout_at(deadline.into(), work).await {
            Ok(result) if result.is_ok() || Instant::now() < deadline => result,
            _ => {
                let endpoints = self.settings.endpoints.join(",");
                let fields = [("endpoints", endpoints.as_str()), ("error", &self.last_error.borrow())];
                write_err(&log_line("warn", "etcd-client", "request timed out", &fields));
                Err(CallError::TimedOut)
            }
        }
    }

    /// Makes one attempt to connect to the first endpoint.
    pub(crate) async fn dial(&self) -> Result<Connection, String> {
        self.dialer.dial(0, &self.settings).await
    }

    /// Waits for a connection, without a deadline. Returns the index of the endpoint and the channel.
    pub(crate) async fn connected(&self) -> (usize, Channel) {
        let (at, connection) = self.connection().await;
        (at, connection.channel)
    }

    async fn connection(&self) -> (usize, Connection) {
        let count = self.settings.endpoints.len();
        loop {
            let first = self.preferred.get();
            for at in (0..count).map(|offset| (first + offset) % count) {
                if let Some(connection) = self.connection_to(at).await {
                    self.preferred.set(at);
                    return (at, connection);
                }
            }
            let retry_at = self.states.borrow().iter().map(|state| state.retry_at).min().flatten();
            tokio::time::sleep_until(retry_at.unwrap_or_else(Instant::now).into()).await;
        }
    }

    /// Returns `None` if the endpoint is backing off, or the attempt to connect fails.
    async fn connection_to(&self, at: usize) -> Option<Connection> {
        let EndpointState { connection, retry_at, .. } = self.states.borrow()[at].clone();
        if connection.is_some() || retry_at.is_some_and(|retry_at| Instant::now() < retry_at) {
            return connection.map(|(connection, _)| connection);
        }
        let dialed = self.dialer.dial(at, &self.settings).await;
        let state = &mut self.states.borrow_mut()[at];
        match dialed {
            Ok(connection) => Some(state.connection.insert((connection, Instant::now())).0.clone()),
            Err(why) => {
                *self.last_error.borrow_mut() = why;
                state.back_off();
                None
            }
        }
    }

    /// Drops a connection that has failed. The next call starts with the next endpoint, and this one backs off.
    pub(crate) fn drop_connection(&self, at: usize) {
        let state = &mut self.states.borrow_mut()[at];
        if let Some((connection, since)) = state.connection.take() {
            if since.elapsed() >= STABLE_CONNECTION && connection.rejection().is_none() {
                state.backoff = Backoff::default();
            }
            state.back_off();
        }
        self.preferred.set((at + 1) % self.settings.endpoints.len());
    }
}

#[cfg(test)]
mod tests {
    use super::super::settings::GLOBAL;
    use super::*;
    use crate::cli::{Flags, Mode};

    /// Sends a write to three endpoints, of which the first `failing` respond with `Unavailable` and this message.
    /// Returns the endpoints that were tried, and whether the write succeeded.
    fn write(failing: usize, message: &str) -> (Vec<usize>, bool) {
        let listeners = [(); 3].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
        let endpoints = listeners.each_ref().map(|listener| listener.local_addr().unwrap().to_string());
        let mut flags = Flags::new(&GLOBAL);
        let words = [format!("--endpoints={}", endpoints.join(",")), "--dial-timeout=2m".to_owned()];
        flags.parse(&words.map(String::into_bytes)).unwrap();
        let client =
            Client::new(Settings::from_flags(&flags, Mode::Native, || unreachable!()).unwrap()).unwrap();
        let tried = RefCell::new(Vec::new());
        let send = async |_| {
            let at = client.preferred.get();
            assert!(!tried.borrow().contains(&at), "endpoint {at} is tried twice");
            tried.borrow_mut().push(at);
            if at < failing { Err(Status::unavailable(message)) } else { Ok(Response::new(())) }
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let result = runtime.block_on(client.call(Retry::No, None, send));
        (tried.take(), result.is_ok())
    }

    #[test]
    fn a_write_moves_to_the_next_endpoint_only_if_it_was_not_proposed() {
        let not_proposed = "there is no connection available";
        assert_eq!(write(1, not_proposed), (vec![0, 1], true));
        assert_eq!(write(2, not_proposed), (vec![0, 1, 2], true));
        assert_eq!(write(3, not_proposed), (vec![0, 1, 2], false));
        assert_eq!(write(1, "etcdserver: request timed out"), (vec![0], false));
    }

    #[test]
    fn errors_match_those_of_etcdctl() {
        let error_text = |code, message: &str| CallError::from(Status::new(code, message)).to_string();
        assert_eq!(
            error_text(tonic::Code::InvalidArgument, "etcdserver: key is not provided"),
            "etcdserver: key is not provided"
        );
        assert_eq!(
            error_text(tonic::Code::Unimplemented, "unknown service x"),
            "rpc error: code = Unimplemented desc = unknown service x"
        );
        assert_eq!(CallError::TimedOut.to_string(), "context deadline exceeded");
        assert_eq!(
            error_text(
                tonic::Code::OutOfRange,
                "Error, decoded message length too large: found 9 bytes, the limit is: 5 bytes"
            ),
            "rpc error: code = ResourceExhausted desc = grpc: received message larger than max (9 vs. 5)"
        );
    }
}
