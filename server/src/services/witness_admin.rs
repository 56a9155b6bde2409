//! The Witness service.

use std::sync::Arc;

use net::front::grpc::{self, Call, Outcome, Status, Timeout};
use server_base::admin_api::gravenpb::{
    AddWitnessRequest, RemoveWitnessRequest, WitnessFailoverRequest, WitnessFailoverResponse,
    WitnessStatusRequest, WitnessStatusResponse,
};
use state::auth::Access;
use tokio::sync::oneshot;

use super::admission::{Admitted, TaskCall};
use crate::Member;
use crate::limits::MAINTENANCE_TIMEOUT;
use crate::member::StartPhase;

pub(super) fn add(member: &Arc<Member>, call: Call<'_>, admitted: Admitted<AddWitnessRequest>) -> Outcome {
    let owned = Arc::clone(member);
    let cancellation = member.cancellation(call.id);
    let url = admitted.request.url;
    let result = run_to_end(member, async move { owned.add_witness(&url, &cancellation).await });
    // A slow store takes many request timeouts. Each step has its own.
    match member.respond_from_task(call.id, |_| result) {
        Outcome::Pending(timeout) => Outcome::Pending(Timeout { limit: MAINTENANCE_TIMEOUT, ..timeout }),
        outcome => outcome,
    }
}

pub(super) fn remove(member: &Arc<Member>, call: Call<'_>, _: Admitted<RemoveWitnessRequest>) -> Outcome {
    let owned = Arc::clone(member);
    let cancellation = member.cancellation(call.id);
    let result = run_to_end(member, async move { owned.remove_witness(&cancellation).await });
    member.respond_from_task(call.id, |_| result)
}

pub(super) async fn status(call: TaskCall<WitnessStatusRequest>) -> Result<WitnessStatusResponse, Status> {
    let TaskCall { member, request, caller, .. } = call;
    let awaits_auth = member.health.availability.start_phase() == StartPhase::WaitsToEnableAuth;
    let mut response = member.witness_status(request.local).await;
    if awaits_auth || member.authorizer().recheck(&caller, Access::Admin, member.reader()).is_err() {
        hide_store(&mut response);
    }
    Ok(response)
}

pub(super) fn failover(member: &Arc<Member>, call: Call<'_>, _: Admitted<WitnessFailoverRequest>) -> Outcome {
    member.respond_from_task(call.id, async move |member| {
        let expected_ms = member.longest_failover_ms().await.unwrap_or(0);
        Ok(WitnessFailoverResponse { header: Some(member.header_now()), expected_ms })
    })
}

/// Leaves the states, which `/metrics` shows to anyone. The store's errors may name its address or a user.
fn hide_store(response: &mut WitnessStatusResponse) {
    let texts = response.members.iter_mut().map(|view| &mut view.problem_text);
    for text in texts.filter(|text| !text.is_empty()) {
        "only the root role sees the error".clone_into(text);
    }
    if !response.url.is_empty() {
        "(only the root role sees the URL)".clone_into(&mut response.url);
    }
}

/// Starts a task that is not dropped if its client leaves, so that no record is left behind.
fn run_to_end<T: Send + 'static, F: Future<Output = Result<T, Status>> + Send + 'static>(
    member: &Member,
    task: F,
) -> impl Future<Output = Result<T, Status>> + use<T, F> {
    let (sender, result) = oneshot::channel();
    member.tasks.spawn(async move { _ = sender.send(task.await) });
    async move { result.await.unwrap_or(Err(grpc::STOPPED)) }
}
