//! Planted faults: deliberate bugs that prove that the tests would find real ones.
//!
//! Production code marks each site with [`fault!`], on a line of its own. A test switches one fault on for its thread.
//! Only dev-dependencies enable the feature `planting`; without it every site is dead code and is compiled away.

mod activity;
mod apply;
mod backup;
mod batch;
mod compaction;
mod driver;
mod engine;
mod erasure;
mod failover;
mod hint;
mod historical;
mod operator;
mod replay;
mod transaction;
mod wal;
mod watch;
mod witness;

#[doc(hidden)]
pub use activity::ActivityFault;
#[doc(hidden)]
pub use apply::ApplyFault;
pub use backup::BackupFault;
#[doc(hidden)]
pub use batch::BatchFault;
#[doc(hidden)]
pub use compaction::CompactionFault;
pub use driver::DriverFault;
pub use engine::EngineFault;
#[doc(hidden)]
pub use erasure::ErasureFault;
pub use failover::FailoverFault;
#[doc(hidden)]
pub use hint::HintFault;
pub use historical::{MUTANTS, Mutant};
pub use operator::OperatorFault;
#[cfg(feature = "planting")]
pub use planting::{plant, plant_fault, planted_fault};
pub use replay::ReplayFault;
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
    (ApplyFault :: $name:ident, let $variable:ident = $wrong:expr) => {
        let $variable = if $crate::ApplyFault::$name.is_planted() { $wrong } else { $variable };
    };
    (ApplyFault :: $name:ident, $wrong:expr) => {
        if $crate::ApplyFault::$name.is_planted() {
            $wrong;
        }
    };
    (CompactionFault :: $name:ident, let $variable:ident = $wrong:expr) => {
        let $variable = if $crate::CompactionFault::$name.is_planted() { $wrong } else { $variable };
    };
    (CompactionFault :: $name:ident, $wrong:expr) => {
        if $crate::CompactionFault::$name.is_planted() {
            $wrong;
        }
    };
    (ErasureFault :: $name:ident, let $variable:ident = $wrong:expr) => {
        let $variable = if $crate::ErasureFault::$name.is_planted() { $wrong } else { $variable };
    };
    (ErasureFault :: $name:ident, $wrong:expr) => {
        if $crate::ErasureFault::$name.is_planted() {
            $wrong;
        }
    };
    (HintFault :: $name:ident, let $variable:ident = $wrong:expr) => {
        let $variable = if $crate::HintFault::$name.is_planted() { $wrong } else { $variable };
    };
    (WatchFault :: $name:ident, let $variable:ident = $wrong:expr) => {
        let $variable = if $crate::WatchFault::$name.is_planted() { $wrong } else { $variable };
    };
    (WitnessFault :: $name:ident, let $variable:ident = $wrong:expr) => {
        let $variable = if $crate::WitnessFault::$name.is_planted() { $wrong } else { $variable };
    };
    (WitnessFault :: $name:ident, $wrong:expr) => {
        if $crate::WitnessFault::$name.is_planted() {
            $wrong;
        }
    };
    ($set:ident :: $name:ident, let $variable:ident = $wrong:expr) => {
        let $variable = if $crate::mutated($crate::$set::$name) { $wrong } else { $variable };
    };
    ($set:ident :: $name:ident, $wrong:expr) => {
        if $crate::mutated($crate::$set::$name) {
            $wrong;
        }
    };
}

macro_rules! fault_sets {
    ($($set:ident($faults:ident)),*) => {
        /// A fault of any set.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Fault {
            $(#[doc = concat!("A [`", stringify!($faults), "`].")] $set($faults),)*
        }

        $(impl From<$faults> for Fault {
            fn from(fault: $faults) -> Fault {
                Fault::$set(fault)
            }
        })*
    };
}

fault_sets!(
    Historical(Mutant),
    Operator(OperatorFault),
    Engine(EngineFault),
    Failover(FailoverFault),
    Replay(ReplayFault),
    Wal(WalFault),
    Backup(BackupFault),
    Driver(DriverFault),
    Transaction(TransactionFault)
);

/// Whether the fault is planted in this thread. Production code uses [`fault!`] instead.
#[inline(always)]
pub fn mutated(fault: impl Into<Fault>) -> bool {
    #[cfg(feature = "planting")]
    let planted = planted_fault();
    #[cfg(not(feature = "planting"))]
    let planted = None;
    planted == Some(fault.into())
}

#[cfg(feature = "planting")]
mod planting {
    use std::cell::Cell;

    use super::{Fault, Mutant};

    thread_local! {
        static PLANTED: Cell<Option<Fault>> = const { Cell::new(None) };
    }

    /// Plants a fault in this thread, replacing the previous one. `None` removes it.
    pub fn plant_fault(fault: Option<Fault>) {
        PLANTED.set(fault);
    }

    /// [`plant_fault`] for one of etcd's historical bugs.
    pub fn plant(mutant: Option<Mutant>) {
        plant_fault(mutant.map(Fault::from));
    }

    /// The fault planted in this thread, for a test to pass on to the threads that it starts.
    #[inline]
    pub fn planted_fault() -> Option<Fault> {
        PLANTED.get()
    }
}
