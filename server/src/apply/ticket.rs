//! Identifies the local caller of a proposal.

use std::time::Instant;

use net::front::grpc::CallId;
use state::apply::Caller;

use crate::metrics::Request;

/// The local caller of a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ticket {
    /// A client's call.
    Call(CallId),
    /// A client's call that exceeds the quota. It fails after the NOSPACE alarm is applied.
    OverQuota(CallId),
    /// A client's login whose password was verified.
    Login {
        /// The call.
        call: CallId,
        /// The id of the verified password, to detect a change before the apply.
        password: u64,
    },
    /// A proposal of the member itself, such as a lease expiry. No client waits for it.
    Internal(InternalProposal),
}

impl Ticket {
    /// The call that waits for the response to this proposal.
    pub(crate) fn caller(self) -> Option<CallId> {
        match self {
            Ticket::Call(call) | Ticket::Login { call, .. } => Some(call),
            Ticket::OverQuota(_) | Ticket::Internal(_) => None,
        }
    }

    /// The caller as the state machine knows it.
    pub(super) fn for_apply(self) -> Caller {
        match self {
            Ticket::Call(_) => Caller::Request,
            Ticket::Login { password, .. } => Caller::Login { password },
            Ticket::OverQuota(_) | Ticket::Internal(_) => Caller::None,
        }
    }

    /// The id under which the proposal is canceled if its call or task leaves.
    pub(crate) fn caller_id(self) -> Option<u128> {
        match self {
            Ticket::Internal(InternalProposal::Awaited(id)) => Some(1 << 127 | u128::from(id)),
            ticket => ticket.caller().map(CallId::to_bits),
        }
    }
}

/// A proposal that the member makes on its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InternalProposal {
    /// Revoke an expired lease.
    ExpireLease,
    /// A proposal that a task awaits under this id in [`TaskNotifier`](super::TaskNotifier).
    Awaited(u64),
    /// An auto-compaction.
    Compact,
    /// Activate the NOSPACE alarm for this member.
    NoSpace,
}

/// A local caller, with the data for its latency metrics.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Waiter {
    /// The caller.
    pub ticket: Ticket,
    /// The kind of request.
    pub kind: Request,
    /// When the request arrived.
    pub since: Instant,
}

impl Waiter {
    /// [`CallId::none`] if no client waits.
    #[inline]
    pub(crate) fn call(&self) -> CallId {
        self.ticket.caller().unwrap_or_default()
    }
}
