//! The routes of a write, and the switches and thresholds that choose among them.
//!
//! | route | cores | proposals wait for | the log is written by | entries are applied |
//! |---|---|---|---|---|
//! | sole member, one client | any | nothing | the event loop | after the write, by the loop |
//! | sole member | few | the write in flight, and a short apply | a worker | during the write, by the same worker |
//! | sole member | many | the write in flight | a worker | during the write, by another worker |
//! | leader | any | the write in flight | a worker | after the commit |
//! | follower | any | the leader's next append | a worker | after the commit |
//!
//! With a slow disk, proposals wait and entries are applied as with many cores.
//!
//! With many cores, other threads also prepare large batches. The library has no raft: a caller writes and applies, and
//! the store's options say when the log is synced.
//!
//! The methods of [`WritePolicy`] are the switches that the cores select. These shortcuts depend only on the load:
//!
//! | shortcut | when | where |
//! |---|---|---|
//! | inline write | an idle sole member gets one small proposal from a loop with one client | `driver/pool.rs` |
//! | early apply | a sole member writes `entries::MIN_EARLY_APPLY_BYTES` | `raft_core/apply.rs` |
//! | held proposals | the log or the leader is busy with earlier ones | `raft_core/propose.rs` |
//! | prepared entries | a batch has `MIN_PREPARED_ENTRIES`; with few cores, only in a large store | `preparation.rs` |
//! | deferred commit index or heartbeat | appends or reads follow each other closely | `raft_core/deferred.rs` |
//!
//! A shortcut must save some ordinary load 5 %. On two cores, a request takes this much more CPU time in all members
//! without one. One member: inline write 35 % (one client), held proposals 10 %, early apply 7 %, apply on the thread of
//! the log 5 %. Three members, at the best load of each: deferred heartbeats 42 % (gets), deferred commit index 14 %.
//! Prepared entries shorten apply by a tenth for 7 % more CPU time; only more cores can judge that.

use std::time::Duration;

use base::threads::CoreCount;

/// With fewer cores, a handoff to another thread costs more than it gains. Only that side was measured.
const MIN_MANY_CORES: usize = 4;
/// Beside a slower write, the time of a handoff or of another batch does not matter. Fitted to two cores.
const FAST_WRITE: Duration = Duration::from_millis(1);
/// A batch with more committed entries shares no thread with a write.
pub(crate) const MAX_SHORT_ENTRIES: usize = 16;
/// In a cluster, proposals wait at most this long after the previous batch. So neither a leader's slow disk nor a long
/// round trip delays them.
pub(crate) const MAX_HOLD: Duration = Duration::from_millis(1);
/// Fewer entries are not worth preparing.
pub(crate) const MIN_PREPARED_ENTRIES: usize = 4;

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

    /// On a sole member, the thread that has started an asynchronous write applies meanwhile, and proposals wait for both.
    /// That pays only if cores are few and the wait, which lasts about one write, is short.
    pub(crate) fn shares_log_thread(self, write_latency: Option<Duration>) -> bool {
        self == WritePolicy::FewCores && write_latency.is_some_and(|latency| latency < FAST_WRITE)
    }

    /// Other workers prepare entries while those are written.
    pub(crate) fn offloads_preparing(self) -> bool {
        self == WritePolicy::ManyCores
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stages_wait_for_each_other_only_with_few_cores_and_a_fast_disk() {
        for (cores, micros, expected) in [(3, 999, true), (3, 1000, false), (4, 100, false)] {
            let policy = WritePolicy::of(CoreCount::new(cores).unwrap());
            let latency = Some(Duration::from_micros(micros));
            assert_eq!(policy.shares_log_thread(latency), expected);
        }
    }
}
