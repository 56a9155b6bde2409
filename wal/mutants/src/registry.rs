//! The list of all sets of faults, and the one switch that holds a thread's planted fault.

macro_rules! registry {
    (released: $($old:ident($old_set:ident)),*; hidden: $($new:ident($new_set:ident)),*;) => {
        /// A fault of any released set.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Fault {
            $(#[doc = concat!("A [`", stringify!($old_set), "`](crate::", stringify!($old_set), ").")]
            $old(crate::$old_set),)*
        }

        $(impl From<crate::$old_set> for Fault {
            fn from(fault: crate::$old_set) -> Fault {
                Fault::$old(fault)
            }
        })*

        impl From<Fault> for AnyFault {
            #[inline]
            fn from(fault: Fault) -> AnyFault {
                match fault {
                    $(Fault::$old(fault) => AnyFault::$old(fault),)*
                }
            }
        }

        #[cfg(feature = "planting")]
        impl AnyFault {
            pub(crate) fn released(self) -> Option<Fault> {
                match self {
                    $(AnyFault::$old(fault) => Some(Fault::$old(fault)),)*
                    _ => None,
                }
            }
        }

        registry!(all: $($old($old_set),)* $($new($new_set),)*);
    };
    (all: $($name:ident($set:ident),)*) => {
        /// A fault of any set.
        #[doc(hidden)]
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum AnyFault {
            $($name(crate::$set),)*
        }

        $(impl crate::$set {
            /// Plants it in this thread, replacing the previous fault of any set.
            #[cfg(feature = "planting")]
            #[doc(hidden)]
            pub fn plant(self) {
                AnyFault::set_planted(Some(AnyFault::$name(self)));
            }

            /// Removes this thread's fault, of any set.
            #[cfg(feature = "planting")]
            #[doc(hidden)]
            pub fn clear() {
                AnyFault::set_planted(None);
            }

            /// Whether it is planted in this thread. Production code uses [`fault!`](crate::fault) instead.
            #[doc(hidden)]
            #[inline(always)]
            pub fn is_planted(self) -> bool {
                // Unlike `==` on an `Option`, a pattern costs no call in unoptimized code.
                cfg!(feature = "planting")
                    && matches!(AnyFault::planted(), Some(AnyFault::$name(planted)) if planted == self)
            }
        })*
    };
}

registry! {
    // These are the variants of the exhaustive `Fault`, so this list must not change.
    released:
        Historical(Mutant),
        Operator(OperatorFault),
        Engine(EngineFault),
        Failover(FailoverFault),
        Replay(ReplayFault),
        Wal(WalFault),
        Backup(BackupFault),
        Driver(DriverFault),
        Transaction(TransactionFault);
    hidden:
        Activity(ActivityFault),
        Admission(AdmissionFault),
        Apply(ApplyFault),
        Audit(AuditFault),
        Batch(BatchFault),
        Cancellation(CancellationFault),
        Commit(CommitFault),
        Compaction(CompactionFault),
        Erasure(ErasureFault),
        Exclusive(ExclusiveFault),
        Freeze(FreezeFault),
        Shortcut(ShortcutFault),
        Loop(LoopFault),
        Probe(ProbeFault),
        Replica(ReplicaFault),
        Sharing(SharingFault),
        Takeover(TakeoverFault),
        Watch(WatchFault),
        Witness(WitnessFault);
}

#[cfg(feature = "planting")]
thread_local! {
    static PLANTED: std::cell::Cell<Option<AnyFault>> =
        std::cell::Cell::new(AnyFault::from_environment());
}

#[cfg(feature = "planting")]
impl AnyFault {
    /// The fault that `GRAVEN_TEST_FAULT` names, with which a test starts a whole process.
    fn from_environment() -> Option<AnyFault> {
        let name = std::env::var("GRAVEN_TEST_FAULT").ok()?;
        let audit = crate::AuditFault::named(&name).map(AnyFault::Audit);
        audit.or_else(|| crate::FreezeFault::named(&name).map(AnyFault::Freeze))
    }

    /// The fault planted in this thread.
    // Tests optimize this crate. Inlined into an unoptimized one, the access would be a chain of calls.
    #[inline(never)]
    pub fn planted() -> Option<AnyFault> {
        PLANTED.get()
    }

    /// Replaces the fault planted in this thread.
    pub fn set_planted(fault: Option<AnyFault>) {
        PLANTED.set(fault);
    }
}

#[cfg(not(feature = "planting"))]
impl AnyFault {
    #[inline(always)]
    pub(crate) fn planted() -> Option<AnyFault> {
        None
    }
}
