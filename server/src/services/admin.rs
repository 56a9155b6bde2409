//! The table of Graven's own RPCs. Their messages are in `server/admin-api/proto/`.

use front::grpc::{Outcome, Status};

use super::admission::{Admission, no_validation};
use crate::auth::Access;
use crate::member::Member;

/// `path` is one of [`admin_api::calls`]. Learners serve these methods too.
pub(super) fn dispatch(path: &str, admission: Admission<'_>) -> Outcome {
    match path.trim_start_matches("/gravenpb.").split_once('/').unwrap_or_default() {
        ("Doctor", "Diagnose") => admission.admit_unary(no_validation, |_| Access::Identity, Member::diagnose),
        (service, method) => Status::unknown_method(service, method).into(),
    }
}
