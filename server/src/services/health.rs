//! gRPC health (`grpc.health.v1`). The member reports itself under the empty service name.

use std::sync::Arc;

use api::health::health_check_response::ServingStatus;
use api::health::{HealthCheckRequest, HealthCheckResponse, HealthListRequest, HealthListResponse};
use bytes::BytesMut;
use front::grpc::{Call, Code, Frame, Outcome, Status, StreamOut};

use super::admission::{Admitted, Handler};
use crate::member::Member;

impl Member {
    /// Health/Check.
    pub(crate) fn health_check(
        self: &Arc<Self>,
        call: Call<'_>,
        admitted: Admitted<HealthCheckRequest>,
    ) -> Outcome {
        if !admitted.request.service.is_empty() {
            return Status::fixed(Code::NotFound, "unknown service").into();
        }
        serving(ServingStatus::Serving, call.buffer).into()
    }

    /// Health/List: there is only the empty service name.
    pub(crate) fn health_list(self: &Arc<Self>, call: Call<'_>, _: Admitted<HealthListRequest>) -> Outcome {
        Frame::encode(&listed(), call.buffer).into()
    }
}

fn listed() -> HealthListResponse {
    let status = HealthCheckResponse { status: ServingStatus::Serving as i32 };
    HealthListResponse { statuses: [(String::new(), status)].into() }
}

fn serving(status: ServingStatus, buffer: &mut BytesMut) -> Frame {
    Frame::encode(&HealthCheckResponse { status: status as i32 }, buffer)
}

/// Health/Watch sends one message, because the status does not change until the member stops.
#[derive(Debug, Default)]
pub(crate) struct HealthWatch {
    has_request: bool,
}

impl Handler<HealthCheckRequest> for HealthWatch {
    fn request(&mut self, request: HealthCheckRequest, out: &mut StreamOut<'_>) {
        if std::mem::replace(&mut self.has_request, true) {
            return;
        }
        let known = request.service.is_empty();
        let status = if known { ServingStatus::Serving } else { ServingStatus::ServiceUnknown };
        let frame = serving(status, out.buffer());
        out.send(frame);
    }

    fn half_closed(&mut self, out: &mut StreamOut<'_>) {
        if !self.has_request {
            out.finish(Status::fixed(Code::Internal, "unexpected EOF"));
        }
    }

    fn wake(&mut self, _out: &mut StreamOut<'_>) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_server_as_a_whole_is_listed() {
        let statuses = listed().statuses;
        assert_eq!(statuses.len(), 1);
        assert_eq!(statuses[""].status(), ServingStatus::Serving);
    }
}
