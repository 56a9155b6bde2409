//! Calls to the cluster: over whichever endpoint answers, again where repeating is harmless, until the time is up.
//!
//! Endpoints are tried in turn, starting with the one that worked last. A connection that cannot be made is
//! always tried again elsewhere; a call that was sent is repeated only if it changes nothing. So with at least
//! one endpoint alive a command succeeds, and with none it ends when its time is up, as etcdctl does.

use super::dial::{Connection, Dialer};
use super::exit::{Code, Exit};
use super::log;
use super::print::write_err;
use super::settings::{Identity, Settings};
use api::etcdserverpb as pb;
use prost::Message;
use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

/// Between two rounds over all endpoints.
const PAUSE: Duration = Duration::from_millis(25);

/// Tokens that one call may use up, while somebody changes users and roles.
const RENEWALS: u32 = 10;

/// Up to which a token is taken to be good: servers keep them for five minutes, unless told otherwise.
const TOKEN_AGE: Duration = Duration::from_secs(60);

/// May the call be sent again when it is not known what became of it?
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Repeat {
    Yes,
    No,
}

/// A call that failed, as etcdctl words it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The caller's time is up.
    TimedOut,
    Refused(StatusText),
}

/// A gRPC status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StatusText {
    pub(crate) code: tonic::Code,
    pub(crate) message: String,
}

impl From<Status> for Failure {
    fn from(status: Status) -> Failure {
        let message = status.message();
        Failure::Refused(if std::error::Error::source(&status).is_some() {
            // No server says so: the connection broke, which tonic reports under various codes.
            let message = format!("error reading from server: {message}");
            StatusText { code: tonic::Code::Unavailable, message }
        } else {
            too_large(message)
                .unwrap_or_else(|| StatusText { code: status.code(), message: message.to_owned() })
        })
    }
}

impl Failure {
    /// The cluster may be right back.
    pub(crate) fn is_unavailable(&self) -> bool {
        matches!(self, Failure::Refused(StatusText { code: tonic::Code::Unavailable, .. }))
    }
}

/// What grpc-go says where tonic finds an answer larger than `--max-recv-bytes`.
fn too_large(message: &str) -> Option<StatusText> {
    let numbers =
        message.strip_prefix("Error, decoded message length too large: found ")?.strip_suffix(" bytes")?;
    let (size, limit) = numbers.split_once(" bytes, the limit is: ")?;
    let message = format!("grpc: received message larger than max ({size} vs. {limit})");
    Some(StatusText { code: tonic::Code::ResourceExhausted, message })
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Failure::TimedOut => f.write_str("context deadline exceeded"),
            // etcd's own errors are known by their text.
            Failure::Refused(status) if status.message.starts_with("etcdserver: ") => {
                f.write_str(&status.message)
            }
            Failure::Refused(status) => status.fmt(f),
        }
    }
}

impl std::fmt::Display for StatusText {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // Rust's names of the codes are grpc-go's, but for this one.
        let code = if self.code == tonic::Code::Ok { "OK".to_owned() } else { format!("{:?}", self.code) };
        write!(f, "rpc error: code = {code} desc = {}", self.message)
    }
}

/// When a command gives up; `None`: never.
pub(crate) type Deadline = Option<Instant>;

/// Connections to the endpoints, made when they are needed.
pub(crate) struct Client {
    settings: Settings,
    dialer: Dialer,
    connections: RefCell<Vec<Option<Connection>>>,
    /// The endpoint that worked last.
    preferred: Cell<usize>,
    token: RefCell<Option<String>>,
    /// When the token was new.
    logged_in: Cell<Instant>,
    /// Why there is no connection, for the log.
    trouble: RefCell<String>,
}

impl Client {
    /// Reads certificates and keys; nothing is connected yet.
    pub(crate) fn new(settings: Settings) -> Result<Client, Exit> {
        let dialer = Dialer::new(&settings.security)?;
        Client::with_dialer(settings, dialer)
    }

    fn with_dialer(settings: Settings, dialer: Dialer) -> Result<Client, Exit> {
        if settings.endpoints.is_empty() {
            return Err(Exit::new(Code::BadConnection, "etcdclient: no available endpoints"));
        }
        let token = match &settings.identity {
            Identity::Token(token) => Some(token.clone()),
            Identity::Nobody | Identity::User { .. } => None,
        };
        let connections = RefCell::new(vec![None; settings.endpoints.len()]);
        Ok(Client {
            settings,
            dialer,
            connections,
            preferred: Cell::new(0),
            token: RefCell::new(token),
            logged_in: Cell::new(Instant::now()),
            trouble: RefCell::default(),
        })
    }

    /// The same settings with another endpoint.
    pub(crate) fn to_endpoint(&self, endpoint: &str) -> Result<Client, Exit> {
        let settings = Settings { endpoints: vec![endpoint.to_owned()], ..self.settings.clone() };
        let client = Client::with_dialer(settings, self.dialer.clone())?;
        client.token.replace(self.token.borrow().clone());
        Ok(client)
    }

    /// Those that were given or discovered.
    pub(crate) fn endpoints(&self) -> &[String] {
        &self.settings.endpoints
    }

    pub(crate) fn dialer(&self) -> &Dialer {
        &self.dialer
    }

    /// What a login gave, or the user.
    pub(crate) fn token(&self) -> Option<String> {
        self.token.borrow().clone()
    }

    /// Limits on the size of messages: sent, received.
    pub(crate) fn limits(&self) -> (usize, usize) {
        (self.settings.max_request_bytes, self.settings.max_receive_bytes)
    }

    /// Gets a token for a user with a password. A cluster without authentication is fine too.
    pub(crate) async fn authenticate(&self, deadline: Deadline) -> Result<(), Exit> {
        self.log_in(deadline).await.map_err(|failure| Exit::new(Code::BadConnection, failure))
    }

    /// Before a stream: what is wrong with its token is said late, if at all. A new one lasts for minutes.
    pub(crate) async fn refresh_token(&self) {
        if self.logged_in.get().elapsed() > TOKEN_AGE {
            // The stream will say why.
            let _ = self.log_in(None).await;
        }
    }

    async fn log_in(&self, deadline: Deadline) -> Result<(), Failure> {
        let Some((name, password)) = self.credentials() else {
            return Ok(());
        };
        let request = pb::AuthenticateRequest { name: name.clone(), password: password.clone() };
        let call = async |channel| {
            let mut auth = pb::auth_client::AuthClient::new(channel);
            auth.authenticate(self.request(request.clone(), deadline)).await
        };
        match self.call_with_token(Repeat::Yes, deadline, call).await {
            Ok(response) => {
                self.logged_in.set(Instant::now());
                self.token.replace(Some(response.token))
            }
            Err(Failure::Refused(s)) if s.message == "etcdserver: authentication is not enabled" => None,
            Err(failure) => return Err(failure),
        };
        Ok(())
    }

    /// Name and password. With one of them alone nobody can log in, and etcdctl does not try.
    fn credentials(&self) -> Option<(&String, &String)> {
        match &self.settings.identity {
            Identity::User { name, password } if !name.is_empty() && !password.is_empty() => {
                Some((name, password))
            }
            _ => None,
        }
    }

    /// Adds what every request carries.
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

    /// As grpc-go refuses it, before it is sent.
    pub(crate) fn check_size(&self, message: &impl Message) -> Result<(), Failure> {
        let (size, limit) = (message.encoded_len(), self.settings.max_request_bytes);
        if size <= limit {
            return Ok(());
        }
        let message = format!("trying to send message larger than max ({size} vs. {limit})");
        Err(Failure::Refused(StatusText { code: tonic::Code::ResourceExhausted, message }))
    }

    /// One call, by `send` over a channel; with a new token if the old one is no good any more.
    pub(crate) async fn call<T>(
        &self,
        repeat: Repeat,
        deadline: Deadline,
        send: impl AsyncFn(Channel) -> Result<Response<T>, Status>,
    ) -> Result<T, Failure> {
        let mut renewals = 0;
        loop {
            let result = self.call_with_token(repeat, deadline, &send).await;
            // Such a call was refused before anything was done.
            let outdated = match &result {
                Err(Failure::Refused(status)) => match status.message.as_str() {
                    "etcdserver: revision of auth store is old" => true,
                    "etcdserver: invalid auth token" | "etcdserver: user name is empty" => {
                        self.credentials().is_some()
                    }
                    _ => false,
                },
                _ => false,
            };
            if !outdated || renewals == RENEWALS {
                return result;
            }
            renewals += 1;
            self.log_in(deadline).await?;
        }
    }

    async fn call_with_token<T>(
        &self,
        repeat: Repeat,
        deadline: Deadline,
        send: impl AsyncFn(Channel) -> Result<Response<T>, Status>,
    ) -> Result<T, Failure> {
        self.repeat_call(repeat, deadline, send).await.inspect_err(|failure| {
            if *failure == Failure::TimedOut {
                let endpoints = self.settings.endpoints.join(",");
                let fields = [("endpoints", endpoints.as_str()), ("error", &self.trouble.borrow())];
                write_err(&log::line("warn", "etcd-client", "no answer in time", &fields));
            }
        })
    }

    async fn repeat_call<T>(
        &self,
        repeat: Repeat,
        deadline: Deadline,
        send: impl AsyncFn(Channel) -> Result<Response<T>, Status>,
    ) -> Result<T, Failure> {
        let work = async {
            loop {
                let (at, connection) = self.connection().await;
                let failure = match send(connection.channel.clone()).await {
                    Ok(response) => return Ok(response.into_inner()),
                    Err(status) => Failure::from(status),
                };
                let refusal = connection.refusal();
                if !failure.is_unavailable() || repeat == Repeat::No && refusal.is_none() {
                    return Err(failure);
                }
                *self.trouble.borrow_mut() = refusal.unwrap_or_else(|| failure.to_string());
                self.forget(at);
                tokio::time::sleep(PAUSE).await;
            }
        };
        match deadline {
            None => work.await,
            Some(deadline) => match tokio::time::timeout_at(deadline.into(), work).await {
                Ok(Err(_)) if Instant::now() >= deadline => Err(Failure::TimedOut),
                Ok(result) => result,
                Err(_) => Err(Failure::TimedOut),
            },
        }
    }

    /// A channel that is connected, and which endpoint it goes to. Waits for as long as there is none.
    pub(crate) async fn connected(&self) -> (usize, Channel) {
        let (at, connection) = self.connection().await;
        (at, connection.channel)
    }

    async fn connection(&self) -> (usize, Connection) {
        loop {
            let endpoints = &self.settings.endpoints;
            let count = endpoints.len();
            for at in (0..count).map(|offset| (self.preferred.get() + offset) % count) {
                let known = self.connections.borrow()[at].clone();
                let connection = match known {
                    Some(connection) => Ok(connection),
                    None => self.dialer.dial(&endpoints[at], &endpoints[0], &self.settings).await,
                };
                match connection {
                    Ok(connection) => {
                        self.connections.borrow_mut()[at] = Some(connection.clone());
                        self.preferred.set(at);
                        return (at, connection);
                    }
                    Err(why) => *self.trouble.borrow_mut() = why,
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// The next call begins with another endpoint and a fresh connection.
    pub(crate) fn forget(&self, at: usize) {
        self.connections.borrow_mut()[at] = None;
        self.preferred.set((at + 1) % self.settings.endpoints.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_read_as_etcdctls() {
        let refused = |code, message: &str| Failure::from(Status::new(code, message)).to_string();
        assert_eq!(
            refused(tonic::Code::InvalidArgument, "etcdserver: key is not provided"),
            "etcdserver: key is not provided"
        );
        assert_eq!(
            refused(tonic::Code::Unimplemented, "unknown service x"),
            "rpc error: code = Unimplemented desc = unknown service x"
        );
        assert_eq!(Failure::TimedOut.to_string(), "context deadline exceeded");
        assert_eq!(
            refused(
                tonic::Code::OutOfRange,
                "Error, decoded message length too large: found 9 bytes, the limit is: 5 bytes"
            ),
            "rpc error: code = ResourceExhausted desc = grpc: received message larger than max (9 vs. 5)"
        );
    }
}
