//! How far the learners are behind, as their leader sees it. A frozen learner cannot report that itself.

use std::sync::Mutex;
use std::time::Instant;

use base::threads::lock;
use replication::Status;
use server_base::admin_api::gravenpb::LearnerLag;

use crate::Member;

/// Beyond this, every other sample is dropped.
const MAX_SAMPLES: usize = 1024;

/// Commit indexes that some learner lacks, each with a time at which it was committed already. Oldest first.
#[derive(Default)]
pub(super) struct CommitTimes(Mutex<Vec<(u64, Instant)>>);

impl CommitTimes {
    fn measure(&self, status: &Status, now: impl Fn() -> Instant) -> Vec<LearnerLag> {
        let mut samples = lock(&self.0);
        let commit = status.commit();
        let mut learners = status.peers();
        learners.retain(|peer| peer.is_learner);

        if samples.last().is_none_or(|(index, _)| *index < commit) {
            samples.push((commit, now()));
        }
        samples.retain(|(index, _)| learners.iter().any(|learner| learner.matched < *index));
        if samples.len() > MAX_SAMPLES {
            *samples = samples.iter().copied().step_by(2).collect();
        }

        let lags = learners.iter().map(|learner| {
            let oldest = samples.iter().find(|(index, _)| learner.matched < *index);
            LearnerLag {
                member_id: learner.id,
                lag_entries: commit.saturating_sub(learner.matched),
                lag_ms: oldest.map_or(0, |(_, at)| now().saturating_duration_since(*at).as_millis() as u64),
                is_active: learner.is_active,
            }
        });
        lags.collect()
    }
}

impl Member {
    /// Empty unless this member leads. The times are as exact as the calls are frequent.
    pub(in crate::member) fn measure_learners(&self) -> Vec<LearnerLag> {
        self.cluster.commit_times.measure(&self.status, || self.now())
    }
}
