//! Detects that this member cannot write for a cause of its own, for the probes of readiness and health.
//!
//! An overloaded member that makes progress is not stalled. A full disk has its own check, which a probe may exclude.

use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use super::log_disk::STALL_THRESHOLD;
use crate::Member;
use crate::member::writes::memory_overload;

/// For each kind of stall: a number that any progress changes, and since when it is the same.
#[derive(Default)]
pub(in crate::member) struct WriteStalls(Mutex<[Option<(u64, Instant)>; 2]>);

impl Member {
    /// Also takes a sample. A stall counts from the first sample that sees it.
    pub(crate) fn check_write_progress(&self) -> Result<(), String> {
        let mut seen = self.write_stalls.0.lock().unwrap_or_else(PoisonError::into_inner);
        let applied = self.status.applied();
        // With peers, an uncommitted entry may be waiting for them.
        let has_own_work = applied < self.status.commit()
            || (self.can_read_locally()
                && (self.proposer.pending() > 0 || applied < self.status.last_index()));
        let stalls = [
            has_own_work.then_some((applied, "no entry is applied")),
            memory_overload(self.memory()).map(|cause| (self.memory().stops(), cause.summary())),
        ];
        let mut result = Ok(());
        for (seen, stall) in seen.iter_mut().zip(stalls) {
            let before = seen.take();
            let Some((progress, why)) = stall.filter(|_| !self.status.is_out_of_space()) else { continue };
            let since =
                before.filter(|(old, _)| *old == progress).map_or_else(|| self.now(), |(_, since)| since);
            *seen = Some((progress, since));
            if self.elapsed(since) >= STALL_THRESHOLD {
                result =
                    Err(format!("writes have been stopped for {}s: {why}", self.elapsed(since).as_secs()));
            }
        }
        result
    }
}
