//! Logs in again when a server rejects the token: it has expired, or users or roles have changed.
//!
//! The server has not executed such a call, so the client sends a unary call again by itself. Its latency includes the
//! login. Only the caller knows what a stream was for, so a stream ends with [`Failure::TokenReplaced`].

use std::time::{Duration, Instant};

use api::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};

use super::super::{Credentials, Events, Failure, Method, Outcome, StreamId, Target, call_unary};
use super::Client;
use super::stream::CallKind;

/// After this many logins without a successful call, rejected calls fail, and logins are `LOGIN_INTERVAL` apart.
const MAX_LOGINS: u32 = 10;
const LOGIN_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Renewal {
    /// Without a token, because older etcds reject a login that carries an invalid one.
    target: Target,
    request: AuthenticateRequest,
    /// Since the last successful call.
    logins: u32,
    last_login: Instant,
}

impl Renewal {
    pub(super) fn new(target: &Target) -> Option<Renewal> {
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
    pub(super) fn retry_after_login(&mut self, events: &mut Events) {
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
