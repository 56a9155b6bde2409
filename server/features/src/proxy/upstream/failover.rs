//! Calls with one request, and when they are sent to another endpoint. A write is never sent twice.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use api::etcdserverpb::ResponseHeader;
use bytes::Bytes;
use net::front::grpc::{self, Code, Method, Status};
use prost::Message;

use super::call::{Call, DEADLINE_EXCEEDED, is_learner, is_unavailable};
use super::{Credentials, Upstream};

const NO_RESPONSE: Status = Status::fixed(Code::Internal, "grpc-proxy: the member sent no response");

pub(crate) struct Request {
    pub(crate) method: Method,
    pub(crate) credentials: Credentials,
    pub(crate) deadline: Option<Instant>,
    pub(crate) message: Bytes,
}

/// Whether the method changes nothing in the cluster.
pub(crate) fn is_read(method: Method) -> bool {
    use Method::*;
    matches!(method, Range | RangeStream | LeaseTimeToLive | LeaseLeases | MemberList | Leader | Observe)
        || matches!(method, Status | Hash | HashKv | Snapshot | HealthCheck | HealthList | HealthWatch)
        || matches!(method, AuthStatus | Authenticate | UserGet | UserList | RoleGet | RoleList)
}

impl Upstream {
    pub(crate) async fn unary(&self, request: &Request) -> Result<Bytes, Status> {
        let (mut call, response) = self.start_call(request).await?;
        let response = response.ok_or(NO_RESPONSE)?;
        call.receive().await?;
        Ok(response)
    }

    /// A call of the proxy itself, without a token.
    pub(crate) async fn own_call<R: Message + Default>(
        &self,
        method: Method,
        message: Bytes,
        timeout: Duration,
    ) -> Result<R, Status> {
        let deadline = Instant::now() + timeout;
        let request =
            Request { method, credentials: Credentials::default(), deadline: Some(deadline), message };
        let response = tokio::time::timeout_at(deadline.into(), self.unary(&request)).await;
        R::decode(response.map_err(|_| DEADLINE_EXCEEDED)??).map_err(|error| Status::undecodable(&error))
    }

    /// Sends the request, and returns the call with its first response.
    pub(crate) async fn start_call(&self, request: &Request) -> Result<(Call, Option<Bytes>), Status> {
        let Request { method, ref credentials, deadline, ref message } = *request;
        self.check_size(message.len())?;
        let mut tried = Vec::new();
        loop {
            let mut call = self.open_except(&tried, method, credentials, deadline).await?;
            call.send_last(message);
            let status = match call.receive().await {
                Ok(response) => {
                    let revision = response.as_deref().and_then(revision).unwrap_or(0);
                    self.revision.fetch_max(revision, Relaxed);
                    return Ok((call, response));
                }
                Err(status) => status,
            };
            let is_repeatable = call.was_refused
                || is_learner(&status)
                || is_read(method) && is_unavailable(&status)
                || method == Method::MoveLeader && status == grpc::NOT_LEADER;
            tried.push(call.member);
            // One attempt for each endpoint, and one more if a connection was just closing.
            if !is_repeatable || tried.len() >= self.endpoint_count() + usize::from(call.was_refused) {
                return Err(status);
            }
        }
    }

    /// Applies `--max-send-bytes`.
    pub(crate) fn check_size(&self, length: usize) -> Result<(), Status> {
        let max = self.options.max_send_bytes;
        if length > max {
            let text = format!("trying to send message larger than max ({length} vs. {max})");
            return Err(Status::new(Code::ResourceExhausted, text));
        }
        Ok(())
    }
}

/// The revision of a response that starts with its header, as those of etcd's API do.
fn revision(response: &[u8]) -> Option<i64> {
    let (1, _, header) = api::fields(response).next()? else { return None };
    Some(ResponseHeader::decode(header?).ok()?.revision)
}
