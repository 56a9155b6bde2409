//! Planted faults: deliberate bugs that prove that the tests would find real ones.
//!
//! Production code marks each site with [`fault!`], on a line of its own. A test switches one fault on for its thread.
//! Only dev-dependencies enable the feature `planting`; without it every site is dead code and is compiled away.
//! A test of whole processes names its fault in `GRAVEN_TEST_FAULT`, which plants it in every thread.
//!
//! Each subject has a file, and each enum in it is a set of faults. To add a fault, add a variant at the end of a set
//! that is `#[doc(hidden)]` or `#[non_exhaustive]`. The other sets are released and cannot grow. If the subject has only
//! such a set, declare a hidden one beside it, export it here, and list it in `registry.rs`.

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

#[doc(hidden)]
pub use activity::ActivityFault;
#[doc(hidden)]
pub use admission::AdmissionFault;
#[doc(hidden)]
pub use apply::ApplyFault;
#[doc(hidden)]
pub use audit::AuditFault;
pub use backup::BackupFault;
#[doc(hidden)]
pub use batch::BatchFault;
#[doc(hidden)]
pub use cancellation::CancellationFault;
#[doc(hidden)]
pub use commit::CommitFault;
#[doc(hidden)]
pub use compaction::CompactionFault;
pub use driver::DriverFault;
pub use engine::EngineFault;
#[doc(hidden)]
pub use erasure::ErasureFault;
#[doc(hidden)]
pub use exclusive::ExclusiveFault;
pub use failover::FailoverFault;
#[doc(hidden)]
pub use freeze::FreezeFault;
pub use historical::{MUTANTS, Mutant};
#[doc(hidden)]
pub use loops::LoopFault;
pub use operator::OperatorFault;
#[doc(hidden)]
pub use probe::ProbeFault;
#[doc(hidden)]
pub use registry::AnyFault;
pub use registry::Fault;
pub use replay::ReplayFault;
#[doc(hidden)]
pub use replica::ReplicaFault;
#[doc(hidden)]
pub use sharing::SharingFault;
#[doc(hidden)]
pub use shortcut::ShortcutFault;
#[doc(hidden)]
pub use takeover::TakeoverFault;
pub use transaction::TransactionFault;
pub use wal::WalFault;
#[doc(hidden)]
pub use watch::WatchFault;
#[doc(hidden)]
pub use witness::WitnessFault;

/// Runs a wrong statement if the fault is planted in this thread. The second form replaces a variable's value.
///
/// ```text
/// fault!(WalFault::IgnoresChecksum, return Ok(frame));
/// fault!(Mutant::IndexStoredLate, let applied = self.durable);
/// ```
#[macro_export]
macro_rules! fault {
    ($set:ident :: $name:ident, let $variable:ident = $wrong:expr) => {
        let $variable = if $crate::$set::$name.is_planted() { $wrong } else { $variable };
    };
    ($set:ident :: $name:ident, $wrong:expr) => {
        if $crate::$set::$name.is_planted() {
            $wrong;
        }
    };
}

/// Whether the fault is planted in this thread. Production code uses [`fault!`] instead.
#[inline(always)]
pub fn mutated(fault: impl Into<Fault>) -> bool {
    AnyFault::planted() == Some(AnyFault::from(fault.into()))
}

/// Plants a fault in this thread, replacing the previous one. `None` removes it.
#[cfg(feature = "planting")]
pub fn plant_fault(fault: Option<Fault>) {
    AnyFault::set_planted(fault.map(AnyFault::from));
}

/// [`plant_fault`] for one of etcd's historical bugs.
#[cfg(feature = "planting")]
pub fn plant(mutant: Option<Mutant>) {
    plant_fault(mutant.map(Fault::from));
}

/// The fault planted in this thread, for a test to pass on to the threads that it starts. `None` for a fault of a
/// hidden set, which only `AnyFault::planted` returns.
#[cfg(feature = "planting")]
pub fn planted_fault() -> Option<Fault> {
    AnyFault::planted()?.released()
}
