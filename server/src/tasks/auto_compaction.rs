//! Runs auto-compaction. `state::compaction` picks the time and the revision, and the request goes through the log like
//! a client's.

use std::time::{Duration, Instant};

use api::etcdserverpb::CompactionRequest;
use net::front::grpc;
use prost::Message;
use state::compaction::Compactor;
use state::kv::{Operation, Proposal};

use crate::Member;
use crate::apply::{InternalProposal, Ticket, rejection};
use crate::config::AutoCompaction;

/// How often to check whether a compaction in flight has finished.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The delay to return when auto-compaction is off.
const IDLE: Duration = Duration::from_secs(3600);

pub(super) struct AutoCompactor(Option<Compactor>);

impl AutoCompactor {
    pub(super) fn new(member: &Member, retention: AutoCompaction, now: Instant) -> AutoCompactor {
        AutoCompactor(Compactor::new(retention, now, member.reader().view().revision()))
    }

    /// Zero while a compaction is in flight.
    pub(super) fn time_to_next_check(&self, now: Instant) -> Duration {
        self.0.as_ref().map_or(IDLE, |compactor| compactor.time_to_next_check(now).unwrap_or_default())
    }

    /// Proposes a compaction if one is due, and returns the time until the next check.
    pub(super) fn step(&mut self, member: &Member, now: Instant) -> Duration {
        let Some(compactor) = &mut self.0 else { return IDLE };
        let revision = || member.reader().view().revision();
        if let Some(outcome) = member.compactions().take() {
            compactor.ended(now, revision(), for_compactor(outcome));
        }
        if compactor.time_to_next_check(now) == Some(Duration::ZERO)
            && let Some(at) = compactor.check(now, revision(), member.status.is_leader())
        {
            propose(member, at);
        }
        compactor.time_to_next_check(now).unwrap_or(POLL_INTERVAL)
    }
}

/// "Already compacted" counts as success, because a client may have compacted further.
fn for_compactor(outcome: Result<(), grpc::Status>) -> Result<(), String> {
    match outcome {
        Err(status) if status != grpc::COMPACTED => Err(status.message.into()),
        _ => Ok(()),
    }
}

fn propose(member: &Member, revision: i64) {
    let operation = Operation::Compaction;
    let request = CompactionRequest { revision, physical: false }.encode_to_vec();
    let caller = member.authorizer().internal_caller();
    let proposal = Proposal::wrap(caller.header(member.writes.ids.next()), operation, &request);
    let ticket = member.waiter(Ticket::Internal(InternalProposal::Compact), operation);
    if let Err(rejected) = member.writes.proposer.propose(proposal, ticket, operation.space_effect()) {
        member.compactions().set(Err(rejection(rejected.why)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn already_compacted_counts_as_success() {
        assert_eq!(for_compactor(Ok(())), Ok(()));
        assert_eq!(for_compactor(Err(grpc::COMPACTED)), Ok(()));
        assert_eq!(for_compactor(Err(grpc::STOPPED)), Err(grpc::STOPPED.message.into_owned()));
    }
}
