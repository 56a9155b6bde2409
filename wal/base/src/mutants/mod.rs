//! Planted faults: deliberate bugs that prove that the tests would find real ones.
//!
//! Production code marks each site with [`fault!`], on a line of its own. A test switches one fault on for its thread.
//! Only dev-dependencies enable the feature `planting`; without it every site is dead code and is compiled away.
//! A test of whole processes names its fault in `GRAVEN_TEST_FAULT`, which plants it in every thread.
//!
//! Each layer has a file, and each enum in it is a set of faults. Export a new set here, and list it in `registry!`.

mod engine;
mod historical;
mod raft;
mod server;
mod wal;

pub use engine::{CommitFault, EngineFault, ExclusiveFault, SharingFault, ShortcutFault, TransactionFault};
pub use historical::{MUTANTS, Mutant};
pub use raft::{DriverFault, FailoverFault, ProbeFault, ReplicaFault, TakeoverFault, WitnessFault};
pub use server::{
    ActivityFault, AdmissionFault, ApplyFault, AuditFault, BackupFault, BatchFault, CancellationFault,
    FreezeFault, LoopFault, OperatorFault, WatchFault,
};
pub use wal::{ErasureFault, ReplayFault, WalFault};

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

macro_rules! registry {
    ($($name:ident($set:ident),)*) => {
        /// A fault of any set.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Fault {
            $(#[doc = concat!("A `", stringify!($set), "`.")]
            $name($set),)*
        }

        $(impl From<$set> for Fault {
            fn from(fault: $set) -> Fault {
                Fault::$name(fault)
            }
        }

        impl $set {
            /// Plants it in this thread, replacing the previous fault of any set.
            #[cfg(feature = "planting")]
            pub fn plant(self) {
                plant_fault(Some(self.into()));
            }

            /// Removes this thread's fault, of any set.
            #[cfg(feature = "planting")]
            pub fn clear() {
                plant_fault(None);
            }

            /// Whether it is planted in this thread. Production code uses `fault!` instead.
            #[inline(always)]
            pub fn is_planted(self) -> bool {
                // Unlike `==` on an `Option`, a pattern costs no call in unoptimized code.
                cfg!(feature = "planting")
                    && matches!(planted_fault(), Some(Fault::$name(planted)) if planted == self)
            }
        })*
    };
}

registry! {
    Activity(ActivityFault),
    Admission(AdmissionFault),
    Apply(ApplyFault),
    Audit(AuditFault),
    Backup(BackupFault),
    Batch(BatchFault),
    Cancellation(CancellationFault),
    Commit(CommitFault),
    Driver(DriverFault),
    Engine(EngineFault),
    Erasure(ErasureFault),
    Exclusive(ExclusiveFault),
    Failover(FailoverFault),
    Freeze(FreezeFault),
    Historical(Mutant),
    Loop(LoopFault),
    Operator(OperatorFault),
    Probe(ProbeFault),
    Replay(ReplayFault),
    Replica(ReplicaFault),
    Sharing(SharingFault),
    Shortcut(ShortcutFault),
    Takeover(TakeoverFault),
    Transaction(TransactionFault),
    Wal(WalFault),
    Watch(WatchFault),
    Witness(WitnessFault),
}

#[cfg(feature = "planting")]
thread_local! {
    /// The one switch for all sets.
    static PLANTED: std::cell::Cell<Option<Fault>> = std::cell::Cell::new(from_environment());
}

/// The fault that `GRAVEN_TEST_FAULT` names, with which a test starts a whole process.
#[cfg(feature = "planting")]
fn from_environment() -> Option<Fault> {
    let name = std::env::var("GRAVEN_TEST_FAULT").ok()?;
    let audit = AuditFault::named(&name).map(Fault::Audit);
    audit.or_else(|| FreezeFault::named(&name).map(Fault::Freeze))
}

/// Plants a fault in this thread, replacing the previous one. `None` removes it.
#[cfg(feature = "planting")]
pub fn plant_fault(fault: Option<Fault>) {
    PLANTED.set(fault);
}

/// The fault planted in this thread, for a test to pass on to the threads that it starts.
// Tests optimize this crate. Inlined into an unoptimized one, the access would be a chain of calls.
#[cfg(feature = "planting")]
#[inline(never)]
pub fn planted_fault() -> Option<Fault> {
    PLANTED.get()
}

#[cfg(not(feature = "planting"))]
#[inline(always)]
fn planted_fault() -> Option<Fault> {
    None
}
