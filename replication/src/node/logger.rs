//! Raft's log lines, with the text that etcd's raft library gives the same events.
//!
//! raft-rs logs to slog, with its own wording and decimal member IDs. [`ToTracing`] rewrites each record by the table
//! `REWRITES`. The events that raft-rs does not log have functions here.

use std::fmt;
use std::time::Duration;

use entries::Leadership;
use slog::{Drain, KV, Level, Logger, Never, OwnedKVList, Record, Serializer};
use tracing::{Level as Tracing, debug, enabled, error, info, warn};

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

/// How etcd logs one event.
struct Rewrite {
    /// A part of raft-rs's message.
    part: &'static str,
    /// etcd's lines. `{name}` is a field of the record, and `{N}` is the Nth word of its message. After a colon, `x`
    /// makes a member ID hexadecimal, `type` gives a message type etcd's name, and `voters` and `config` format a
    /// configuration.
    template: &'static str,
    /// Each line starts with the member's own ID.
    has_id: bool,
}

const fn with_id(part: &'static str, template: &'static str) -> Rewrite {
    Rewrite { part, template, has_id: true }
}

const fn without_id(part: &'static str, template: &'static str) -> Rewrite {
    Rewrite { part, template, has_id: false }
}

/// The first match applies.
const REWRITES: &[Rewrite] = &[
    without_id(
        "newRaft",
        "newRaft {raft_id:x} [peers: [{peers:voters}], term: {term}, commit: {commit}, applied: \
         {applied}, lastindex: {last index}, lastterm: {last term}]",
    ),
    without_id(
        "found conflict",
        "found conflict at index {index} [existing term: {existing term}, conflicting term: \
         {conflicting term}]",
    ),
    without_id(
        "starts to restore snapshot",
        "log [{log}] starts to restore snapshot [index: {snapshot_index}, term: {snapshot_term}]",
    ),
    with_id("RawNode created", ""),
    with_id("switched to configuration", "switched to configuration {config:config}"),
    with_id("starting a new election", "is starting a new election at term {term}"),
    with_id(
        "broadcasting vote request",
        "[logterm: {log_term}, index: {log_index}] sent {type:type} request to {to:x} at term \
         {term}",
    ),
    with_id(
        "received votes response",
        "received {type:type} {vote:rejection}from {from:x} at term {term}\n\
         has received {approvals} {type:type} votes and {rejections} vote rejections",
    ),
    with_id(
        "ignored vote from",
        "[logterm: {log_term}, index: {log_index}, vote: {vote:x}] ignored {msg type:type} from \
         {from:x} [logterm: {msg_term}, index: {msg_index}] at term {term}: lease is not expired \
         (remaining ticks: {remaining ticks})",
    ),
    with_id(
        "cast vote for",
        "[logterm: {log_term}, index: {log_index}, vote: {vote:x}] cast {msg type:type} for \
         {from:x} [logterm: {msg_term}, index: {msg_index}] at term {term}",
    ),
    with_id(
        "rejected vote from",
        "[logterm: {log_term}, index: {log_index}, vote: {vote:x}] rejected {msg type:type} from \
         {from:x} [logterm: {msg_term}, index: {msg_index}] at term {term}",
    ),
    with_id(
        "] rejected Msg",
        "[logterm: {2}, index: {4}, vote: {6:x}] rejected {8:type} from {10:x} [logterm: {12}, \
         index: {14}] at term {17}",
    ),
    with_id(
        "with higher term",
        "[term: {term}] received a {msg type:type} message with higher term from {from:x} [term: \
         {message_term}]",
    ),
    with_id(
        "with lower term",
        "[term: {term}] ignored a {msg type:type} message with lower term from {from:x} [term: \
         {msg term}]",
    ),
    with_id(
        "cannot campaign",
        "cannot campaign at term {term} since there are still pending configuration changes to \
         apply",
    ),
    with_id("after received MsgAppResp", "sent MsgTimeoutNow to {from:x} after received MsgAppResp"),
    with_id(
        "is in progress",
        "[term {term}] transfer leadership to {lead_transferee:x} is in progress, ignores \
         request to same node {lead_transferee:x}",
    ),
    with_id(
        "abort previous",
        "[term {term}] abort previous transferring leadership to {last_lead_transferee:x}",
    ),
    with_id("starts to transfer", "[term {term}] starts to transfer leadership to {lead_transferee:x}"),
    with_id(
        "sends MsgTimeoutNow",
        "sends MsgTimeoutNow to {lead_transferee:x} immediately as {lead_transferee:x} already \
         has up-to-date log",
    ),
    with_id(
        "and starts an election",
        "[term {term}] received MsgTimeoutNow from {from:x} and starts an election to get \
         leadership.",
    ),
    with_id("is not promotable", "received MsgTimeoutNow from {3:x} but is not promotable"),
    with_id(
        "] restored snapshot",
        "[commit: {commit}] restored snapshot [index: {snapshot_index}, term: {snapshot_term}]",
    ),
    with_id(
        "restored snapshot",
        "[commit: {commit}, lastindex: {last_index}, lastterm: {last_term}] restored snapshot \
         [index: {snapshot_index}, term: {snapshot_term}]",
    ),
    with_id(
        "commit to snapshot",
        "[commit: {commit}, lastindex: {last_index}, lastterm: {last_term}] fast-forwarded \
         commit to snapshot [index: {snapshot_index}, term: {snapshot_term}]",
    ),
];

/// The field with the member's own ID.
const OWN_ID: &str = "raft_id";

struct RaftRecord {
    message: String,
    fields: Vec<(&'static str, String)>,
}

impl RaftRecord {
    fn lines(&self) -> Vec<String> {
        let own_id = hex(self.field(OWN_ID));
        let Some(rewrite) = REWRITES.iter().find(|rewrite| self.message.contains(rewrite.part)) else {
            return vec![format!("{own_id} {}{}", self.message, self.unmentioned_fields())];
        };
        let prefix = if rewrite.has_id { own_id + " " } else { String::new() };

        // etcd logs a request for votes once for each receiver. A record without the field has one empty receiver.
        let receivers = self.field("to").trim_matches(['[', ']']).split(", ");
        let mut lines = Vec::new();
        for to in receivers {
            for template in rewrite.template.lines() {
                lines.push(prefix.clone() + &self.fill(template, to));
            }
        }
        lines
    }

    fn field(&self, name: &str) -> &str {
        self.fields.iter().find(|(key, _)| *key == name).map_or("", |(_, value)| value)
    }

    /// Most messages that are not in the table equal etcd's, and contain all of their fields.
    fn unmentioned_fields(&self) -> String {
        let is_mentioned =
            |value: &str| self.message.split(|c: char| !c.is_alphanumeric()).any(|word| word == value);
        let others = self.fields.iter().filter(|(key, value)| *key != OWN_ID && !is_mentioned(value));
        others.map(|(key, value)| format!(", {key}: {value}")).collect()
    }

    fn fill(&self, template: &str, to: &str) -> String {
        let mut line = String::new();
        for part in template.split('{') {
            let Some((placeholder, text)) = part.split_once('}') else {
                line += part;
                continue;
            };
            let (name, format) = placeholder.split_once(':').unwrap_or((placeholder, ""));
            let value = match name.parse() {
                Ok(word) => {
                    self.message.split(' ').nth(word).unwrap_or_default().trim_end_matches([',', ']'])
                }
                Err(_) if name == "to" => to,
                Err(_) => self.field(name),
            };
            line += &format_value(value, format);
            line += text;
        }
        line
    }
}

fn format_value(value: &str, format: &str) -> String {
    match format {
        "x" => hex(value),
        "type" => value
            .replace("Request", "")
            .replace("Response", "Resp")
            .replace("Append", "App")
            .replace("Snapshot", "Snap"),
        "rejection" => if value == "true" { "" } else { "rejection " }.to_owned(),
        "voters" => ids(value, "voters: {").join(","),
        "config" => {
            let voters = ids(value, "voters: {").join(" ");
            let learners = ids(value, "learners: {").join(" ");
            if learners.is_empty() {
                format!("voters=({voters})")
            } else {
                format!("voters=({voters}) learners=({learners})")
            }
        }
        _ => value.to_owned(),
    }
}

fn hex(decimal: &str) -> String {
    decimal.parse::<u64>().map_or_else(|_| decimal.to_owned(), |id| format!("{id:x}"))
}

/// The sorted hexadecimal IDs of the first set that follows `start` in the debug form of a configuration.
fn ids(config: &str, start: &str) -> Vec<String> {
    let set = config.split_once(start).and_then(|(_, rest)| rest.split_once('}')).map_or("", |(set, _)| set);
    let mut ids: Vec<u64> = set.split(", ").filter_map(|id| id.parse().ok()).collect();
    ids.sort_unstable();
    ids.iter().map(|id| format!("{id:x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(message: &str, fields: &[(&'static str, &str)]) -> Vec<String> {
        let fields = fields.iter().chain(&[(OWN_ID, "255")]).map(|(key, value)| (*key, (*value).to_owned()));
        RaftRecord { message: message.to_owned(), fields: fields.collect() }.lines()
    }

    #[test]
    fn records_get_etcds_text_and_hexadecimal_ids() {
        assert_eq!(lines("became leader at term 2", &[("term", "2")]), ["ff became leader at term 2"]);
        assert_eq!(lines("something else", &[("state", "Leader")]), ["ff something else, state: Leader"]);
        let request = [
            ("type", "MsgRequestPreVote"),
            ("term", "3"),
            ("log_term", "2"),
            ("log_index", "9"),
            ("to", "[10, 11]"),
        ];
        assert_eq!(
            lines("broadcasting vote request", &request),
            ["a", "b"]
                .map(|to| format!("ff [logterm: 2, index: 9] sent MsgPreVote request to {to} at term 3"))
        );
        let response = [
            ("vote", "false"),
            ("from", "10"),
            ("rejections", "1"),
            ("approvals", "2"),
            ("type", "MsgRequestVoteResponse"),
            ("term", "3"),
        ];
        assert_eq!(
            lines("received votes response", &response),
            [
                "ff received MsgVoteResp rejection from a at term 3",
                "ff has received 2 MsgVoteResp votes and 1 vote rejections"
            ]
        );
        assert_eq!(
            lines(
                "255 [log_term: 2, index: 9, vote: 11] rejected MsgRequestPreVote from 10 [log_term: 1, index: 8] at term 3",
                &[]
            ),
            [
                "ff [logterm: 2, index: 9, vote: b] rejected MsgPreVote from a [logterm: 1, index: 8] at term 3"
            ]
        );
        let config = "Configuration { voters: Configuration { incoming: Configuration { voters: {255, 10} }, outgoing: \
                      Configuration { voters: {} } }, learners: {11}, learners_next: {}, auto_leave: false }";
        assert_eq!(
            lines("switched to configuration", &[("config", config)]),
            ["ff switched to configuration voters=(a ff) learners=(b)"]
        );
    }
}
