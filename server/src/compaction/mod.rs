//! Automatic compaction: when history is forgotten without being asked, and up to where. Windows and pauses are etcd's.
//!
//! ```text
//!  periodic 1h    a look every 6 min; the revisions of the last 11 looks are remembered, and it is the oldest
//!                 minute 60: compacts at the revision of minute 0
//!                 minute 66: too early, for an hour must have passed
//!                 minute 120: compacts at the revision of minute 54, and so on
//!  periodic 24h   the same with 241 looks: nothing for a day, then once an hour
//!  revision 500   every 5 min at the current revision less 500
//! ```
//!
//! Here are rules and times alone: who has the time, the revisions and the log asks and tells.

mod periodic;
mod revision;

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use front::grpc::{self, Status};
use text::format_duration;

use crate::config::AutoCompaction;
pub use crate::deprecated::compaction::*;
use periodic::Periodic;
use revision::ByRevision;

/// How a compaction ended that this member has asked for by itself: apply says it, who asked takes it.
#[derive(Debug, Default)]
pub struct AutoCompactionResult(Mutex<Option<Result<(), Status>>>);

impl AutoCompactionResult {
    pub(crate) fn set(&self, outcome: Result<(), Status>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(outcome);
    }

    pub(crate) fn take(&self) -> Option<Result<(), Status>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

#[derive(Debug)]
enum Rule {
    Periodic(Periodic),
    ByRevision(ByRevision),
}

/// Looks now and then whether there is history to forget.
#[derive(Debug)]
pub(crate) struct Compactor {
    rule: Rule,
    next_check: Instant,
    /// The revision that was asked for, and when.
    in_flight: Option<(i64, Instant)>,
    /// The newest one that was compacted at.
    last: i64,
}

impl Compactor {
    /// None if history is kept.
    pub(crate) fn new(retention: AutoCompaction, now: Instant, revision: i64) -> Option<Compactor> {
        let rule = match retention {
            AutoCompaction::Off => return None,
            AutoCompaction::Periodic(period) => Rule::Periodic(Periodic::new(period, now, revision)),
            AutoCompaction::Revisions(retention) => Rule::ByRevision(ByRevision { retention }),
        };
        let next_check = now + rule.check_interval();
        Some(Compactor { rule, next_check, in_flight: None, last: 0 })
    }

    /// How long nothing has to be done; `None` while a compaction is under way.
    pub(crate) fn time_to_next_check(&self, now: Instant) -> Option<Duration> {
        self.in_flight.is_none().then(|| self.next_check.saturating_duration_since(now))
    }

    /// The revision to compact at, if it is time. Only a leader compacts; the others watch the revisions go by.
    pub(crate) fn check(&mut self, now: Instant, revision: i64, is_leader: bool) -> Option<i64> {
        if self.in_flight.is_some() || now < self.next_check {
            return None;
        }
        let found = match &mut self.rule {
            _ if !is_leader => None,
            Rule::Periodic(periodic) => periodic.check(now, self.last),
            Rule::ByRevision(newest) => newest.check(revision, self.last),
        };
        match found {
            Some(at) => {
                self.in_flight = Some((at, now));
                self.log_start(at);
            }
            None => self.schedule_next_check(now, revision),
        }
        found
    }

    /// The compaction under way has come to its end. That somebody else was faster is no failure.
    pub(crate) fn ended(&mut self, now: Instant, revision: i64, outcome: &Result<(), Status>) {
        let Some((at, since)) = self.in_flight.take() else { return };
        match outcome {
            Err(status) if *status != grpc::COMPACTED => self.log_failure(at, status),
            _ => {
                self.last = at;
                if let Rule::Periodic(periodic) = &mut self.rule {
                    periodic.compacted(now);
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
        let (name, period, retention) = self.rule.log_fields();
        tracing::info!(
            revision,
            "compact-period" = period,
            "revision-compaction-retention" = retention,
            "starting auto {name} compaction"
        );
    }

    fn log_end(&self, revision: i64, took: Duration) {
        let (name, period, retention) = self.rule.log_fields();
        tracing::info!(
            revision,
            "compact-period" = period,
            "revision-compaction-retention" = retention,
            took = go_duration(took),
            "completed auto {name} compaction"
        );
    }

    fn log_failure(&self, revision: i64, status: &Status) {
        let (name, period, retention) = self.rule.log_fields();
        tracing::warn!(
            revision,
            "compact-period" = period,
            "revision-compaction-retention" = retention,
            "retry-interval" = go_duration(self.rule.check_interval()),
            error = &*status.message,
            "failed auto {name} compaction"
        );
    }
}

impl Rule {
    /// Its name, and what it keeps: a time, or revisions.
    fn log_fields(&self) -> (&'static str, Option<String>, Option<i64>) {
        match self {
            Rule::Periodic(periodic) => ("periodic", Some(go_duration(periodic.period)), None),
            Rule::ByRevision(newest) => ("revision", None, Some(newest.retention)),
        }
    }

    fn check_interval(&self) -> Duration {
        match self {
            Rule::Periodic(periodic) => periodic.check_interval(),
            Rule::ByRevision(_) => ByRevision::CHECK_INTERVAL,
        }
    }
}

fn go_duration(duration: Duration) -> String {
    format_duration(i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX))
}

#[cfg(test)]
mod tests;
