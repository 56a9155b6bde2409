//! The validation and the handler of each of Graven's own RPCs. Their messages are in `server/base/proto/`.

use std::sync::Arc;

use features::{console, usage};
use net::front::grpc::{Call, Frame, Outcome, Status};
use server_base::admin_api::gravenpb::{ReplicaStatusRequest, VersionRequest, VersionResponse};
use state::auth::Access;

use super::admission::{Admission, Admitted, no_validation};
use super::key_queries::{self, KeyHistory};
use super::usage::{usage_clients, usage_revision_times, usage_slow_requests, usage_space, usage_traffic};
use super::{diagnostic_record, doctor, limit_admin, witness_admin};
use crate::Member;

/// `path` is one of [`server_base::admin_api::calls`].
pub(super) fn dispatch(path: &str, admission: Admission<'_>) -> Outcome {
    match path.trim_start_matches("/gravenpb.").split_once('/').unwrap_or_default() {
        ("Doctor", "Diagnose") => admission.admit_listed(no_validation, doctor::diagnose),
        ("Doctor", "Examine") => admission.admit_listed(no_validation, doctor::examine),
        ("Doctor", "Explain") => admission.admit_listed(no_validation, doctor::explain),
        ("Keys", "Search") => admission.admit_listed(console::check_search, key_queries::search),
        ("Keys", "History") => admission.admit_unary(
            |r: &KeyHistory| console::check_history(&r.request),
            |r| Access::Range(&r.read),
            key_queries::key_history,
        ),
        ("Keys", "Changes") => admission.admit_listed(console::check_changes, key_queries::changes),
        ("Keys", "Deletions") => admission.admit_listed(console::check_deletions, key_queries::deletions),
        ("Kubernetes", "Decode") => admission.admit_listed(no_validation, key_queries::decode_object),
        ("Limits", "Set") => admission.admit_listed(no_validation, limit_admin::set),
        ("Limits", "SetExpiring") => admission.admit_listed(no_validation, limit_admin::set_expiring),
        ("Limits", "Expiries") => admission.admit_listed(no_validation, limit_admin::expiries),
        ("Limits", "DryRun") => admission.admit_listed(no_validation, super::limit_admin::dry_run),
        ("Limits", "Remove") => admission.admit_listed(no_validation, limit_admin::remove),
        ("Limits", "List") => admission.admit_listed(no_validation, limit_admin::list),
        ("Usage", "Space") => admission.admit_listed(usage::check_space, usage_space),
        ("Usage", "Traffic") => admission.admit_listed(usage::check_traffic, usage_traffic),
        ("Usage", "Clients") => admission.admit_listed(usage::check_clients, usage_clients),
        ("Usage", "SlowRequests") => admission.admit_listed(no_validation, usage_slow_requests),
        ("Usage", "RevisionTimes") => admission.admit_listed(usage::check_times, usage_revision_times),
        ("Recorder", "Read") => admission.admit_listed(usage::check_record, diagnostic_record::read),
        ("Witness", "Add") => admission.admit_listed(no_validation, witness_admin::add),
        ("Witness", "Status") => admission.admit_listed(no_validation, witness_admin::status),
        ("Witness", "Failover") => admission.admit_listed(no_validation, witness_admin::failover),
        ("Witness", "Remove") => admission.admit_listed(no_validation, witness_admin::remove),
        ("Replica", "Status") => admission.admit_listed(no_validation, replica_status),
        ("About", "Version") => admission.admit_listed(no_validation, about_version),
        (service, method) => Status::unknown_method(service, method).into(),
    }
}

// The services About and Replica: which program this member runs, and how far it or its learners are behind.

fn replica_status(member: &Arc<Member>, call: Call<'_>, _: Admitted<ReplicaStatusRequest>) -> Outcome {
    Frame::encode(&member.replica_status(), call.buffer).into()
}

fn about_version(_: &Arc<Member>, call: Call<'_>, _: Admitted<VersionRequest>) -> Outcome {
    Frame::encode(&VersionResponse { version: env!("CARGO_PKG_VERSION").to_owned() }, call.buffer).into()
}
