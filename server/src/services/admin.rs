//! The table of Graven's own RPCs. Their messages are in `server/admin-api/proto/`.

use front::grpc::{Outcome, Status};

use super::admission::Admission;

/// `path` is one of [`admin_api::calls`]. Learners serve these methods too.
pub(super) fn dispatch(path: &str, admission: Admission<'_>) -> Outcome {
    match path.trim_start_matches("/gravenpb.").split_once('/').unwrap_or_default() {
        (service, method) => Status::unknown_method(service, method).into(),
    }
}
