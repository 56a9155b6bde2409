//! Drives unary calls from a fixed number of clients on one thread, with one call in flight per client. The etcd checks
//! and the setup phases of loads use it.

use std::time::{Duration, Instant};

use prost::Message;

use crate::client::{Client, Events, Failure, Method, Outcome};
use crate::error::{Error, Result};
use crate::measure::Stop;
use crate::runner::POLL_INTERVAL;

/// The server counts as failed if no call completes for this long.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
pub(crate) const BACKOFF: Duration = Duration::from_millis(20);

/// The next action of an idle client.
pub(crate) enum NextCall {
    /// Send the encoded message with this method.
    Call(Method),
    /// Poll again at this time.
    At(Instant),
    /// No more calls. The loop exits when all calls in flight have completed.
    End,
}

pub(crate) struct CallResult<'a> {
    pub(crate) client: usize,
    /// When the call was submitted.
    pub(crate) sent: Instant,
    /// When its response was read.
    pub(crate) at: Instant,
    pub(crate) response: Result<&'a [u8], &'a Failure>,
}

impl CallResult<'_> {
    /// Whether the server has rejected the call for now. Repeat it after [`BACKOFF`].
    pub(crate) fn is_backpressure(&self) -> bool {
        self.response.is_err_and(|failure| failure.to_string().contains("too many requests"))
    }
}

/// Produces calls and consumes their results.
pub(crate) trait CallSource {
    /// Encodes the next call of `client` into `message`, which is empty on entry.
    fn next(&mut self, client: usize, now: Instant, message: &mut Vec<u8>) -> Result<NextCall>;

    fn done(&mut self, done: CallResult<'_>) -> Result<()>;
}

/// Runs `calls` with `clients` clients, spread over the connections.
///
/// With a `login`, when a server rejects the token, waits for the calls in flight, logs in once, and sends the rejected
/// calls again. Their latency includes the login.
///
/// # Errors
/// An error from `calls`, Ctrl-C, or no response for [`RESPONSE_TIMEOUT`].
pub(crate) fn drive(
    client: &mut Client,
    clients: usize,
    stop: &Stop,
    login: Option<&dyn Login>,
    calls: &mut dyn CallSource,
) -> Result<()> {
    let connections = client.connections();
    let mut idle: Vec<usize> = (0..clients).rev().collect();
    let mut sent = vec![Instant::now(); clients];
    let mut message = Vec::new();
    // With a login: the last call of each client, and the clients whose token was rejected.
    let mut last_calls = vec![(Method::Put, Vec::new()); clients];
    let mut rejected: Vec<usize> = Vec::new();
    let mut events = Events::new();
    let mut last_response_at = Instant::now();
    let mut is_exhausted = false;
    loop {
        stop.check()?;
        if let Some(login) = login.filter(|_| !rejected.is_empty() && idle.len() + rejected.len() == clients)
        {
            let token = login.renew().map_err(|why| Error::Wrong(format!("cannot log in again: {why}")))?;
            client.set_token(token.as_deref());
            for slot in rejected.drain(..) {
                let (method, message) = &last_calls[slot];
                client.call(slot % connections, *method, message, slot as u64);
            }
            last_response_at = Instant::now();
        }
        let mut wake = Instant::now() + POLL_INTERVAL;
        while let (Some(&slot), false) = (idle.last(), is_exhausted || !rejected.is_empty()) {
            message.clear();
            let now = Instant::now();
            match calls.next(slot, now, &mut message)? {
                NextCall::Call(method) => {
                    sent[slot] = now;
                    client.call(slot % connections, method, &message, slot as u64);
                    if login.is_some() {
                        last_calls[slot].0 = method;
                        std::mem::swap(&mut last_calls[slot].1, &mut message);
                    }
                    idle.pop();
                }
                NextCall::At(when) => {
                    wake = wake.min(when);
                    break;
                }
                NextCall::End => is_exhausted = true,
            }
        }
        if idle.len() == clients {
            if is_exhausted {
                return Ok(());
            }
            last_response_at = Instant::now();
        }
        wait(client, wake, &mut events)?;
        for event in events.iter() {
            last_response_at = event.at;
            let response = match event.outcome {
                Outcome::Response(message) => Ok(message),
                Outcome::Failed(failure) => Err(failure),
                Outcome::Message(_) | Outcome::Ended => continue,
            };
            let slot = event.tag as usize;
            match (login, response) {
                (Some(login), Ok(_)) => login.accepted(),
                (Some(login), Err(Failure::Status { message, .. })) if login.may_cure(message) => {
                    rejected.push(slot);
                    continue;
                }
                _ => {}
            }
            idle.push(slot);
            calls.done(CallResult { client: slot, sent: sent[slot], at: event.at, response })?;
        }
        if last_response_at.elapsed() > RESPONSE_TIMEOUT {
            return Err(Error::Wrong(format!(
                "the server has sent no response for {} s",
                RESPONSE_TIMEOUT.as_secs()
            )));
        }
    }
}

/// Sends the queued requests, waits for an event or for `until`, and replaces the contents of `events`.
pub(crate) fn wait(client: &mut Client, until: Instant, events: &mut Events) -> Result<()> {
    client.poll(until, events).map_err(|error| Error::Wrong(format!("cannot wait for responses: {error}")))
}

pub(crate) enum Handled {
    Done,
    /// Send the request again after [`BACKOFF`].
    Repeat,
}

/// Sends all `requests`, each of which is an item and its message. `done` gets the item with the result.
pub(crate) fn call_each<T>(
    client: &mut Client,
    clients: usize,
    stop: &Stop,
    method: Method,
    requests: impl Iterator<Item = (T, Vec<u8>)>,
    done: impl FnMut(&T, CallResult<'_>) -> Result<Handled>,
) -> Result<()> {
    let mut each = Each::new(clients, method, requests, done);
    drive(client, clients, stop, None, &mut each)?;
    while !each.rejected.is_empty() {
        drive(client, clients, stop, None, &mut each)?;
    }
    Ok(())
}

/// Makes one call with a long timeout. The inner error says why it has failed.
pub(crate) fn call_once<A: Message + Default>(
    client: &mut Client,
    stop: &Stop,
    login: Option<&dyn Login>,
    method: Method,
    request: &impl Message,
) -> Result<Result<A, String>> {
    let mut result = Err("no response".to_owned());
    let done = |(): &(), done: CallResult<'_>| {
        let decode = |bytes| A::decode(bytes).map_err(|_| "its response is malformed".to_owned());
        result = done.response.map_err(Failure::to_string).and_then(decode);
        Ok(Handled::Done)
    };
    drive(
        client,
        1,
        stop,
        login,
        &mut Each::new(1, method, [((), request.encode_to_vec())].into_iter(), done),
    )?;
    Ok(result)
}

struct Each<T, I, F> {
    method: Method,
    requests: I,
    done: F,
    /// By client.
    sent: Vec<Option<(T, Vec<u8>)>>,
    rejected: Vec<(T, Vec<u8>)>,
    resume_at: Option<Instant>,
}

impl<T, I, F> Each<T, I, F> {
    fn new(clients: usize, method: Method, requests: I, done: F) -> Self {
        let sent = (0..clients).map(|_| None).collect();
        Each { method, requests, done, sent, rejected: Vec::new(), resume_at: None }
    }
}

impl<T, I, F> CallSource for Each<T, I, F>
where
    I: Iterator<Item = (T, Vec<u8>)>,
    F: FnMut(&T, CallResult<'_>) -> Result<Handled>,
{
    fn next(&mut self, client: usize, now: Instant, message: &mut Vec<u8>) -> Result<NextCall> {
        if let Some(later) = self.resume_at.filter(|at| now < *at) {
            return Ok(NextCall::At(later));
        }
        let Some(request) = self.rejected.pop().or_else(|| self.requests.next()) else {
            return Ok(NextCall::End);
        };
        message.extend_from_slice(&self.sent[client].insert(request).1);
        Ok(NextCall::Call(self.method))
    }

    fn done(&mut self, done: CallResult<'_>) -> Result<()> {
        let (request, at) = (self.sent[done.client].take().expect("the client has a call"), done.at);
        if let Handled::Repeat = (self.done)(&request.0, done)? {
            self.rejected.push(request);
            self.resume_at = Some(at + BACKOFF);
        }
        Ok(())
    }
}

/// Logs in again during a check, when a server has rejected the token.
pub trait Login {
    /// Whether a new login may cure the error with this gRPC status message. The call is then sent again.
    fn may_cure(&self, error: &str) -> bool;

    /// Logs in and returns the token, or `None` if the cluster has authentication disabled.
    ///
    /// # Errors
    /// The reason why the login failed.
    fn renew(&self) -> Result<Option<String>, String>;

    /// Reports that a call has succeeded.
    fn accepted(&self);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejected_request_is_repeated_after_a_backoff() {
        let (start, mut message) = (Instant::now(), Vec::new());
        let repeat = |(): &(), _: CallResult<'_>| Ok(Handled::Repeat);
        let mut calls = Each::new(2, Method::Put, [((), vec![7])].into_iter(), repeat);
        assert!(matches!(calls.next(0, start, &mut Vec::new()), Ok(NextCall::Call(_))));
        calls.done(CallResult { client: 0, sent: start, at: start, response: Ok(&[]) }).unwrap();
        assert!(matches!(calls.next(0, start, &mut message), Ok(NextCall::At(_))));
        assert!(matches!(calls.next(0, start + BACKOFF, &mut message), Ok(NextCall::Call(_))));
        assert_eq!(message, [7]);
        assert!(matches!(calls.next(1, start + BACKOFF, &mut Vec::new()), Ok(NextCall::End)));
    }
}
