//! The services About and Replica: which program this member runs, and how far it or its learners are behind.

use std::sync::Arc;

use net::front::grpc::{Call, Frame, Outcome};
use server_base::admin_api::gravenpb::{ReplicaStatusRequest, VersionRequest, VersionResponse};

use super::admission::Admitted;
use crate::Member;

pub(super) fn replica(member: &Arc<Member>, call: Call<'_>, _: Admitted<ReplicaStatusRequest>) -> Outcome {
    Frame::encode(&member.replica_status(), call.buffer).into()
}

pub(super) fn version(_: &Arc<Member>, call: Call<'_>, _: Admitted<VersionRequest>) -> Outcome {
    Frame::encode(&VersionResponse { version: env!("CARGO_PKG_VERSION").to_owned() }, call.buffer).into()
}
