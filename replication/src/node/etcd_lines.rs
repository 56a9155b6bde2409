//! Rewrites a log record of raft-rs as the lines that etcd logs for the same event.

/// A part of raft-rs's message, and etcd's lines for it. The first match applies.
///
/// `{name}` is a field of the record, and `{N}` is the Nth word of its message. After a colon, `x` makes a member ID
/// hexadecimal, `type` gives a message type etcd's name, and `voters` and `config` format a configuration. Every line but
/// the first three starts with the member's own ID.
#[rustfmt::skip]
const LINES: &[(&str, &str)] = &[
    ("newRaft", "newRaft {raft_id:x} [peers: [{peers:voters}], term: {term}, commit: {commit}, applied: {applied}, lastindex: {last index}, lastterm: {last term}]"),
    ("found conflict", "found conflict at index {index} [existing term: {existing term}, conflicting term: {conflicting term}]"),
    ("starts to restore snapshot", "log [{log}] starts to restore snapshot [index: {snapshot_index}, term: {snapshot_term}]"),
    ("RawNode created", ""),
    ("switched to configuration", "switched to configuration {config:config}"),
    ("starting a new election", "is starting a new election at term {term}"),
    ("broadcasting vote request", "[logterm: {log_term}, index: {log_index}] sent {type:type} request to {to:x} at term {term}"),
    ("received votes response", "received {type:type} {vote:rejection}from {from:x} at term {term}\nhas received {approvals} {type:type} votes and {rejections} vote rejections"),
    ("ignored vote from", "[logterm: {log_term}, index: {log_index}, vote: {vote:x}] ignored {msg type:type} from {from:x} [logterm: {msg_term}, index: {msg_index}] at term {term}: lease is not expired (remaining ticks: {remaining ticks})"),
    ("cast vote for", "[logterm: {log_term}, index: {log_index}, vote: {vote:x}] cast {msg type:type} for {from:x} [logterm: {msg_term}, index: {msg_index}] at term {term}"),
    ("rejected vote from", "[logterm: {log_term}, index: {log_index}, vote: {vote:x}] rejected {msg type:type} from {from:x} [logterm: {msg_term}, index: {msg_index}] at term {term}"),
    ("] rejected Msg", "[logterm: {2}, index: {4}, vote: {6:x}] rejected {8:type} from {10:x} [logterm: {12}, index: {14}] at term {17}"),
    ("with higher term", "[term: {term}] received a {msg type:type} message with higher term from {from:x} [term: {message_term}]"),
    ("with lower term", "[term: {term}] ignored a {msg type:type} message with lower term from {from:x} [term: {msg term}]"),
    ("cannot campaign", "cannot campaign at term {term} since there are still pending configuration changes to apply"),
    ("after received MsgAppResp", "sent MsgTimeoutNow to {from:x} after received MsgAppResp"),
    ("is in progress", "[term {term}] transfer leadership to {lead_transferee:x} is in progress, ignores request to same node {lead_transferee:x}"),
    ("abort previous", "[term {term}] abort previous transferring leadership to {last_lead_transferee:x}"),
    ("starts to transfer", "[term {term}] starts to transfer leadership to {lead_transferee:x}"),
    ("sends MsgTimeoutNow", "sends MsgTimeoutNow to {lead_transferee:x} immediately as {lead_transferee:x} already has up-to-date log"),
    ("and starts an election", "[term {term}] received MsgTimeoutNow from {from:x} and starts an election to get leadership."),
    ("is not promotable", "received MsgTimeoutNow from {3:x} but is not promotable"),
    ("] restored snapshot", "[commit: {commit}] restored snapshot [index: {snapshot_index}, term: {snapshot_term}]"),
    ("restored snapshot", "[commit: {commit}, lastindex: {last_index}, lastterm: {last_term}] restored snapshot [index: {snapshot_index}, term: {snapshot_term}]"),
    ("commit to snapshot", "[commit: {commit}, lastindex: {last_index}, lastterm: {last_term}] fast-forwarded commit to snapshot [index: {snapshot_index}, term: {snapshot_term}]"),
];

/// The number of entries at the start of [`LINES`] that do not start with the member's ID.
const WITHOUT_ID: usize = 3;

/// The field with the member's own ID.
const OWN_ID: &str = "raft_id";

pub(super) struct RaftRecord {
    pub(super) message: String,
    pub(super) fields: Vec<(&'static str, String)>,
}

impl RaftRecord {
    pub(super) fn lines(&self) -> Vec<String> {
        let own_id = hex(self.field(OWN_ID));
        let Some(at) = LINES.iter().position(|(part, _)| self.message.contains(part)) else {
            return vec![format!("{own_id} {}{}", self.message, self.unmentioned_fields())];
        };
        let prefix = if at < WITHOUT_ID { String::new() } else { own_id + " " };
        // etcd logs a request for votes once for each receiver.
        let receivers = self.field("to").trim_matches(['[', ']']).split(", ");
        let lines = receivers.flat_map(|to| LINES[at].1.lines().map(move |template| self.fill(template, to)));
        lines.map(|line| prefix.clone() + &line).collect()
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
            let list = |name| ids(value, name).join(" ");
            match (list("voters: {"), list("learners: {")) {
                (voters, learners) if learners.is_empty() => format!("voters=({voters})"),
                (voters, learners) => format!("voters=({voters}) learners=({learners})"),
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
