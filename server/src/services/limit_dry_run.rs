//! The RPC `Limits.DryRun`: the recent requests and the sizes that a limit would cover. The caller adds up the requests
//! of all members, and passes them to `features::limiter::dry_run`.

use std::ops::ControlFlow;
use std::sync::{Arc, Weak};

use features::limiter::{Limit, largest_sizes};
use features::usage::MAX_SAMPLED_KEY_BYTES;
use net::front::grpc::{Code, Status};
use net::front::{Pacer, grpc};
use server_base::admin_api::gravenpb as pb;

use super::admission::TaskCall;
use super::limit_confirmation::check_kubernetes;
use crate::Member;

const RECENT_SECONDS: u64 = 60;

pub(super) async fn dry_run(
    call: TaskCall<pb::DryRunLimitRequest>,
) -> Result<pb::DryRunLimitResponse, Status> {
    let TaskCall { member, request, caller, .. } = call;
    let limit = Limit::new(request.target.as_ref(), &request.bounds)?;
    if limit.target.client().is_none() && limit.target.name().len() > MAX_SAMPLED_KEY_BYTES {
        let message = format!(
            "graven: a dry run knows only the first {MAX_SAMPLED_KEY_BYTES} bytes of a request's key"
        );
        return Err(Status::new(Code::InvalidArgument, message));
    }
    super::usage::require_counting(&member)?;
    let risk = match check_kubernetes(&member, &limit.target).await {
        Ok(()) => String::new(),
        Err(status) if status.code == Code::FailedPrecondition => status.message.to_string(),
        Err(status) => return Err(status),
    };
    // Canceling this task drops `waiting`, which stops the scan.
    let (owned, waiting) = (Arc::clone(&member), Arc::new(()));
    let (task, with_sizes) = (Arc::downgrade(&waiting), request.with_sizes);
    let work = move || {
        let sizes = if with_sizes { sizes(&owned, &limit, &task) } else { Ok(Vec::new()) };
        let covers = |user: &str, key: &[u8]| limit.target.covers(user, key);
        (sizes, owned.metrics().statistics.traffic_steps(RECENT_SECONDS, covers))
    };
    let (sizes, (steps, step_seconds)) = member.run_blocking(work).await.ok_or(grpc::STOPPED)?;
    member.authorizer().confirm(&caller)?;
    Ok(pb::DryRunLimitResponse {
        header: Some(member.header_now()),
        steps,
        step_seconds,
        sizes: sizes?,
        risk,
    })
}

fn sizes(member: &Member, limit: &Limit, task: &Weak<()>) -> Result<Vec<pb::LimitUsage>, Status> {
    let mut pacer = Pacer::new(member.metrics().front());
    let pause = || {
        pacer.pause();
        if task.strong_count() == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    };
    let sizes = largest_sizes(limit, &member.reader().view(), pause);
    sizes.map_err(|error| member.status_of(error))?.ok_or(grpc::TIMEOUT)
}
