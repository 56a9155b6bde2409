//! The About service: which program this member runs.

use std::sync::Arc;

use admin_api::gravenpb::{VersionRequest, VersionResponse};
use front::grpc::{Call, Frame, Outcome};

use super::admission::Admitted;
use crate::Member;

pub(super) fn version(_: &Arc<Member>, call: Call<'_>, _: Admitted<VersionRequest>) -> Outcome {
    Frame::encode(&VersionResponse { version: env!("CARGO_PKG_VERSION").to_owned() }, call.buffer).into()
}
