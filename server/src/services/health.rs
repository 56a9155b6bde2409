//! gRPC health (`grpc.health.v1`). The member reports itself under the empty service name. It is `NOT_SERVING` while it
//! is [unavailable](Member::unavailable).

use std::sync::Arc;

use api::health::health_check_response::ServingStatus;
use api::health::{HealthCheckRequest, HealthCheckResponse, HealthListRequest, HealthListResponse};
use bytes::BytesMut;
use net::front::grpc::{Call, Code, Frame, Outcome, Status, StreamOut, StreamWaker};

use super::admission::{Admitted, Handler};
use crate::Member;

fn serving_status(member: &Member) -> ServingStatus {
    if member.unavailable().is_some() { ServingStatus::NotServing } else { ServingStatus::Serving }
}

/// Health/Check.
pub(super) fn check(member: &Arc<Member>, call: Call<'_>, admitted: Admitted<HealthCheckRequest>) -> Outcome {
    if !admitted.request.service.is_empty() {
        return Status::fixed(Code::NotFound, "unknown service").into();
    }
    serving(serving_status(member), call.buffer).into()
}

/// Health/List: there is only the empty service name.
pub(super) fn list(member: &Arc<Member>, call: Call<'_>, _: Admitted<HealthListRequest>) -> Outcome {
    Frame::encode(&listed(serving_status(member)), call.buffer).into()
}

fn listed(status: ServingStatus) -> HealthListResponse {
    let status = HealthCheckResponse { status: status as i32 };
    HealthListResponse { statuses: [(String::new(), status)].into() }
}

fn serving(status: ServingStatus, buffer: &mut BytesMut) -> Frame {
    Frame::encode(&HealthCheckResponse { status: status as i32 }, buffer)
}

/// Health/Watch sends the status, and then each change.
pub(crate) struct HealthWatch {
    member: Arc<Member>,
    id: u64,
    /// The last status sent. `None` before the request.
    sent: Option<ServingStatus>,
}

impl HealthWatch {
    pub(super) fn new(member: &Arc<Member>, waker: StreamWaker) -> HealthWatch {
        let id = member.writes.ids.next();
        member.health.availability.listen(id, waker);
        HealthWatch { member: Arc::clone(member), id, sent: None }
    }

    fn send(&mut self, status: ServingStatus, out: &mut StreamOut<'_>) {
        self.sent = Some(status);
        let frame = serving(status, out.buffer());
        out.send(frame);
        self.schedule_check(out);
    }

    /// The member only samples its state, so it may not report the end of a short outage.
    fn schedule_check(&self, out: &mut StreamOut<'_>) {
        if self.sent == Some(ServingStatus::NotServing) {
            out.wake_at(out.now() + self.member.election_timeout());
        }
    }
}

impl Handler<HealthCheckRequest> for HealthWatch {
    fn request(&mut self, request: HealthCheckRequest, out: &mut StreamOut<'_>) {
        if self.sent.is_none() {
            let is_known = request.service.is_empty();
            self.send(
                if is_known { serving_status(&self.member) } else { ServingStatus::ServiceUnknown },
                out,
            );
        }
    }

    fn half_closed(&mut self, out: &mut StreamOut<'_>) {
        if self.sent.is_none() {
            out.finish(Status::fixed(Code::Internal, "unexpected EOF"));
        }
    }

    fn wake(&mut self, out: &mut StreamOut<'_>) {
        let status = serving_status(&self.member);
        if self.sent.is_some_and(|sent| sent != ServingStatus::ServiceUnknown && sent != status) {
            self.send(status, out);
        } else {
            self.schedule_check(out);
        }
    }
}

impl Drop for HealthWatch {
    fn drop(&mut self) {
        self.member.health.availability.forget(self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_server_as_a_whole_is_listed() {
        let statuses = listed(ServingStatus::Serving).statuses;
        assert_eq!(statuses.len(), 1);
        assert_eq!(statuses[""].status(), ServingStatus::Serving);
    }
}
