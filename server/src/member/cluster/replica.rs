//! `--replica`: a learner that serves clients. The flag has no effect on a voter, so a promotion needs no restart.
//!
//! | rule | where |
//! |---|---|
//! | It serves as a follower does, and never promotes itself | `services/access_table.rs`, here |
//! | It forgets a silent leader | `replication/src/node/election.rs` |
//! | It restarts without a leader, and says how old its data is | `run/readiness.rs`, `run/replica_file.rs` |
//! | Its quota and its hash concern only its own clients | `writes/quota.rs`, `tasks/corruption_check.rs` |
//!
//! The age of the data comes from periodic ReadIndex requests: once one completes, the replica has every write that was
//! acknowledged before its start. That needs no synchronized clocks, and holds beside a deposed leader or a slow link.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant};

use base::mutants::fault;
use base::threads::lock;
use peers::Request;
use prost::Message as _;
use replication::Status;
use server_base::admin_api::gravenpb::{LearnerLag, ReplicaStatusResponse};

use super::renewal_batches::RenewalQueue;
use crate::Member;
use crate::member::StartPhase;
use crate::member::environment::Environment;

/// The peer endpoint that returns a [`ReplicaStatusResponse`].
pub(crate) const REPLICA_STATUS_PATH: &str = "/graven/replica";

const MAX_CONFIRM_INTERVAL: Duration = Duration::from_millis(500);
const NEVER: i64 = i64::MIN;

pub(super) struct Replica {
    /// Set if the member has the flag.
    pub(super) renewals: OnceLock<RenewalQueue>,
    /// The replica has every write up to this time, as [`clock_ms`] counts it.
    complete_at_ms: AtomicI64,
    is_diverged: AtomicBool,
}

impl Default for Replica {
    fn default() -> Replica {
        Replica { renewals: OnceLock::new(), complete_at_ms: NEVER.into(), is_diverged: false.into() }
    }
}

impl Replica {
    fn staleness_ms(&self, environment: &dyn Environment) -> Option<u64> {
        let complete_at = self.complete_at_ms.load(Ordering::Acquire);
        (complete_at != NEVER).then(|| clock_ms(environment).abs_diff(complete_at) + 1)
    }

    fn mark_complete_at(&self, ms: i64) {
        self.complete_at_ms.fetch_max(ms, Ordering::Release);
    }
}

/// The voters go on writing while this machine is suspended, so that time counts too.
fn clock_ms(environment: &dyn Environment) -> i64 {
    environment.boot_time().as_millis() as i64
}

impl Member {
    /// False also for a member that has not applied its own addition yet.
    pub(crate) fn is_voter(&self) -> bool {
        self.members().get().voters().any(|voter| voter.id == self.member_id())
    }

    #[inline]
    pub(crate) fn is_replica(&self) -> bool {
        self.status.is_learner() && self.cluster.replica.renewals.get().is_some()
    }

    /// Whether this member serves only what a learner of etcd serves.
    #[inline]
    pub(crate) fn is_plain_learner(&self) -> bool {
        fault!(ReplicaFault::RejectsClients, return self.status.is_learner());
        self.status.is_learner() && self.cluster.replica.renewals.get().is_none()
    }

    /// Whether this is a replica whose hash differs from those of the voters.
    #[inline]
    pub(crate) fn is_diverged(&self) -> bool {
        self.status.is_learner() && self.cluster.replica.is_diverged.load(Ordering::Relaxed)
    }

    pub(crate) fn set_diverged(&self, is_diverged: bool) {
        if self.cluster.replica.is_diverged.swap(is_diverged, Ordering::Relaxed) != is_diverged {
            self.handles.activity.record();
        }
    }

    /// False also if the peer does not say.
    pub(super) async fn is_peer_diverged(&self, id: u64) -> bool {
        let request = Request::get(REPLICA_STATUS_PATH);
        let response = self.request_peer(id, request, self.election_timeout()).await;
        let Some(response) = response.filter(|response| response.status == 200) else { return false };
        ReplicaStatusResponse::decode(response.body).is_ok_and(|peer| peer.is_diverged)
    }

    /// A view taken after this call has every write that was acknowledged at least this long ago. Never 0.
    pub(crate) fn staleness_ms(&self) -> Option<u64> {
        self.cluster.replica.staleness_ms(&*self.environment)
    }

    /// For a bound that an earlier run has stored.
    pub(crate) fn restore_staleness(&self, staleness_ms: u64) {
        let complete_at = clock_ms(&*self.environment).saturating_sub_unsigned(staleness_ms);
        self.cluster.replica.mark_complete_at(complete_at);
    }

    /// Returns when this member is a voter.
    pub(crate) async fn measure_staleness(&self) {
        let mut leadership = self.handles.notifier.leadership();
        let interval = MAX_CONFIRM_INTERVAL.min(self.election_timeout() / 2);
        while !self.is_voter() {
            _ = leadership.wait_for(|leadership| leadership.leader != 0).await;
            let started = clock_ms(&*self.environment);
            let pause = self.environment.sleep(interval);
            fault!(ReplicaFault::TrustsHeartbeats, self.restore_staleness(0));
            if self.catch_up().await.is_ok() {
                self.cluster.replica.mark_complete_at(started);
            }
            pause.await;
        }
    }

    pub(crate) fn replica_status(&self) -> ReplicaStatusResponse {
        let is_replica = self.is_replica();
        let staleness = self.staleness_ms().filter(|_| is_replica);
        ReplicaStatusResponse {
            member_id: self.member_id(),
            is_replica,
            is_staleness_known: staleness.is_some(),
            staleness_ms: staleness.unwrap_or(0),
            is_diverged: self.is_diverged(),
            learners: self.measure_learners(),
            is_over_quota: is_replica && !self.handles.quota.has_capacity(1),
            receives_snapshot: self.health.availability.start_phase() == StartPhase::ReceivesSnapshot,
        }
    }
}

/// Beyond this, every other sample is dropped.
const MAX_SAMPLES: usize = 1024;

/// How far the learners are behind, as their leader sees it. A frozen learner cannot report that itself.
///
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

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use peers::Response;

    use super::*;
    use crate::member::environment::BoxFuture;

    /// Only its time since the boot is set. The other clocks stand still.
    struct Machine {
        now: Instant,
        boot_time: Duration,
    }

    impl Environment for Machine {
        fn now(&self) -> Instant {
            self.now
        }

        fn boot_time(&self) -> Duration {
            self.boot_time
        }

        fn unix_time(&self) -> Duration {
            Duration::ZERO
        }

        fn sleep(&self, _: Duration) -> BoxFuture<()> {
            Box::pin(std::future::pending())
        }

        fn request(&self, _: u64, _: Request, _: Duration) -> BoxFuture<Option<Response>> {
            Box::pin(std::future::ready(None))
        }

        fn run_blocking(&self, work: Box<dyn FnOnce() + Send>) {
            work();
        }
    }

    #[test]
    fn the_age_includes_the_time_in_which_the_machine_was_suspended() {
        let mut machine = Machine { now: Instant::now(), boot_time: Duration::from_secs(5) };
        let replica = Replica::default();
        assert_eq!(replica.staleness_ms(&machine), None);
        replica.mark_complete_at(clock_ms(&machine));
        assert_eq!(replica.staleness_ms(&machine), Some(1));
        machine.boot_time += Duration::from_secs(3600);
        assert_eq!(replica.staleness_ms(&machine), Some(3_600_001));
    }
}
