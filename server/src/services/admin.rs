//! The table of Graven's own RPCs. Their messages are in `server/base/admin-api/proto/`.

use front::grpc::{Outcome, Status};
use state::auth::Access;

use super::admission::{Admission, no_validation};
use super::key_queries::{self, KeyHistory};
use super::usage::{usage_clients, usage_revision_times, usage_slow_requests, usage_space, usage_traffic};
use super::{about, diagnostic_record, doctor, limit_admin, witness_admin};

/// The methods that a learner serves while it receives a snapshot, for `gravenctl endpoint status`.
///
/// A member that is not ready may not know yet that authentication is on. So anybody may be able to call the methods in
/// this list and in the next.
pub(super) const FOR_UNREADY_LEARNER: &[&str] = &["/gravenpb.About/Version", "/gravenpb.Replica/Status"];

/// The methods that a member with a witness serves while it waits for its peer after a start. With them an operator
/// decides whether to force it. None changes anything or returns a value.
pub(super) const FOR_WAITING_MEMBER: &[&str] = &[
    // For `gravenctl endpoint status` and `gravenctl witness status`.
    "/gravenpb.About/Version",
    "/gravenpb.Replica/Status",
    "/gravenpb.Witness/Status",
    "/gravenpb.Witness/Failover",
    // For `gravenctl doctor`, and for the findings in the console.
    "/gravenpb.Doctor/Diagnose",
    "/gravenpb.Doctor/Examine",
    "/gravenpb.Doctor/Explain",
    "/gravenpb.Recorder/Read",
    // `gravenctl console` starts only if this call succeeds.
    "/gravenpb.Usage/RevisionTimes",
];

/// `path` is one of [`admin_api::calls`]. Learners that are ready serve these methods too.
pub(super) fn dispatch(path: &str, admission: Admission<'_>) -> Outcome {
    match path.trim_start_matches("/gravenpb.").split_once('/').unwrap_or_default() {
        ("Doctor", "Diagnose") => {
            admission.admit_unary(no_validation, |_| Access::Identity, doctor::diagnose)
        }
        ("Doctor", "Examine") => admission.admit_unary(no_validation, |_| Access::Identity, doctor::examine),
        ("Doctor", "Explain") => admission.admit_unary(no_validation, |_| Access::Identity, doctor::explain),
        ("Keys", "Search") => {
            admission.admit_unary(console::check_search, |_| Access::Identity, key_queries::search)
        }
        ("Keys", "History") => admission.admit_unary(
            |r: &KeyHistory| console::check_history(&r.request),
            |r| Access::Range(&r.read),
            key_queries::key_history,
        ),
        ("Keys", "Changes") => {
            admission.admit_unary(console::check_changes, |_| Access::Identity, key_queries::changes)
        }
        ("Keys", "Deletions") => {
            admission.admit_unary(console::check_deletions, |_| Access::Identity, key_queries::deletions)
        }
        ("Kubernetes", "Decode") => {
            admission.admit_unary(no_validation, |_| Access::Identity, key_queries::decode_object)
        }
        ("Limits", "Set") => admission.admit_unary(no_validation, |_| Access::Admin, limit_admin::set),
        ("Limits", "SetExpiring") => {
            admission.admit_unary(no_validation, |_| Access::Admin, limit_admin::set_expiring)
        }
        ("Limits", "Expiries") => {
            admission.admit_unary(no_validation, |_| Access::Admin, limit_admin::expiries)
        }
        ("Limits", "DryRun") => {
            admission.admit_unary(no_validation, |_| Access::Admin, super::limit_dry_run::dry_run)
        }
        ("Limits", "Remove") => admission.admit_unary(no_validation, |_| Access::Admin, limit_admin::remove),
        ("Limits", "List") => admission.admit_unary(no_validation, |_| Access::Admin, limit_admin::list),
        ("Usage", "Space") => admission.admit_unary(usage::check_space, |_| Access::Identity, usage_space),
        ("Usage", "Traffic") => {
            admission.admit_unary(usage::check_traffic, |_| Access::Identity, usage_traffic)
        }
        ("Usage", "Clients") => admission.admit_unary(usage::check_clients, |_| Access::Admin, usage_clients),
        ("Usage", "SlowRequests") => {
            admission.admit_unary(no_validation, |_| Access::Identity, usage_slow_requests)
        }
        ("Usage", "RevisionTimes") => {
            admission.admit_unary(usage::check_times, |_| Access::Identity, usage_revision_times)
        }
        ("Recorder", "Read") => {
            admission.admit_unary(usage::check_record, |_| Access::Identity, diagnostic_record::read)
        }
        ("Witness", "Add") => admission.admit_unary(no_validation, |_| Access::Admin, witness_admin::add),
        ("Witness", "Status") => {
            admission.admit_unary(no_validation, |_| Access::Identity, witness_admin::status)
        }
        ("Witness", "Failover") => {
            admission.admit_unary(no_validation, |_| Access::Identity, witness_admin::failover)
        }
        ("Witness", "Remove") => {
            admission.admit_unary(no_validation, |_| Access::Admin, witness_admin::remove)
        }
        ("Replica", "Status") => admission.admit_unary(no_validation, |_| Access::Identity, about::replica),
        ("About", "Version") => admission.admit_unary(|_| Ok(()), |_| Access::Identity, about::version),
        (service, method) => Status::unknown_method(service, method).into(),
    }
}
