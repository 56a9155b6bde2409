//! One gRPC call to a member.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use h2::client::ResponseFuture;
use h2::{Reason, RecvStream, SendStream};
use http::HeaderMap;
use net::front::grpc::{self, Code, Method, Status};
use server_base::grpc::framing::PREFIX_BYTES;
use tokio::sync::Notify;

use super::connection::{Connection, Member, error_text};
use super::{Credentials, Upstream};

/// `grpc-timeout` has at most eight digits.
const MAX_TIMEOUT_MILLIS: u128 = 99_999_999;
/// grpc-go's status, which lacks etcd's prefix.
pub(crate) const DEADLINE_EXCEEDED: Status =
    Status::fixed(Code::DeadlineExceeded, "context deadline exceeded");

/// An open call. Dropping it cancels the call.
pub(crate) struct Call {
    pub(super) member: Arc<Member>,
    connection: Connection,
    /// Keeps the connection's pings going.
    _open: Option<Arc<Notify>>,
    requests: SendStream<Bytes>,
    responses: Responses,
    /// Bytes of messages that are not returned yet.
    buffer: BytesMut,
    max_receive_bytes: usize,
    /// The member has not started the call, so it is safe to send it again.
    pub(super) was_refused: bool,
}

enum Responses {
    Awaited(ResponseFuture),
    Body(RecvStream),
}

impl Upstream {
    /// Opens a call with a stream of requests.
    pub(crate) async fn open(&self, method: Method, credentials: &Credentials) -> Result<Call, Status> {
        self.open_except(&[], method, credentials, None).await
    }

    pub(super) async fn open_except(
        &self,
        tried: &[Arc<Member>],
        method: Method,
        credentials: &Credentials,
        deadline: Option<Instant>,
    ) -> Result<Call, Status> {
        loop {
            let (member, mut connection) = self.pick(tried).await?;
            let head = head(&connection.origin, method, credentials, deadline)?;
            let is_ready = poll_fn(|cx| connection.requests.poll_ready(cx)).await;
            match is_ready.and_then(|()| connection.requests.send_request(head, false)) {
                Ok((response, requests)) => {
                    return Ok(Call {
                        member,
                        _open: connection.calls.upgrade().inspect(|calls| calls.notify_waiters()),
                        connection,
                        requests,
                        responses: Responses::Awaited(response),
                        buffer: BytesMut::new(),
                        max_receive_bytes: self.options.max_receive_bytes,
                        was_refused: false,
                    });
                }
                Err(error) if error.is_io() || error.is_go_away() || is_closed(&mut connection).await => {
                    connection.draining.notify_one();
                    tokio::task::yield_now().await;
                }
                Err(error) => return Err(Status::new(Code::Internal, format!("grpc-proxy: {error}"))),
            }
        }
    }
}

async fn is_closed(connection: &mut Connection) -> bool {
    poll_fn(|cx| connection.requests.poll_ready(cx)).await.is_err()
}

fn head(
    origin: &str,
    method: Method,
    credentials: &Credentials,
    deadline: Option<Instant>,
) -> Result<http::Request<()>, Status> {
    let mut head = http::Request::post(format!("{origin}/{}/{}", method.service(), method.name()))
        .header("content-type", "application/grpc")
        // By this name a Graven member packs small messages into fewer frames.
        .header("user-agent", concat!("graven-proxy/", env!("CARGO_PKG_VERSION")))
        .header("te", "trailers");
    if let Some(token) = &credentials.token {
        head = head.header("token", token);
    }
    if credentials.require_leader {
        head = head.header("hasleader", "true");
    }
    if let Some(deadline) = deadline {
        let millis = deadline.saturating_duration_since(Instant::now()).as_millis() + 1;
        head = head.header("grpc-timeout", format!("{}m", millis.min(MAX_TIMEOUT_MILLIS)));
    }
    head.body(()).map_err(|error| Status::new(Code::Internal, format!("grpc-proxy: {error}")))
}

impl Call {
    /// Queues a request. If the call has failed, `receive` says why.
    pub(crate) fn send(&mut self, message: &[u8]) {
        let _ = self.requests.send_data(framed(message), false);
    }

    pub(super) fn send_last(&mut self, message: &[u8]) {
        let _ = self.requests.send_data(framed(message), true);
    }

    /// Makes other calls prefer other endpoints for a while.
    pub(crate) fn avoid_endpoint(&self) {
        self.member.avoid();
    }

    /// The next response, or `None` if the call has succeeded. Cancel safe. Do not call it again after the end.
    pub(crate) async fn receive(&mut self) -> Result<Option<Bytes>, Status> {
        poll_fn(|cx| self.poll_receive(cx)).await
    }

    pub(crate) fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Status>> {
        let result = ready!(self.poll_message(cx));
        if result.as_ref().is_err_and(is_unavailable) {
            self.avoid_endpoint();
        }
        Poll::Ready(result)
    }

    fn poll_message(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Status>> {
        loop {
            if let Some(message) = take_message(&mut self.buffer, self.max_receive_bytes)? {
                return Poll::Ready(Ok(Some(message)));
            }
            let end = match &mut self.responses {
                Responses::Awaited(response) => match ready!(std::pin::Pin::new(response).poll(cx)) {
                    Ok(response) if response.headers().contains_key("grpc-status") => {
                        status(response.headers())
                    }
                    Ok(response) if response.status() != 200 => {
                        unavailable(format!("HTTP {}", response.status()))
                    }
                    Ok(response) => {
                        self.responses = Responses::Body(response.into_body());
                        continue;
                    }
                    Err(error) => self.failed(error),
                },
                Responses::Body(body) => match ready!(body.poll_data(cx)) {
                    Some(Ok(data)) => {
                        // Fails only if the call has ended, which the next poll reports.
                        let _ = body.flow_control().release_capacity(data.len());
                        self.buffer.extend_from_slice(&data);
                        continue;
                    }
                    Some(Err(error)) => self.failed(error),
                    None => match ready!(body.poll_trailers(cx)) {
                        Ok(trailers) => status(&trailers.unwrap_or_default()),
                        Err(error) => self.failed(error),
                    },
                },
            };
            return Poll::Ready(match end.code {
                Code::Ok if self.buffer.is_empty() => Ok(None),
                Code::Ok => Err(Status::fixed(Code::Internal, "unexpected EOF")),
                _ => Err(end),
            });
        }
    }

    fn failed(&mut self, error: h2::Error) -> Status {
        let has_no_response = matches!(self.responses, Responses::Awaited(_)) && error.is_remote();
        // An orderly GOAWAY fails only the calls above the last one that the member has started.
        let is_drained = error.is_go_away() && error.reason() == Some(Reason::NO_ERROR);
        self.was_refused = has_no_response && (is_drained || error.reason() == Some(Reason::REFUSED_STREAM));
        if error.is_go_away() {
            self.connection.draining.notify_one();
        }
        if error.is_reset() && error.reason() == Some(Reason::CANCEL) {
            // grpc-go resets a call whose deadline has expired.
            return DEADLINE_EXCEEDED;
        }
        unavailable(error_text(error))
    }
}

fn framed(message: &[u8]) -> Bytes {
    let mut frame = BytesMut::with_capacity(PREFIX_BYTES + message.len());
    frame.put_u8(0);
    frame.put_u32(u32::try_from(message.len()).expect("requests are limited to 2 GiB"));
    frame.put_slice(message);
    frame.freeze()
}

/// Takes the first message from `buffer` if it is complete.
fn take_message(buffer: &mut BytesMut, max: usize) -> Result<Option<Bytes>, Status> {
    let Some(mut prefix) = buffer.get(..PREFIX_BYTES) else { return Ok(None) };
    let (flag, length) = (prefix.get_u8(), prefix.get_u32() as usize);
    if flag != 0 {
        return Err(Status::fixed(
            Code::Internal,
            "grpc: compressed flag set with identity or empty encoding",
        ));
    }
    if length > max {
        return Err(Status::message_too_large(length, max));
    }
    if buffer.len() - PREFIX_BYTES < length {
        return Ok(None);
    }
    let message = buffer.split_to(PREFIX_BYTES + length).freeze().slice(PREFIX_BYTES..);
    if buffer.is_empty() {
        // Otherwise an idle stream would keep the allocation of its largest message.
        *buffer = BytesMut::new();
    }
    Ok(Some(message))
}

fn unavailable(reason: String) -> Status {
    Status::new(Code::Unavailable, format!("grpc-proxy: error reading from server: {reason}"))
}

fn status(headers: &HeaderMap) -> Status {
    let known = headers.iter().filter(|(name, _)| matches!(name.as_str(), "grpc-status" | "grpc-message"));
    let known = known.map(|(name, value)| (name.clone(), value.clone())).collect();
    let Some(status) = tonic::Status::from_header_map(&known) else {
        return unavailable("the call ended without a status".to_owned());
    };
    let code = Code::ALL.get(status.code() as usize).copied().unwrap_or(Code::Unknown);
    Status::new(code, status.message().to_owned())
}

/// Whether another member may do better.
pub(crate) fn is_unavailable(status: &Status) -> bool {
    status.code == Code::Unavailable || is_learner(status)
}

/// The code differs between versions of etcd.
pub(super) fn is_learner(status: &Status) -> bool {
    status.message == grpc::NOT_SUPPORTED_FOR_LEARNER.message
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_survive_every_split() {
        let wire = [framed(b"one"), framed(b""), framed(b"three")].concat();
        for size in 1..=wire.len() {
            let (mut buffer, mut messages) = (BytesMut::new(), Vec::new());
            for chunk in wire.chunks(size) {
                buffer.extend_from_slice(chunk);
                messages.extend(std::iter::from_fn(|| take_message(&mut buffer, 5).unwrap()));
            }
            assert_eq!(messages, ["one", "", "three"]);
        }
    }

    #[test]
    fn a_bad_prefix_fails_before_the_message_arrives() {
        let code = |prefix: &[u8]| take_message(&mut prefix.into(), 5).unwrap_err().code;
        assert_eq!(code(&[0, 255, 255, 255, 255]), Code::ResourceExhausted);
        assert_eq!(code(&[1, 0, 0, 0, 1]), Code::Internal);
    }
}
