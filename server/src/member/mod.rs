//! The state and operations that all services share. `running.rs` has the struct, which is imported as `crate::Member`,
//! and `assembly.rs` builds it. Writes start in `propose.rs`, and reads in `key_reads.rs`.

mod assembly;
mod availability;
mod continuation;
mod environment;
mod health_history;
mod health_settings;
mod idle;
#[cfg(test)]
mod install_tests;
mod key_reads;
mod large_write_responses;
mod leadership;
mod learner_lag;
mod lease_renewal;
mod limit_checks;
mod limited_reads;
mod log_disk;
mod loop_batches;
mod membership;
mod metrics_scrape;
mod peer_requests;
mod propose;
mod quota_alarm;
mod quota_compaction;
mod read_index;
mod read_threads;
mod recording;
mod renewal_batches;
mod replica;
mod request_limits;
pub(crate) mod running;
mod snapshot_slots;
mod task_queue;
mod waiting_writes;
mod witness_changes;
mod witness_status;
mod write_bounds;
mod write_stalls;

pub use crate::deprecated::member::*;
pub(crate) use assembly::{AssembledMember, Assembly, Options, assemble};
pub(crate) use availability::{LEARNER_NOT_READY, NOT_PROPOSED, Unavailable, WAITS_FOR_PEER};
pub(crate) use continuation::Continuations;
#[cfg(test)]
pub(crate) use environment::{BoxFuture, Environment};
pub(crate) use environment::{ServerEnvironment, WitnessHost};
pub(crate) use idle::IDLE_INTERVAL;
pub(crate) use key_reads::Consistency;
pub(crate) use lease_renewal::{EXPIRING, RenewResult, WAITS_HEADER};
pub(crate) use limit_checks::Puts;
pub(crate) use limited_reads::{LimitedCall, ReadLimits};
pub use log_disk::LogDisk;
pub(crate) use membership::PROMOTION_ERRORS;
pub(crate) use metrics_scrape::advance_counter;
pub(crate) use read_index::{ReadCaller, read_rejection};
pub(crate) use read_threads::Start;
pub(crate) use renewal_batches::RENEWALS_PATH;
pub(crate) use replica::REPLICA_STATUS_PATH;
pub use request_limits::RequestLimits;
pub(crate) use running::RaftHandles;
pub use snapshot_slots::SnapshotSlots;
pub(crate) use witness_changes::{CHECK_FAILED, WITNESS_CARRY_ON_PATH, WITNESS_STORE_PATH};
pub(crate) use witness_status::{WITNESS_FAILOVER_PATH, WITNESS_VIEW_PATH};
