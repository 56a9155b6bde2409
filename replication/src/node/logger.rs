//! Raft's log lines, with the text that etcd's raft library gives the same events.
//!
//! raft-rs logs to slog, with its own wording and decimal member IDs. [`ToTracing`] rewrites each record by the table in
//! `etcd_lines.rs`. The events that raft-rs does not log have functions here.

use std::fmt;
use std::time::Duration;

use entries::Leadership;
use slog::{Drain, KV, Level, Logger, Never, OwnedKVList, Record, Serializer};
use tracing::{Level as Tracing, debug, enabled, error, info, warn};

use super::etcd_lines::RaftRecord;

pub(crate) fn logger() -> Logger {
    Logger::root(ToTracing, slog::o!())
}

/// Logs the leader that member `id` knows, if it differs from the one `before`.
pub(super) fn leader_changed(id: u64, before: u64, leadership: Leadership) {
    let Leadership { leader, term, .. } = leadership;
    match (before, leader) {
        _ if before == leader => {}
        (0, _) => info!(target: "raft", "raft.node: {id:x} elected leader {leader:x} at term {term}"),
        (_, 0) => info!(target: "raft", "raft.node: {id:x} lost leader {before:x} at term {term}"),
        _ => {
            info!(target: "raft", "raft.node: {id:x} changed leader from {before:x} to {leader:x} at term {term}")
        }
    }
}

/// The heartbeat for member `to` is `late`, by more than its interval.
pub(crate) fn heartbeat_late(to: u64, interval: Duration, late: Duration) {
    warn!(
        name: "slow-request",
        to = format_args!("{to:x}"),
        heartbeat_interval = ?interval,
        expected_duration = ?(2 * interval),
        exceeded_duration = ?late.saturating_sub(interval),
        "leader failed to send out heartbeat on time; took too long, leader is overloaded likely from slow disk"
    );
}

/// Formats a record only if its level is enabled.
struct ToTracing;

impl Drain for ToTracing {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), Never> {
        let each_line = |log: fn(String)| parse(record, values).lines().into_iter().for_each(log);
        match record.level() {
            Level::Critical | Level::Error if enabled!(target: "raft", Tracing::ERROR) => {
                each_line(|line| error!(target: "raft", "{line}"));
            }
            Level::Warning if enabled!(target: "raft", Tracing::WARN) => {
                each_line(|line| warn!(name: "starting", target: "raft", "{line}"));
            }
            Level::Info if enabled!(target: "raft", Tracing::INFO) => {
                each_line(|line| info!(target: "raft", "{line}"));
            }
            Level::Debug if enabled!(target: "raft", Tracing::DEBUG) => {
                each_line(|line| debug!(target: "raft", "{line}"));
            }
            _ => {}
        }
        Ok(())
    }
}

fn parse(record: &Record<'_>, values: &OwnedKVList) -> RaftRecord {
    let mut parsed = RaftRecord { message: record.msg().to_string(), fields: Vec::new() };
    // Collecting the fields cannot fail, and a value that fails to format is omitted.
    let _ = record.kv().serialize(record, &mut parsed);
    let _ = values.serialize(record, &mut parsed);
    parsed
}

impl Serializer for RaftRecord {
    fn emit_arguments(&mut self, key: slog::Key, value: &fmt::Arguments<'_>) -> slog::Result {
        self.fields.push((key, value.to_string()));
        Ok(())
    }
}
