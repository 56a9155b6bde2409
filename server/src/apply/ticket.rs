//! Who waits for a proposal.

use std::time::Instant;

use front::grpc::CallId;

use crate::metrics::Request;

/// A local caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ticket {
    /// A client's call.
    Call(CallId),
    /// A client's call that is refused because this member is full, once the alarm about that has been raised.
    OverQuota(CallId),
    /// A client's call that logs in with a password that was right: [`User::password_id`](crate::auth).
    Login {
        /// The call.
        call: CallId,
        /// The password.
        password: u64,
    },
    /// The member itself.
    Errand(InternalProposal),
}

impl Ticket {
    /// The call that waits for an answer of its own.
    pub(crate) fn caller(self) -> Option<CallId> {
        match self {
            Ticket::Call(call) | Ticket::Login { call, .. } => Some(call),
            Ticket::OverQuota(_) | Ticket::Errand(_) => None,
        }
    }
}

/// Proposals a member makes on its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InternalProposal {
    /// Revoke an expired lease.
    ExpireLease,
    /// Whatever a task waits for under this id in [`TaskNotifier`](super::TaskNotifier).
    Awaited(u64),
    /// Forget history.
    Compact,
    /// Raise the alarm that this member is full.
    NoSpace,
}

/// A local caller, with what is needed to say how long it had to wait.
#[derive(Clone, Copy, Debug)]
pub struct Waiter {
    /// Who.
    pub ticket: Ticket,
    /// For what.
    pub kind: Request,
    /// Since when.
    pub since: Instant,
}
