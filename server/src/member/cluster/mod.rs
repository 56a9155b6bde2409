//! What a member does together with its peers.

mod leadership;
mod learner_lag;
mod lease_renewal;
mod membership;
mod peer_requests;
mod renewal_batches;
mod replica;
mod witness_changes;
mod witness_status;

pub(super) use learner_lag::CommitTimes;
pub(crate) use lease_renewal::{EXPIRING, RenewResult, WAITS_HEADER};
pub(crate) use membership::PROMOTION_ERRORS;
pub(super) use peer_requests::ForwardLimiter;
pub(crate) use renewal_batches::RENEWALS_PATH;
pub(crate) use replica::REPLICA_STATUS_PATH;
pub(super) use replica::Replica;
pub(crate) use witness_changes::{CHECK_FAILED, WITNESS_CARRY_ON_PATH, WITNESS_STORE_PATH};
pub(crate) use witness_status::{WITNESS_FAILOVER_PATH, WITNESS_VIEW_PATH};
