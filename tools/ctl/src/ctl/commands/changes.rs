//! The `changes` command: what happened below a prefix since a revision or a time.

use admin_api::gravenpb::{RevisionTimesRequest, TimeBounds};
use api::mvccpb::Event;
use api::mvccpb::event::EventType;
use backup::Time;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chrono::{DateTime, SecondsFormat};
use serde_json::json;

use super::super::exit::{Code, Exit};
use super::super::flags::{Flag, Kind};
use super::super::print::{Format, write_out};
use super::super::session::Session;
use super::super::tree::{Action, Command, Group, Invocation};
use super::history::{Events, Prefix, Replayed, revision_of};
use crate::cli::output::{note, printable};

pub(super) static CHANGES: Command = Command {
    usage: "changes <prefix> --since <revision|time|duration>",
    short: "Lists what changed below a prefix, and when",
    long: "Lists the keys that were created, updated and deleted after a revision or a time, oldest first.
A change was made within the shown period. A member of etcd knows no times.

The exit code is 7 if some of the changes are compacted.
",
    examples: "  {ctl} changes /registry/deployments/ --since 10m
  {ctl} changes /config/ --since 2026-01-31T14:05:00Z
  {ctl} changes /config/ --since 48211 -w json",
    group: Some(Group::KeyValue),
    flags: &[
        Flag::new(
            "since",
            Kind::Text(""),
            "a revision, a time such as 2026-01-31T14:05:00Z, or a duration such as 10m",
        ),
        Flag::new("all", Kind::Bool(false), "list every key of a revision, not only the first 10"),
    ],
    usage_error: Code::BadArgs,
    action: Action::Run(run),
    ..Command::EMPTY
};

const LISTED_KEYS: usize = 10;
/// Below the limit of `RevisionTimes`.
const REVISIONS_PER_REQUEST: usize = 1000;

enum Since {
    Revision(i64),
    Time(Time),
    MicrosAgo(i64),
}

fn run(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let [prefix] =
        invocation.args.clone().try_into().map_err(|_| Exit::bad_args("changes takes one prefix"))?;
    let since = Since::parse(invocation.flags.text("since"))?;
    let session = Session::open(&mut invocation)?;
    let listed = if invocation.flags.bool("all") { usize::MAX } else { LISTED_KEYS };
    let is_json = match session.style.format {
        Format::Simple => false,
        Format::Json => true,
        format => return Err(format.unsupported()),
    };
    let prefix = Prefix::new(&session, &prefix);
    let until = prefix.header()?.revision;
    let mut after = since.revision(&prefix, until)?;
    let (mut is_first, mut result) = (true, Ok(()));
    let mut print = |events: &[Event]| {
        let revisions: Vec<&[Event]> = events.chunk_by(|a, b| revision_of(a) == revision_of(b)).collect();
        for revisions in revisions.chunks(REVISIONS_PER_REQUEST) {
            let numbers = revisions.iter().map(|events| revision_of(&events[0])).collect();
            let times = prefix.times(RevisionTimesRequest { revisions: numbers, ..Default::default() })?;
            let mut times = times.unwrap_or_default().times.into_iter();
            let mut out = String::new();
            if std::mem::take(&mut is_first) && !is_json {
                out += &row("REVISION", "TIME", "CHANGE", "KEY");
            }
            for events in revisions {
                let time = times.next().unwrap_or_default();
                out += &if is_json { as_json(events, time) } else { as_text(events, time, listed) };
            }
            write_out(out.as_bytes());
        }
        Ok(())
    };
    while let Replayed::CompactedAt(revision) = prefix.replay(after, until, Events::All, &mut print)? {
        note(&format!("the changes before revision {revision} are compacted, and are left out"));
        (after, result) = ((revision - 1).max(after + 1), Err(Exit::silent(Code::Incomplete)));
    }
    result
}

impl Since {
    fn parse(text: &str) -> Result<Since, Exit> {
        let since =
            match (text.parse::<i64>(), text.parse::<Time>(), text::parse_duration(text.as_bytes()).ok()) {
                (Ok(revision), ..) => (revision >= 0).then_some(Since::Revision(revision)),
                (_, Ok(time), _) => Some(Since::Time(time)),
                (.., nanos) => nanos.filter(|nanos| *nanos >= 0).map(|nanos| Since::MicrosAgo(nanos / 1000)),
            };
        since.ok_or_else(|| {
            Exit::bad_args(
                "--since needs a revision, a time such as 2026-01-31T14:05:00Z, or a duration such as 10m",
            )
        })
    }

    /// For a time, the list may begin a little early, but never late.
    fn revision(self, prefix: &Prefix<'_>, current: i64) -> Result<i64, Exit> {
        let time = match self {
            Since::Revision(revision) if revision > current => {
                return Err(Exit::error(format_args!("--since: the cluster is only at revision {current}")));
            }
            Since::Revision(revision) => return Ok(revision),
            Since::Time(time) => time,
            Since::MicrosAgo(micros) => Time(prefix.now()?.0.saturating_sub(micros)),
        };
        Ok(prefix.revisions_at(time)?.at_least)
    }
}

fn kind(event: &Event) -> &'static str {
    match (event.r#type(), &event.kv) {
        (EventType::Delete, _) => "deleted",
        (EventType::Put, Some(kv)) if kv.version == 1 => "created",
        (EventType::Put, _) => "updated",
    }
}

/// `None` for an unknown bound.
fn date(time_ms: i64) -> Option<String> {
    let date = DateTime::from_timestamp_millis(time_ms).filter(|_| time_ms != 0)?;
    Some(date.to_rfc3339_opts(SecondsFormat::Millis, true))
}

fn row(revision: &str, time: &str, change: &str, key: &str) -> String {
    format!("{revision:<10}  {time:<32}  {change:<7}  {key}\n")
}

/// The events of one revision.
fn as_text(events: &[Event], time: TimeBounds, listed: usize) -> String {
    let seconds = time.latest_ms.saturating_sub(time.earliest_ms) as f64 / 1000.0;
    let time = match (date(time.earliest_ms), date(time.latest_ms)) {
        (Some(earliest), Some(_)) => format!("{earliest} +{seconds:.1}s"),
        (Some(earliest), None) => format!("after {earliest}"),
        (None, Some(latest)) => format!("before {latest}"),
        (None, None) => "-".to_owned(),
    };
    let revision = revision_of(&events[0]).to_string();
    let (shown, rest) = events.split_at(listed.min(events.len()));
    let key = |event: &Event| event.kv.as_ref().map(|kv| printable(&kv.key)).unwrap_or_default();
    let mut out: String = shown.iter().map(|event| row(&revision, &time, kind(event), &key(event))).collect();
    for change in ["created", "updated", "deleted"] {
        let count = rest.iter().filter(|event| kind(event) == change).count();
        if count > 0 {
            out += &row(&revision, &time, change, &format!("... and {count} more"));
        }
    }
    out
}

fn as_json(events: &[Event], time: TimeBounds) -> String {
    let (earliest, latest) = (date(time.earliest_ms), date(time.latest_ms));
    let line = |event: &Event| {
        let kv = event.kv.as_ref()?;
        let change = json!({
            "revision": kv.mod_revision,
            "earliest": earliest,
            "latest": latest,
            "change": kind(event),
            "key": STANDARD.encode(&kv.key),
            "value_bytes": kv.value.len(),
            "lease": kv.lease,
        });
        Some(format!("{change}\n"))
    };
    events.iter().filter_map(line).collect()
}
