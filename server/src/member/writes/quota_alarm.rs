//! A voter that exceeds its quota activates the NOSPACE alarm, which makes all members reject requests that add data.
//! A learner rejects only those of its own clients.

use api::etcdserverpb::alarm_request::AlarmAction;
use api::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType};
use base::mutants::fault;
use net::front::grpc::{self, CallId, Outcome, Timeout};
use prost::Message;
use replication::SpaceEffect;
use state::kv::{Operation, Proposal};

use crate::Member;
use crate::apply::{InternalProposal, Ticket};

impl Member {
    /// Rejects a request that exceeds the quota. As in etcd, the caller gets the error only after the alarm is active.
    pub(crate) fn reject_over_quota(&self, call: CallId) -> Outcome {
        if !self.propose_no_space(Ticket::OverQuota(call)) {
            return grpc::NO_SPACE.into();
        }
        Outcome::Pending(Timeout { late: grpc::NO_SPACE, ..self.request_timeout() })
    }

    /// Activates the alarm without a caller, after a write proposed by another member exceeded the local quota.
    pub(crate) fn raise_no_space(&self) {
        self.propose_no_space(Ticket::Internal(InternalProposal::NoSpace));
    }

    /// Returns whether the alarm was proposed.
    fn propose_no_space(&self, ticket: Ticket) -> bool {
        let alarm = AlarmMember { member_id: self.member_id(), alarm: AlarmType::Nospace as i32 };
        let is_voter = self.is_voter();
        fault!(ReplicaFault::RaisesNoSpace, let is_voter = true);
        if !is_voter || self.alarms().get().has(&alarm) {
            return false;
        }
        tracing::warn!(
            "quota-size-bytes" = self.quota().bytes(),
            "quota-size" = base::text::byte_size(self.quota().bytes().unsigned_abs()),
            error = %grpc::NO_SPACE.message,
            "current-db-size-bytes" = self.sizes().file_bytes(),
            "quota-used-bytes" = self.sizes().data_bytes(),
            "message exceeded backend quota; raising alarm"
        );
        let AlarmMember { member_id, alarm } = alarm;
        let request = AlarmRequest { action: AlarmAction::Activate as i32, member_id, alarm }.encode_to_vec();
        let caller = self.authorizer().internal_caller();
        let proposal = Proposal::wrap(caller.header(self.writes.ids.next()), Operation::Alarm, &request);
        let waiter = self.waiter(ticket, Operation::Alarm);
        self.writes.proposer.propose(proposal, waiter, SpaceEffect::Frees).is_ok()
    }
}
