//! The age of the newest restorable state. It is measured in uptime, and needs no request while the cluster is idle.

use crate::backup::buffer::Entries;
use crate::backup::clock::{Clock, micros};
use crate::backup::head::Head;
use crate::backup::point::{Point, Time};
use crate::backup::schedule::{MAX_HEAD_INTERVAL, MAX_ROUND_INTERVAL};

#[derive(Default)]
pub(crate) struct Freshness {
    /// As the newest head names it, with the last uptime at which it was known to be the cluster's current state.
    restorable: Option<(Point, Time)>,
    head_end: Point,
    /// Until this uptime, the member's own state stands for the cluster's. Each new head extends it.
    trusts_own_state_until: Time,
}

impl Freshness {
    pub(crate) fn restorable(&self) -> Option<Point> {
        self.restorable.map(|(point, _)| point)
    }

    /// Records a head of this member's history, before the entries up to its end are released.
    pub(crate) fn record(&mut self, head: &Head, recent: &Entries, clock: &dyn Clock) {
        let now = clock.uptime();
        if std::mem::replace(&mut self.head_end, head.end) != head.end
            || self.trusts_own_state_until == Time(0)
        {
            self.trusts_own_state_until = now.plus(micros(2 * (MAX_HEAD_INTERVAL + MAX_ROUND_INTERVAL)));
        }
        let before = self.restorable;
        self.restorable = head.restorable.map(|point| {
            let current_at = match recent.applied_after(point) {
                Some(next) => next,
                None if head.timeline.is_of_this_boot(clock) => {
                    now.plus(point.time.minus(head.timeline.now(clock)))
                }
                None => now.plus(head.timeline.to_wall(point.time).minus(clock.wall())),
            };
            let known = before.filter(|(known, _)| known.index <= point.index);
            (point, known.map_or(current_at, |(_, at)| at.max(current_at)).min(now))
        });
    }

    /// For a member that is behind the backup, or has no history.
    pub(crate) fn distrust_own_state(&mut self) {
        self.trusts_own_state_until = Time(0);
    }

    /// Records that the member, which has a leader, had applied nothing after `index` at the uptime `now`.
    pub(crate) fn confirm(&mut self, index: u64, now: Time) {
        if let Some((point, current_at)) = &mut self.restorable
            && point.index >= index
            && now < self.trusts_own_state_until
        {
            *current_at = now.max(*current_at);
        }
    }

    /// In microseconds.
    pub(crate) fn age(&self, now: Time) -> Option<i64> {
        self.restorable.map(|(_, current_at)| now.minus(current_at).max(0))
    }
}
