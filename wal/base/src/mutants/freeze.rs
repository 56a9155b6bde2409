//! Faults that `tests/system/cluster/freezes` must find.

/// Each makes a request wait for a disk, a peer or an output that it does not need.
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
    pub(crate) fn named(name: &str) -> Option<FreezeFault> {
        use FreezeFault::*;
        let all = [ForgetsListeners, KeepsOldRegistration, LogsOnCallersThread, LivezNeedsQuorum];
        all.into_iter().find(|fault| name == format!("FreezeFault::{fault:?}"))
    }
}
