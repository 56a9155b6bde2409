//! Planted faults: deliberate bugs that prove that the tests would find real ones.
//!
//! Production code marks each site with [`fault!`], on a line of its own. A test switches one fault on for its thread.
//! Only dev-dependencies enable the feature `planting`; without it every site is dead code and is compiled away.
//! A test of whole processes names its fault in `GRAVEN_TEST_FAULT`, which plants it in every thread.
//!
//! Each subject has a file, and each enum in it is a set of faults. Export a new set here, and list it in `registry.rs`.

mod activity;
mod admission;
mod apply;
mod audit;
mod backup;
mod batch;
mod cancellation;
mod commit;
mod compaction;
mod driver;
mod engine;
mod erasure;
mod exclusive;
mod failover;
mod freeze;
mod historical;
mod loops;
mod operator;
mod probe;
mod registry;
mod replay;
mod replica;
mod sharing;
mod shortcut;
mod takeover;
mod transaction;
mod wal;
mod watch;
mod witness;

pub use activity::ActivityFault;
pub use admission::AdmissionFault;
pub use apply::ApplyFault;
pub use audit::AuditFault;
pub use backup::BackupFault;
pub use batch::BatchFault;
pub use cancellation::CancellationFault;
pub use commit::CommitFault;
pub use compaction::CompactionFault;
pub use driver::DriverFault;
pub use engine::EngineFault;
pub use erasure::ErasureFault;
pub use exclusive::ExclusiveFault;
pub use failover::FailoverFault;
pub use freeze::FreezeFault;
pub use historical::{MUTANTS, Mutant};
pub use loops::LoopFault;
pub use operator::OperatorFault;
pub use probe::ProbeFault;
pub use registry::Fault;
#[cfg(feature = "planting")]
pub use registry::{plant_fault, planted_fault};
pub use replay::ReplayFault;
pub use replica::ReplicaFault;
pub use sharing::SharingFault;
pub use shortcut::ShortcutFault;
pub use takeover::TakeoverFault;
pub use transaction::TransactionFault;
pub use wal::WalFault;
pub use watch::WatchFault;
pub use witness::WitnessFault;

pub use crate::fault;

/// Runs a wrong statement if the fault is planted in this thread. The second form replaces a variable's value.
///
/// ```text
/// fault!(WalFault::IgnoresChecksum, return Ok(frame));
/// fault!(Mutant::IndexStoredLate, let applied = self.durable);
/// ```
#[macro_export]
macro_rules! fault {
    ($set:ident :: $name:ident, let $variable:ident = $wrong:expr) => {
        let $variable = if $crate::mutants::$set::$name.is_planted() { $wrong } else { $variable };
    };
    ($set:ident :: $name:ident, $wrong:expr) => {
        if $crate::mutants::$set::$name.is_planted() {
            $wrong;
        }
    };
}
