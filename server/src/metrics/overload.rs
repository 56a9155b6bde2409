//! Counts and logs the writes that get `too many requests`.

use std::time::{Duration, Instant};

use base::threads::lock;
use features::diagnosis::Overload;
use replication::RejectReason;

use super::Metrics;

/// For each cause.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

impl Metrics {
    /// `reason` says why the write does not wait.
    pub(crate) fn write_rejected(&self, cause: Overload, reason: &str, now: Instant) {
        let rejected = self.writes_rejected_total.with_label_values(&[cause.label()]);
        rejected.inc();
        self.refused_for_memory_total.inc_by(cause.is_of_database().into());
        let mut logged_at = lock(&self.overload_logged_at);
        if logged_at[cause as usize].is_none_or(|at| now >= at + LOG_INTERVAL) {
            logged_at[cause as usize] = Some(now);
            drop(logged_at);
            let (total, remedy) = (rejected.get(), cause.remedy());
            tracing::warn!(
                cause = cause.label(),
                reason,
                total,
                remedy,
                "too many requests: {}",
                cause.summary()
            );
        }
    }

    /// Raft has rejected a proposal that cannot wait.
    pub(crate) fn proposal_rejected(&self, why: RejectReason, now: Instant) {
        if why == RejectReason::TooMany {
            self.write_rejected(Overload::Log, "raft accepts no more proposals", now);
        }
    }

    /// As the failed requests of a diagnosis.
    pub(crate) fn rejected_writes(&self) -> [(&'static str, &'static str, u64); 4] {
        let count = |label| self.writes_rejected_total.with_label_values(&[label]).get();
        Overload::ALL.map(|cause| (Overload::METHOD, cause.label(), count(cause.label())))
    }
}
