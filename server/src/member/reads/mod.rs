//! The read path of a member.

mod key_reads;
mod limited_reads;
mod read_index;
mod read_threads;
mod snapshot_slots;

pub(crate) use key_reads::Consistency;
pub(super) use limited_reads::WaitingCalls;
pub(crate) use limited_reads::{LimitedCall, ReadLimits};
pub(crate) use read_index::{ReadCaller, read_rejection};
pub(super) use read_threads::ReadThreads;
pub(crate) use read_threads::Start;
pub use snapshot_slots::SnapshotSlots;
