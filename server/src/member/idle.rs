//! How the periodic tasks of an idle member pause (`activity.rs`).

use std::sync::Arc;
use std::time::Duration;

use crate::Member;
use crate::activity::QUIET_PERIOD;

/// The interval of the polls that find nothing in an idle member.
pub(crate) const IDLE_INTERVAL: Duration = Duration::from_secs(10);

impl Member {
    /// The interval of the idle polls that must notice what the peers do.
    pub(crate) fn idle_interval_with_peers(&self) -> Duration {
        if self.is_sole_member() { IDLE_INTERVAL } else { QUIET_PERIOD }
    }

    /// Whether the cluster has no other member.
    pub(crate) fn is_sole_member(&self) -> bool {
        self.members().get().others(self.member_id()).next().is_none()
    }

    /// Decides when the member is idle. A change of leadership or membership counts as activity. Never returns.
    pub(crate) async fn track_activity(&self) {
        let activity = &self.handles.activity;
        let mut leadership = self.handles.notifier.leadership();
        let observer = Arc::clone(activity);
        self.members().on_change(move |_| observer.record());
        let checks = async {
            loop {
                self.sleep(QUIET_PERIOD).await;
                activity.check();
                if activity.is_idle() {
                    activity.resumed().await;
                    activity.unpark();
                }
            }
        };
        let changes = async {
            while leadership.changed().await.is_ok() {
                activity.record();
            }
        };
        tokio::join!(checks, changes);
    }

    /// Sleeps for `interval`. An idle member instead sleeps until the next multiple of `idle_interval`, so that its tasks
    /// wake together, or until it is active and `interval` has passed.
    pub(crate) async fn next_poll(&self, interval: Duration, idle_interval: Duration) {
        let started = self.now();
        if self.handles.activity.is_idle() {
            let age = started.saturating_duration_since(self.created);
            if self
                .within(time_to_multiple(age, idle_interval), self.handles.activity.resumed())
                .await
                .is_none()
            {
                return;
            }
        }
        self.sleep(interval.saturating_sub(self.elapsed(started))).await;
    }
}

fn time_to_multiple(time: Duration, interval: Duration) -> Duration {
    let past = time.as_nanos().checked_rem(interval.as_nanos()).unwrap_or(0);
    interval - Duration::from_nanos(past as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_polls_share_their_times() {
        let ms = Duration::from_millis;
        let next = |now, interval| ms(now) + time_to_multiple(ms(now), ms(interval));
        assert_eq!([next(9001, 1000), next(3, 10_000), next(10_000, 1000)], [10_000, 10_000, 11_000].map(ms));
    }
}
