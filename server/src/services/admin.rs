//! The table of Graven's own RPCs. Their messages are in `server/admin-api/proto/`.

use front::grpc::{Outcome, Status};

use super::admission::Admission;
use crate::auth::Access;
use crate::member::Member;

/// `path` is one of [`admin_api::calls`]. Learners serve these methods too.
pub(super) fn dispatch(path: &str, admission: Admission<'_>) -> Outcome {
    match path.trim_start_matches("/gravenpb.").split_once('/').unwrap_or_default() {
        ("About", "Version") => {
            admission.admit_unary(|_| Ok(()), |_| Access::Identity, Member::about_version)
        }
        (service, method) => Status::unknown_method(service, method).into(),
    }
}
