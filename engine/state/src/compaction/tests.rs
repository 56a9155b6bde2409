//! Tests of auto-compaction with a fake clock.

use super::*;

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);

/// A member whose revision grows by one a second.
struct Member {
    compactor: Compactor,
    begin: Instant,
    now: Instant,
    is_leader: bool,
    outcome: Result<(), String>,
}

impl Member {
    fn new(retention: AutoCompaction) -> Member {
        let now = Instant::now();
        let compactor = Compactor::new(retention, now, 1).unwrap();
        Member { compactor, begin: now, now, is_leader: true, outcome: Ok(()) }
    }

    /// Advances the clock. Returns the time of each compaction, and the time at which its revision was created.
    fn pass(&mut self, time: Duration) -> Vec<(Duration, Duration)> {
        let end = self.now + time;
        let mut seen = Vec::new();
        loop {
            let time_to_next_check =
                self.compactor.time_to_next_check(self.now).expect("nothing is in flight");
            if self.now + time_to_next_check > end {
                self.now = end;
                return seen;
            }
            self.now += time_to_next_check;
            let revision = (self.now - self.begin).as_secs().cast_signed() + 1;
            if let Some(at) = self.compactor.check(self.now, revision, self.is_leader) {
                assert_eq!(self.compactor.time_to_next_check(self.now), None);
                assert_eq!(self.compactor.check(self.now + HOUR, revision, true), None, "one at a time");
                seen.push((self.now - self.begin, Duration::from_secs(at.unsigned_abs() - 1)));
                self.compactor.ended(self.now, revision, self.outcome.clone());
            }
        }
    }
}

fn seconds((when, at): (u64, u64)) -> (Duration, Duration) {
    (Duration::from_secs(when), Duration::from_secs(at))
}

#[test]
fn history_of_an_hour_and_of_a_day_is_kept() {
    let mut hour = Member::new(AutoCompaction::Periodic(HOUR));
    let expected = [(60, 0), (120, 54), (180, 114)].map(|(when, at)| (when * MINUTE, at * MINUTE));
    assert_eq!(hour.pass(3 * HOUR + 59 * MINUTE), expected);
    let mut day = Member::new(AutoCompaction::Periodic(24 * HOUR));
    // From the second compaction on, the current check is not among the recorded ones.
    let at = |hour: u32| (hour * HOUR - 24 * HOUR).saturating_sub(6 * MINUTE);
    let expected: Vec<_> = (24..=48).map(|hour| (hour * HOUR, at(hour))).collect();
    assert_eq!(day.pass(48 * HOUR + MINUTE), expected);
    let short = Duration::from_secs(50);
    let found = Member::new(AutoCompaction::Periodic(short)).pass(3 * short);
    assert_eq!(found, [(50, 0), (100, 45), (150, 95)].map(seconds));
}

#[test]
fn a_number_of_revisions_is_kept() {
    let mut member = Member::new(AutoCompaction::Revisions(600));
    let revisions = |member: &mut Member, time| -> Vec<_> {
        member.pass(time).into_iter().map(|(when, at)| (when / 60, at.as_secs() + 1)).collect()
    };
    let second = Duration::from_secs(1);
    assert_eq!(revisions(&mut member, 16 * MINUTE), [(10 * second, 1), (15 * second, 301)]);
}

#[test]
fn a_failed_compaction_is_retried_at_the_next_check() {
    let mut member = Member::new(AutoCompaction::Periodic(HOUR));
    member.outcome = Err("timeout".into());
    let retries = member.pass(HOUR + 13 * MINUTE);
    assert_eq!(retries, [(60, 0), (66, 0), (72, 6)].map(|(when, at)| (when * MINUTE, at * MINUTE)));
    member.outcome = Ok(());
    assert_eq!(member.pass(HOUR), [(78 * MINUTE, 12 * MINUTE)]);

    let mut member = Member::new(AutoCompaction::Revisions(10));
    member.outcome = Err("corrupt".into());
    assert_eq!(member.pass(11 * MINUTE).len(), 2);
}

#[test]
fn only_the_leader_compacts_but_followers_track_revisions() {
    let mut member = Member::new(AutoCompaction::Periodic(HOUR));
    member.is_leader = false;
    assert_eq!(member.pass(5 * HOUR), []);
    member.is_leader = true;
    assert_eq!(member.pass(7 * MINUTE), [(5 * HOUR + 6 * MINUTE, 4 * HOUR)]);
}

#[test]
fn skips_compaction_without_new_revisions() {
    let now = Instant::now();
    let mut compactor = Compactor::new(AutoCompaction::Periodic(HOUR), now, 7).unwrap();
    let mut found = Vec::new();
    for check in 1..=40 {
        let at = now + check * 6 * MINUTE;
        if let Some(revision) = compactor.check(at, 7, true) {
            found.push((check, revision));
            compactor.ended(at, 7, Ok(()));
        }
    }
    assert_eq!(found, [(10, 7)]);
    assert!(Compactor::new(AutoCompaction::Off, now, 1).is_none());
}
