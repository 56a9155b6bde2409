//! Faults that `tests/system/cluster/freezes` must find.

/// Each makes a request wait for a disk, a peer or an output that it does not need.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FreezeFault {
    /// The thread that replaces a blocked one accepts no connections.
    ForgetsListeners,
    /// The socket of a blocked thread's connection stays registered with that thread.
    KeepsOldRegistration,
    /// The thread that logs a line also writes it.
    LogsOnCallersThread,
    /// `/livez` makes a linearizable read.
    LivezNeedsQuorum,
}

#[cfg(feature = "planting")]
impl FreezeFault {
    /// The fault that `GRAVEN_TEST_FAULT` names, with which a test starts a whole process.
    pub(crate) fn from_environment() -> Option<FreezeFault> {
        use FreezeFault::*;
        let name = std::env::var("GRAVEN_TEST_FAULT").ok()?;
        let all = [ForgetsListeners, KeepsOldRegistration, LogsOnCallersThread, LivezNeedsQuorum];
        all.into_iter().find(|fault| name == format!("FreezeFault::{fault:?}"))
    }
}
