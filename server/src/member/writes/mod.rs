//! The write path of a member.

mod large_write_responses;
mod limit_checks;
mod loop_batches;
mod propose;
mod quota_alarm;
mod quota_compaction;
mod waiting_writes;
mod write_bounds;

pub(crate) use limit_checks::Puts;
pub(super) use loop_batches::LoopBatches;
pub(super) use quota_compaction::QuotaCompaction;
pub(super) use waiting_writes::WaitingWrites;
pub(super) use write_bounds::{WriteBounds, memory_overload};
