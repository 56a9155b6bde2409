//! Detects views that are held for too long.
//!
//! A view pins every page that it can see, so memory does not shrink and the file grows while it is held. A read holds
//! its view for microseconds, and a long scan takes a new view for each chunk. A view that is held longer indicates a
//! bug, and is reported once.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use engine::HeldView;

/// In production, a view that is held for this long causes a warning.
pub const LONG_VIEW_THRESHOLD: Duration = Duration::from_secs(10);

/// The number of checks within the threshold.
const CHECKS: u32 = 10;

#[derive(Debug)]
pub(super) struct LongViews {
    /// The old views that are still held, by their numbers.
    seen: BTreeMap<u64, SeenView>,
    next_check: Instant,
    threshold: Duration,
}

#[derive(Clone, Copy, Debug)]
struct SeenView {
    /// The time of the first check that found it.
    since: Instant,
    is_reported: bool,
}

impl LongViews {
    pub(super) fn new(threshold: Duration, now: Instant) -> LongViews {
        LongViews { seen: BTreeMap::new(), next_check: now, threshold }
    }

    /// Whether the last check found an old view.
    pub(super) fn has_views(&self) -> bool {
        !self.seen.is_empty()
    }

    pub(super) fn is_due(&self, now: Instant) -> bool {
        now >= self.next_check
    }

    /// Returns the views that crossed the threshold since the last check, with their ages. `held` excludes the newest
    /// view, which pins no extra pages.
    pub(super) fn poll(
        &mut self,
        held: impl IntoIterator<Item = HeldView>,
        now: Instant,
    ) -> Vec<(HeldView, Duration)> {
        self.next_check = now + self.threshold / CHECKS;
        let mut long = Vec::new();
        let mut still_held = BTreeMap::new();
        for view in held {
            let new = SeenView { since: now, is_reported: false };
            let mut seen = self.seen.get(&view.number).copied().unwrap_or(new);
            let age = now.saturating_duration_since(seen.since);
            if age >= self.threshold && !seen.is_reported {
                seen.is_reported = true;
                long.push((view, age));
            }
            still_held.insert(view.number, seen);
        }
        self.seen = still_held;
        long
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_each_long_view_once() {
        let started = Instant::now();
        let view = |number| HeldView { number, revision: 100 + number as i64 };
        let mut views = LongViews::new(LONG_VIEW_THRESHOLD, started);
        let mut reported = Vec::new();
        for second in 0..40 {
            let now = started + Duration::from_secs(second);
            assert!(views.is_due(now));
            // View 1 is held from the beginning; 2 for nine seconds; 3 from second 20 on; a new one every second.
            let mut held = vec![view(1)];
            held.extend((5..14).contains(&second).then(|| view(2)));
            held.extend((second >= 20).then(|| view(3)));
            held.push(view(100 + second));
            let long = views.poll(held, now);
            reported.extend(long.into_iter().map(|(view, age)| (second, view.number, age.as_secs())));
            assert!(!views.is_due(now + Duration::from_millis(500)));
        }
        assert_eq!(reported, [(10, 1, 10), (30, 3, 10)]);
        assert_eq!(views.seen.len(), 3, "what is gone is forgotten");
    }
}
