//! The record as a key in another Graven or etcd, the hub.
//!
//! A hub may serve thousands of members. So each member keeps one connection, and logs in only when its token has
//! failed: a login costs the hub a bcrypt hash, and a new connection does not need one.

use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use api::etcdserverpb as pb;
use futures_util::future::select_ok;
use net::discovery::{Service, Session, Url};
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use pb::request_op::Request;
use pb::response_op::Response;
use server_base::grpc;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::witness::credentials::Credentials;
use crate::witness::problem::{Problem, printable};
use crate::witness::{Store, Stored};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// A request on a new connection may take this much longer. TCP and TLS need up to three round trips.
const DIAL_TIMEOUT: Duration = Duration::from_secs(6);
/// The next host is dialed too if no host has responded for this long.
const NEXT_HOST_DELAY: Duration = Duration::from_millis(250);
/// After a hub has restarted, all its sites wait for their logins. A short timeout would only add more of them.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);
/// A password that the hub has rejected is not sent again for this long.
const LOGIN_BACKOFF: Duration = Duration::from_secs(30);
/// Pings are sent only while a request is pending. They end a login at a host that is dead.
const PING_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) struct KeyStore {
    service: Service,
    key: String,
    credentials: Credentials,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Counts the connections that were given up, and so selects the host.
    failures: usize,
    channel: Option<Channel>,
    /// Whether a transaction has succeeded on `channel`.
    has_served: bool,
    /// Has the token, which outlives a connection.
    session: Option<Session>,
    rejected_login: Option<(Instant, net::discovery::Credentials, Problem)>,
    cluster_id: Option<u64>,
}

enum Failure {
    /// The hub has rejected the token, and has not executed the request.
    Token(Problem),
    /// The connection was given up, and the outcome is unknown.
    Connection(Problem),
    Other(Problem),
}

impl KeyStore {
    pub(crate) fn new(endpoints: &[String], key: &str, credentials: &Credentials) -> KeyStore {
        let service = Service {
            token: String::new(),
            endpoints: endpoints.to_vec(),
            dial_timeout: DIAL_TIMEOUT,
            request_timeout: LOGIN_TIMEOUT,
            keepalive_time: PING_INTERVAL,
            keepalive_timeout: REQUEST_TIMEOUT,
            insecure_transport: false,
            skip_verify: false,
            cacert: credentials.cacert.clone(),
            cert: credentials.cert.clone(),
            key: credentials.key.clone(),
            login: None,
        };
        KeyStore { service, key: key.to_owned(), credentials: credentials.clone(), state: Mutex::default() }
    }

    /// Executes `request` if all of `compare` hold. Only a read is repeated after an unknown outcome.
    async fn txn(&self, compare: Vec<pb::Compare>, request: Request) -> Result<pb::TxnResponse, Problem> {
        let mut may_reconnect = matches!(request, Request::RequestRange(_));
        let mut may_log_in = self.credentials.user.is_some();
        let success = vec![pb::RequestOp { request: Some(request) }];
        let txn = pb::TxnRequest { compare, success, failure: Vec::new() };
        loop {
            match self.attempt(txn.clone()).await {
                Ok(response) => return Ok(response),
                Err(Failure::Token(_)) if may_log_in => may_log_in = false,
                Err(Failure::Connection(_)) if may_reconnect => may_reconnect = false,
                Err(Failure::Token(problem) | Failure::Connection(problem) | Failure::Other(problem)) => {
                    return Err(problem);
                }
            }
        }
    }

    async fn attempt(&self, txn: pb::TxnRequest) -> Result<pb::TxnResponse, Failure> {
        let (channel, failures, timeout) = self.channel().await.map_err(Failure::Other)?;
        let session = self.state().session.clone();
        let session = match session {
            Some(session) => session.with_channel(channel),
            None => self.log_in(channel, failures).await?,
        };
        let response = tokio::time::timeout(timeout, session.txn(txn)).await.unwrap_or_else(|_| {
            // A restored etcd does not reject an earlier token. It waits until its log reaches the token's index.
            if timeout > REQUEST_TIMEOUT {
                self.state().session = None;
            }
            Err(Status::deadline_exceeded(format!("no response within {timeout:?}")))
        });
        let response = response.map_err(|status| self.failed(failures, &status))?;
        let mut state = self.state();
        state.has_served |= state.failures == failures;
        state.cluster_id = response.header.as_ref().map(|header| header.cluster_id);
        Ok(response)
    }

    /// Returns the connection, the number of failures before it, and the timeout of a request on it.
    async fn channel(&self) -> Result<(Channel, usize, Duration), Problem> {
        loop {
            let first = match &*self.state() {
                State { channel: Some(channel), failures, has_served, .. } => {
                    let dial = if *has_served { Duration::ZERO } else { DIAL_TIMEOUT };
                    return Ok((channel.clone(), *failures, dial + REQUEST_TIMEOUT));
                }
                state => state.failures,
            };
            let dials = (0..self.service.endpoints.len()).map(|skipped| Box::pin(self.dial(first, skipped)));
            let ((channel, failures), _) = select_ok(dials).await?;
            let mut state = self.state();
            (state.channel, state.failures, state.has_served) = (Some(channel), failures, false);
        }
    }

    /// One of several hosts must first respond to an empty transaction. A login would wait long for a frozen host.
    async fn dial(&self, first: usize, skipped: usize) -> Result<(Channel, usize), Problem> {
        if self.credentials.user.is_some() && !self.service.endpoints.iter().all(|url| is_private(url)) {
            let why = "the witness is not used, because its http URL would send the password of --witness-user to \
                       another machine in plain text. Serve its store with TLS; then, while both members run, `gravenctl \
                       witness remove` if the cluster has this witness, and `gravenctl witness add` with an https URL";
            return Err(Problem::Invalid(why.to_owned()));
        }
        let endpoint = self.endpoint(first + skipped);
        let channel = self.service.channel_with_flags("witness", endpoint);
        let channel = channel.map_err(|error| Problem::Invalid(error.to_string()))?;
        if self.service.endpoints.len() > 1 {
            tokio::time::sleep(NEXT_HOST_DELAY * skipped as u32).await;
            let txn =
                async { Session::open(channel.clone(), None).await?.txn(pb::TxnRequest::default()).await };
            let result = tokio::time::timeout(DIAL_TIMEOUT + REQUEST_TIMEOUT, txn).await;
            let result = result.unwrap_or_else(|_| Err(Status::deadline_exceeded("no response")));
            if let Err(Failure::Connection(problem)) = result.map_err(|status| classify(endpoint, &status)) {
                return Err(problem);
            }
        }
        Ok((channel, first + skipped))
    }

    async fn log_in(&self, channel: Channel, failures: usize) -> Result<Session, Failure> {
        let login = self.credentials.login().map_err(Failure::Other)?;
        let rejected = self.state().rejected_login.clone();
        if let Some((time, rejected, problem)) = rejected
            && time.elapsed() < LOGIN_BACKOFF
            && login == Some(rejected)
        {
            return Err(Failure::Other(problem));
        }
        let result = Session::open(channel, login.clone()).await;
        let result = result.map_err(|status| self.failed(failures, &status));
        let mut state = self.state();
        match (&result, login) {
            (Ok(session), _) => state.session = Some(session.clone()),
            (Err(Failure::Other(problem @ Problem::Denied(_))), Some(login)) => {
                state.rejected_login = Some((Instant::now(), login, problem.clone()));
            }
            _ => {}
        }
        result
    }

    /// Classifies an error, and drops the token or the connection that it has shown to be useless.
    fn failed(&self, failures: usize, status: &Status) -> Failure {
        let (failure, mut state) = (classify(self.endpoint(failures), status), self.state());
        match failure {
            Failure::Token(_) => state.session = None,
            // Concurrent requests on one connection count once.
            Failure::Connection(_) if state.failures == failures => {
                (state.channel, state.failures) = (None, failures + 1);
            }
            Failure::Connection(_) | Failure::Other(_) => {}
        }
        failure
    }

    fn endpoint(&self, failures: usize) -> &str {
        &self.service.endpoints[failures % self.service.endpoints.len()]
    }

    fn equals(&self, target: CompareTarget, value: TargetUnion) -> pb::Compare {
        pb::Compare {
            result: CompareResult::Equal as i32,
            target: target as i32,
            key: self.key.clone().into(),
            target_union: Some(value),
            ..Default::default()
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        base::threads::lock(&self.state)
    }
}

#[async_trait::async_trait]
impl Store for KeyStore {
    /// A transaction that only reads is linearizable and writes nothing. Unlike a range, no proxy caches it.
    async fn read(&self) -> Result<Option<Stored>, Problem> {
        let range = pb::RangeRequest { key: self.key.clone().into(), ..Default::default() };
        let mut txn = self.txn(Vec::new(), Request::RequestRange(range)).await?;
        let Some(Response::ResponseRange(range)) = txn.responses.pop().and_then(|op| op.response) else {
            return Err(Problem::Unreachable("the response to a read has no result".to_owned()));
        };
        Ok(range
            .kvs
            .first()
            .map(|kv| Stored { bytes: kv.value.to_vec(), version: kv.mod_revision.to_string() }))
    }

    async fn write(&self, bytes: &[u8], expected: Option<&Stored>) -> Result<Option<String>, Problem> {
        let revision = expected.map_or(0, |stored| stored.version.parse().unwrap_or(-1));
        let mut compare = vec![self.equals(CompareTarget::Mod, TargetUnion::ModRevision(revision))];
        // A hub that was restored from a snapshot uses revisions again.
        if let Some(stored) = expected {
            compare.push(self.equals(CompareTarget::Value, TargetUnion::Value(stored.bytes.clone().into())));
        }
        let put = pb::PutRequest {
            key: self.key.clone().into(),
            value: bytes.to_vec().into(),
            ..Default::default()
        };
        let txn = self.txn(compare, Request::RequestPut(put)).await?;
        Ok(txn.succeeded.then(|| txn.header.as_ref().map_or(-1, |header| header.revision).to_string()))
    }

    async fn delete(&self) -> Result<(), Problem> {
        let delete = pb::DeleteRangeRequest { key: self.key.clone().into(), ..Default::default() };
        self.txn(Vec::new(), Request::RequestDeleteRange(delete)).await.map(drop)
    }

    fn cluster_id(&self) -> Option<u64> {
        self.state().cluster_id
    }
}

/// Whether the connection is encrypted, or stays on this machine.
fn is_private(endpoint: &str) -> bool {
    let is_loopback = |url: Url| url.ip().is_some_and(|ip| ip.is_loopback());
    ["https://", "http://localhost:"].iter().any(|start| endpoint.starts_with(start))
        || Url::parse(endpoint).is_ok_and(is_loopback)
}

fn classify(endpoint: &str, status: &Status) -> Failure {
    let cause = std::iter::successors(std::error::Error::source(status), |error| error.source()).last();
    let cause = cause.map_or_else(|| status.message().to_owned(), ToString::to_string);
    let why = format!("{endpoint}: {}", printable(&cause));
    let needs_login = status.code() == Code::Unauthenticated
        || ["etcdserver: revision of auth store is old", "etcdserver: user name is empty"]
            .contains(&status.message());
    let is_busy = status.message() == grpc::REQUEST_TOO_MANY_REQUESTS.message;
    match status.code() {
        _ if needs_login => Failure::Token(Problem::Denied(why)),
        Code::PermissionDenied | Code::InvalidArgument => Failure::Other(Problem::Denied(why)),
        _ if status.message() == grpc::NO_SPACE.message => Failure::Other(Problem::HubFull(why)),
        // A new connection would add to the hub's load.
        code if code == Code::ResourceExhausted || is_busy => Failure::Other(Problem::Unreachable(why)),
        _ if endpoint.starts_with("http://") => Failure::Connection(Problem::UnreachableWithoutTls(why)),
        _ => Failure::Connection(Problem::Unreachable(why)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_password_is_sent_only_with_tls_or_over_loopback() {
        for (endpoint, expected) in [
            ("https://hub:1", true),
            ("http://localhost:1", true),
            ("http://127.0.0.2:1", true),
            ("http://[::1]:1", true),
            ("http://hub:1", false),
            ("http://localhost.example:1", false),
            ("http://10.0.0.3:1", false),
        ] {
            assert_eq!(is_private(endpoint), expected, "{endpoint}");
        }

        // This address is not a loopback one, but would reach the listener.
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = format!("http://0.0.0.0:{}", listener.local_addr().unwrap().port());
        let login =
            Credentials { user: Some("site".into()), password: Some("secret".into()), ..Default::default() };
        let problem = KeyStore::new(&[endpoint], "/key", &login).read().await.unwrap_err();
        for part in
            ["in plain text", "`gravenctl witness remove`", "`gravenctl witness add` with an https URL"]
        {
            assert!(problem.to_string().contains(part), "{problem}");
        }
        listener.set_nonblocking(true).unwrap();
        listener.accept().unwrap_err();
    }
}
