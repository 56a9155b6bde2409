//! Automatic compaction as a member does it: the rules say when and up to where, and it goes through the log like any other.

use std::time::{Duration, Instant};

use api::etcdserverpb::CompactionRequest;
use prost::Message;

use crate::apply::{InternalProposal, Ticket, rejection};
use crate::compaction::Compactor;
use crate::config::AutoCompaction;
use crate::kv::{Operation, Proposal};
use crate::member::Member;

/// How often it is looked whether a compaction has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// There is nothing to do for longer than anybody waits.
const IDLE: Duration = Duration::from_secs(3600);

pub(super) struct AutoCompactor(Option<Compactor>);

impl AutoCompactor {
    pub(super) fn new(member: &Member, retention: AutoCompaction, now: Instant) -> AutoCompactor {
        AutoCompactor(Compactor::new(retention, now, member.reader.view().revision()))
    }

    /// Compacts if it is time, and says how long there is nothing to do.
    pub(super) fn tick(&mut self, member: &Member, now: Instant) -> Duration {
        let Some(compactor) = &mut self.0 else { return IDLE };
        let revision = || member.reader.view().revision();
        if let Some(outcome) = member.compactions.take() {
            compactor.ended(now, revision(), &outcome);
        }
        if compactor.time_to_next_check(now) == Some(Duration::ZERO)
            && let Some(at) = compactor.check(now, revision(), member.status.is_leader())
        {
            propose(member, at);
        }
        compactor.time_to_next_check(now).unwrap_or(POLL_INTERVAL)
    }
}

fn propose(member: &Member, revision: i64) {
    let operation = Operation::Compaction;
    let request = CompactionRequest { revision, physical: false }.encode_to_vec();
    let own = member.rights.own();
    let proposal = Proposal::wrap(own.header(member.ids.next()), operation, &request);
    let ticket = member.waiter(Ticket::Errand(InternalProposal::Compact), operation);
    if let Err(rejected) = member.proposer.propose(proposal, ticket, operation.space_effect()) {
        member.compactions.set(Err(rejection(rejected.why)));
    }
}
