//! The routes of a write, and the switches and thresholds that choose among them.

use std::time::Duration;

use threads::CoreCount;

/// With fewer cores, a handoff to another thread costs more than it gains.
const MIN_MANY_CORES: usize = 4;
/// About a dozen puts. Fewer are applied faster than an asynchronous write can be started and awaited.
pub(crate) const MIN_EARLY_APPLY_BYTES: usize = 4096;
/// A batch with more committed entries shares no thread with a write.
pub(crate) const MAX_SHORT_ENTRIES: usize = 16;
/// Work that no caller waits for may wait for a write of this duration.
pub(crate) const SHORT_WRITE: Duration = Duration::from_micros(500);
/// In a cluster, proposals wait at most this long after the previous batch. So neither a leader's slow disk nor a long
/// round trip delays them.
pub(crate) const MAX_HOLD: Duration = Duration::from_millis(1);
/// Fewer uncommitted entries are not a sign of load.
pub(crate) const MIN_UNCOMMITTED_TO_HOLD: u64 = 8;
/// Replaces `MAX_HOLD` if disks and followers are fast, because then a commit is late only for lack of CPU time.
pub(crate) const MAX_LOADED_HOLD: Duration = Duration::from_millis(4);
/// Fewer entries are not worth preparing.
pub(crate) const MIN_PREPARED_ENTRIES: usize = 4;
/// A smaller batch is finished faster than another thread is woken.
pub(crate) const MIN_UNFINISHED_ENTRIES: usize = 16;

/// The switches that depend on the number of cores. Other files ask for a switch, never for the variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WritePolicy {
    /// Saves CPU time.
    FewCores,
    /// Shortens the serial stages.
    ManyCores,
}

impl WritePolicy {
    /// The policy for this many cores.
    pub fn of(cores: CoreCount) -> WritePolicy {
        if cores.get() < MIN_MANY_CORES { WritePolicy::FewCores } else { WritePolicy::ManyCores }
    }

    /// Its name in the log.
    pub fn name(self) -> &'static str {
        if self == WritePolicy::FewCores { "few-cores" } else { "many-cores" }
    }

    /// On a sole member, the thread that has started an asynchronous write applies meanwhile.
    pub(crate) fn shares_log_thread(self) -> bool {
        self == WritePolicy::FewCores
    }

    /// A sole voter holds proposals until a short batch is applied.
    pub(crate) fn holds_during_apply(self) -> bool {
        self == WritePolicy::FewCores
    }

    /// A leader under load holds proposals until earlier ones are committed.
    pub(crate) fn holds_until_commit(self) -> bool {
        self == WritePolicy::FewCores
    }

    /// A leader merges small appends for the followers that no commit waits for.
    pub(crate) fn merges_appends(self) -> bool {
        self == WritePolicy::FewCores
    }

    /// Other workers prepare entries while those are written.
    pub(crate) fn offloads_preparing(self) -> bool {
        self == WritePolicy::ManyCores
    }

    /// Another worker sends the responses and events of a batch, if further entries wait.
    pub(crate) fn offloads_finishing(self) -> bool {
        self == WritePolicy::ManyCores
    }

    /// Each stream to a peer has a thread for its large messages.
    pub fn offloads_sending(self) -> bool {
        self == WritePolicy::ManyCores
    }
}
