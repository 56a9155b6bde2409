//! Planted faults: deliberate bugs that prove that the tests would find real ones.
//!
//! Production code marks each site with [`fault!`], on a line of its own. A test switches one fault on for its thread.
//! Only dev-dependencies enable the feature `planting`; without it every site is dead code and is compiled away.
//! A test of whole processes names its fault in `GRAVEN_TEST_FAULT`, which plants it in every thread.
//!
//! Each layer has a file, and each enum in it is a set of faults. Export a new set here, and list it in `registry.rs`.

mod engine;
mod historical;
mod library;
mod operations;
mod raft;
mod registry;
mod server;
mod wal;
mod witness;

pub use engine::{CompactionFault, EngineFault, ExclusiveFault, ShortcutFault};
pub use historical::{MUTANTS, Mutant};
pub use library::{CommitFault, SharingFault, TransactionFault};
pub use operations::{BackupFault, FreezeFault, OperatorFault};
pub use raft::{DriverFault, FailoverFault};
pub use registry::Fault;
#[cfg(feature = "planting")]
pub use registry::{plant_fault, planted_fault};
pub use server::{
    ActivityFault, AdmissionFault, ApplyFault, AuditFault, BatchFault, CancellationFault, LoopFault,
    WatchFault,
};
pub use wal::{ErasureFault, ReplayFault, WalFault};
pub use witness::{ProbeFault, ReplicaFault, TakeoverFault, WitnessFault};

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
