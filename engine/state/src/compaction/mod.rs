//! Auto-compaction: decides when to compact, and at which revision. The intervals are etcd's.
//!
//! ```text
//!  periodic 1h    samples the revision every 6 min, keeps 11 samples, and compacts at the oldest
//!                 minute 60: compacts at the revision of minute 0
//!                 minute 66: skipped, because less than an hour has passed
//!                 minute 120: compacts at the revision of minute 54, and so on
//!  periodic 24h   the same with 241 samples: nothing for a day, then once an hour
//!  revision 500   every 5 min, at the current revision minus 500
//! ```
//!
//! This module has only the rules. The caller supplies the time and the revision, and proposes:
//! `server/src/tasks/mod.rs`.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use base::text::format_duration;

/// How much history auto-compaction keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    /// All history: there is no auto-compaction.
    Off,
    /// The history of this period.
    Periodic(Duration),
    /// This many revisions.
    Revisions(i64),
}

#[derive(Debug)]
enum Rule {
    Periodic(Periodic),
    /// Keeps this many revisions.
    ByRevision(i64),
}

/// Checks periodically whether history should be compacted.
#[derive(Debug)]
pub struct Compactor {
    rule: Rule,
    next_check: Instant,
    /// The revision and start time of the compaction in flight.
    in_flight: Option<(i64, Instant)>,
    /// The revision of the last successful compaction, or 0.
    last_compacted: i64,
}

impl Compactor {
    /// `None` if auto-compaction is off.
    pub fn new(retention: AutoCompaction, now: Instant, revision: i64) -> Option<Compactor> {
        let rule = match retention {
            AutoCompaction::Off => return None,
            AutoCompaction::Periodic(period) => Rule::Periodic(Periodic::new(period, now, revision)),
            AutoCompaction::Revisions(retention) => Rule::ByRevision(retention),
        };
        let next_check = now + rule.check_interval();
        Some(Compactor { rule, next_check, in_flight: None, last_compacted: 0 })
    }

    /// `None` while a compaction is in flight.
    pub fn time_to_next_check(&self, now: Instant) -> Option<Duration> {
        self.in_flight.is_none().then(|| self.next_check.saturating_duration_since(now))
    }

    /// The revision to compact at, if a compaction is due. Only the leader compacts; followers record revisions.
    pub fn check(&mut self, now: Instant, revision: i64, is_leader: bool) -> Option<i64> {
        if self.in_flight.is_some() || now < self.next_check {
            return None;
        }

        let due = if is_leader { self.rule.check(now, revision, self.last_compacted) } else { None };
        match due {
            Some(at) => {
                self.in_flight = Some((at, now));
                self.log_start(at);
            }
            None => self.schedule_next_check(now, revision),
        }
        due
    }

    /// Records the result of the compaction in flight. The caller counts "already compacted" as success.
    pub fn ended(&mut self, now: Instant, revision: i64, outcome: Result<(), String>) {
        let Some((at, since)) = self.in_flight.take() else { return };
        match outcome {
            Err(error) => self.log_failure(at, &error),
            Ok(()) => {
                self.last_compacted = at;
                if let Rule::Periodic(periodic) = &mut self.rule {
                    periodic.since = now;
                }
                self.log_end(at, now - since);
            }
        }
        self.schedule_next_check(now, revision);
    }

    fn schedule_next_check(&mut self, now: Instant, revision: i64) {
        if let Rule::Periodic(periodic) = &mut self.rule {
            periodic.record_revision(revision);
        }
        self.next_check = now + self.rule.check_interval();
    }

    fn log_start(&self, revision: i64) {
        let LogFields { name, period, retention } = self.rule.log_fields();
        tracing::info!(
            revision,
            "compact-period" = period,
            "revision-compaction-retention" = retention,
            "starting auto {name} compaction"
        );
    }

    fn log_end(&self, revision: i64, took: Duration) {
        let LogFields { name, period, retention } = self.rule.log_fields();
        tracing::info!(
            revision,
            "compact-period" = period,
            "revision-compaction-retention" = retention,
            took = go_duration(took),
            "completed auto {name} compaction"
        );
    }

    fn log_failure(&self, revision: i64, error: &str) {
        let LogFields { name, period, retention } = self.rule.log_fields();
        tracing::warn!(
            revision,
            "compact-period" = period,
            "revision-compaction-retention" = retention,
            "retry-interval" = go_duration(self.rule.check_interval()),
            error,
            "failed auto {name} compaction"
        );
    }
}

/// The fields of a log line that describe the rule.
struct LogFields {
    /// The name of the mode.
    name: &'static str,
    /// Set in periodic mode.
    period: Option<String>,
    /// Set in revision mode.
    retention: Option<i64>,
}

impl Rule {
    /// The revision to compact at, if a compaction is due.
    fn check(&mut self, now: Instant, revision: i64, last_compacted: i64) -> Option<i64> {
        match self {
            Rule::Periodic(periodic) => periodic.check(now, last_compacted),
            Rule::ByRevision(retention) => {
                let oldest_kept = revision - *retention;
                (oldest_kept > 0 && oldest_kept != last_compacted).then_some(oldest_kept)
            }
        }
    }

    fn log_fields(&self) -> LogFields {
        match self {
            Rule::Periodic(periodic) => {
                LogFields { name: "periodic", period: Some(go_duration(periodic.period)), retention: None }
            }
            Rule::ByRevision(retention) => {
                LogFields { name: "revision", period: None, retention: Some(*retention) }
            }
        }
    }

    fn check_interval(&self) -> Duration {
        match self {
            Rule::Periodic(periodic) => periodic.check_interval(),
            Rule::ByRevision(_) => REVISION_CHECK_INTERVAL,
        }
    }
}

fn go_duration(duration: Duration) -> String {
    format_duration(i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX))
}

/// Even with a longer retention, compaction runs once an hour.
const MAX_INTERVAL: Duration = Duration::from_secs(3600);

const CHECKS_PER_INTERVAL: u32 = 10;
const REVISION_CHECK_INTERVAL: Duration = Duration::from_secs(300);

/// Periodic mode: keeps the history of a time window.
#[derive(Debug)]
struct Periodic {
    period: Duration,
    /// The revision at each recent check. Once the queue is full, the first is one period old.
    revisions: VecDeque<i64>,
    /// The next compaction is due `wait` after this time. The first wait is the whole period.
    since: Instant,
    wait: Duration,
}

impl Periodic {
    fn new(period: Duration, now: Instant, revision: i64) -> Periodic {
        Periodic { period, revisions: VecDeque::from([revision]), since: now, wait: period }
    }

    fn check_interval(&self) -> Duration {
        // Never zero, even for a tiny period.
        (self.interval() / CHECKS_PER_INTERVAL).max(Duration::from_nanos(1))
    }

    fn interval(&self) -> Duration {
        self.period.min(MAX_INTERVAL)
    }

    fn record_revision(&mut self, revision: i64) {
        self.revisions.push_back(revision);
        let checks_per_period = self.period.as_nanos() / self.check_interval().as_nanos();
        // A period has a sample at each of its ends.
        let max_samples = checks_per_period + 1;
        if self.revisions.len() as u128 > max_samples {
            self.revisions.pop_front();
        }
    }

    /// The revision to compact at, if a compaction is due.
    fn check(&mut self, now: Instant, last_compacted: i64) -> Option<i64> {
        let oldest = *self.revisions.front().expect("there is always one sample");
        let is_due = now.saturating_duration_since(self.since) >= self.wait;
        if !is_due || oldest == last_compacted {
            return None;
        }
        self.wait = self.interval();
        Some(oldest)
    }
}

#[cfg(test)]
mod tests;
