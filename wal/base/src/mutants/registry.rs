//! The list of all sets of faults, and the one switch that holds a thread's planted fault.

macro_rules! registry {
    ($($name:ident($set:ident),)*) => {
        /// A fault of any set.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Fault {
            $(#[doc = concat!("A `", stringify!($set), "`.")]
            $name(super::$set),)*
        }

        $(impl From<super::$set> for Fault {
            fn from(fault: super::$set) -> Fault {
                Fault::$name(fault)
            }
        }

        impl super::$set {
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
    Compaction(CompactionFault),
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
    static PLANTED: std::cell::Cell<Option<Fault>> = std::cell::Cell::new(from_environment());
}

/// The fault that `GRAVEN_TEST_FAULT` names, with which a test starts a whole process.
#[cfg(feature = "planting")]
fn from_environment() -> Option<Fault> {
    let name = std::env::var("GRAVEN_TEST_FAULT").ok()?;
    let audit = super::AuditFault::named(&name).map(Fault::Audit);
    audit.or_else(|| super::FreezeFault::named(&name).map(Fault::Freeze))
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
