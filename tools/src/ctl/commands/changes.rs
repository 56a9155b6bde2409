//! The `changes` command: what happened below a prefix since a revision or a time.

use api::mvccpb::Event;
use api::mvccpb::event::EventType;
use base::text::parse_duration;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chrono::{DateTime, SecondsFormat};
use features::backup::{ChangeLog, Time};
use serde_json::json;
use server_base::admin_api::gravenpb::TimeBounds;
use server_base::kubernetes::{self, ManagedFields};

use super::get::decoding;
use super::history::{Events, Prefix, Replayed, backup_log, revision_of};
use crate::cli::{
    Code, Command, Exit, Flags, Format, Invocation, backup_flags, note, printable, switch, text_flag,
    write_out,
};
use crate::ctl::range::Extent;
use crate::ctl::session::Session;

pub(super) static CHANGES: Command = Command {
    usage: "changes <prefix> --since <revision|time|duration>",
    short: "Lists what changed below a prefix, and when",
    long: "Lists the keys that were created, updated and deleted after a revision or a time, oldest first.
A change was made within the shown period. A member of etcd knows no times.
With --backup-url, the changes that are compacted come from the continuous backup.

The exit code is 7 if some of the changes are compacted, and not in the backup.
",
    examples: "  {ctl} changes /registry/deployments/ --since 10m
  {ctl} changes /config/ --since 2026-01-31T14:05:00Z
  {ctl} changes /config/ --since 48211 -w json
  {ctl} changes /registry/deployments/shop/web --exact --decode --since 6h --backup-url s3://backups/graven",
    flags: &[
        text_flag("since", "a revision, a time such as 2026-01-31T14:05:00Z, or a duration such as 10m"),
        switch("all", "list every key of a revision, not only the first 10"),
        switch("exact", "take the argument as one key, not as a prefix"),
        switch("decode", "show the written values, and Kubernetes' objects as YAML"),
        switch("show-managed-fields", "with --decode, show managedFields in full"),
        backup_flags::URL,
        backup_flags::KEY_FILE,
        backup_flags::CA_FILE,
        backup_flags::HISTORY,
    ],
    usage_error: Code::BadArgs,
    ..Command::running(run)
};

const LISTED_KEYS: usize = 10;

pub(super) enum Since {
    Revision(i64),
    Time(Time),
    MicrosAgo(i64),
}

struct Printer {
    is_json: bool,
    /// The keys that are listed of each revision.
    listed: usize,
    /// `None` shows no values.
    decode: Option<ManagedFields>,
    has_header: bool,
}

fn run(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let [prefix] = invocation.arguments("changes takes one prefix")?;
    let since = Since::parse(invocation.flags.text("since"))?;
    backup_flags::require_url(&invocation.flags)?;
    let session = Session::open(&mut invocation)?;
    let flags = &invocation.flags;
    let mut printer = Printer::new(session.style.format, flags)?;
    let prefix =
        Prefix::new(&session, &prefix, if flags.bool("exact") { Extent::One } else { Extent::Prefix });
    let until = prefix.header()?.revision;
    let archive = flags.is_changed("backup-url").then(|| backup_flags::open(&invocation)).transpose()?;
    let log = archive.as_ref().map(|archive| backup_log(archive, &prefix)).transpose()?;
    let (mut after, mut result) = (since.revision(&prefix, log.as_ref(), until)?, Ok(()));
    loop {
        let replayed = prefix.replay(after, until, Events::All, |events| {
            after = events.last().map_or(after, revision_of);
            let revisions = prefix.by_revision(events)?.into_iter();
            write_out(revisions.map(|(events, time)| printer.format(events, time)).collect::<String>());
            Ok(())
        })?;
        let Replayed::CompactedAt(revision) = replayed else { return result };
        let compacted = (revision - 1).max(after + 1).min(until);
        let missing = match &log {
            Some(log) => printer.print_backup(&prefix, log, after, compacted)?,
            None => vec![format!(
                "the changes before revision {revision} are compacted, and are left out; --backup-url may have them"
            )],
        };
        for text in missing {
            note(&text);
            result = Err(Exit::silent(Code::Incomplete));
        }
        after = compacted;
    }
}

impl Printer {
    fn new(format: Format, flags: &Flags) -> Result<Printer, Exit> {
        format.check_simple_or_json()?;
        let decode = decoding(flags)?;
        let listed = if flags.bool("all") { usize::MAX } else { LISTED_KEYS };
        Ok(Printer { is_json: format == Format::Json, listed, decode, has_header: false })
    }

    /// Returns a note for each range of revisions that the backup lacks.
    fn print_backup(
        &mut self,
        prefix: &Prefix<'_>,
        log: &ChangeLog<'_>,
        after: i64,
        until: i64,
    ) -> Result<Vec<String>, Exit> {
        let gaps = log.read(after, until, &mut |events, period| {
            let events: Vec<Event> = events.iter().filter(|event| prefix.covers(event)).cloned().collect();
            let time =
                TimeBounds { earliest_ms: period.start().0 / 1000, latest_ms: period.end().0 / 1000 + 1 };
            if !events.is_empty() {
                write_out(self.format(&events, time));
            }
        });
        let describe = |(first, last)| {
            format!("revisions {first} to {last} are compacted and not in the backup, and are left out")
        };
        Ok(gaps.map_err(Exit::error)?.into_iter().map(|gap| describe(gap.into_inner())).collect())
    }

    /// The events of one revision.
    fn format(&mut self, events: &[Event], time: TimeBounds) -> String {
        if self.is_json {
            return as_json(events, time, self.decode);
        }
        let text = as_text(events, time, self.listed, self.decode);
        match std::mem::replace(&mut self.has_header, true) {
            true => text,
            false => row("REVISION", "TIME", "CHANGE", "KEY") + &text,
        }
    }
}

impl Since {
    pub(super) fn parse(text: &str) -> Result<Since, Exit> {
        let since = match (text.parse::<i64>(), text.parse::<Time>(), parse_duration(text.as_bytes()).ok()) {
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
    pub(super) fn revision(
        self,
        prefix: &Prefix<'_>,
        log: Option<&ChangeLog<'_>>,
        current: i64,
    ) -> Result<i64, Exit> {
        let time = match self {
            Since::Revision(revision) if revision > current => {
                return Err(Exit::error(format_args!("--since: the cluster is only at revision {current}")));
            }
            Since::Revision(revision) => return Ok(revision),
            Since::Time(time) => time,
            Since::MicrosAgo(micros) => Time(prefix.now()?.0.saturating_sub(micros)),
        };
        Ok(prefix.revisions_at(time)?.at_least.max(log.map_or(0, |log| log.revision_before(time))))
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
fn as_text(events: &[Event], time: TimeBounds, listed: usize, decode: Option<ManagedFields>) -> String {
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
    let mut out = String::new();
    for event in shown {
        out += &row(&revision, &time, kind(event), &key(event));
        if let (Some(managed_fields), EventType::Put, Some(kv)) = (decode, event.r#type(), &event.kv) {
            let value = match kubernetes::decode(&kv.value) {
                Ok(object) => object.to_yaml(managed_fields),
                Err(_) => printable(&kv.value),
            };
            out.extend(value.lines().flat_map(|line| ["    ", line, "\n"]));
        }
    }
    for change in ["created", "updated", "deleted"] {
        let count = rest.iter().filter(|event| kind(event) == change).count();
        if count > 0 {
            out += &row(&revision, &time, change, &format!("... and {count} more"));
        }
    }
    out
}

fn as_json(events: &[Event], time: TimeBounds, decode: Option<ManagedFields>) -> String {
    let (earliest, latest) = (date(time.earliest_ms), date(time.latest_ms));
    let line = |event: &Event| {
        let kv = event.kv.as_ref()?;
        let mut change = json!({
            "revision": kv.mod_revision,
            "earliest": earliest,
            "latest": latest,
            "change": kind(event),
            "key": STANDARD.encode(&kv.key),
            "value_bytes": kv.value.len(),
            "lease": kv.lease,
        });
        if decode.is_some() && event.r#type() == EventType::Put {
            match kubernetes::decode(&kv.value) {
                Ok(object) => change["object"] = object.tree().clone(),
                Err(_) => change["value"] = STANDARD.encode(&kv.value).into(),
            }
        }
        Some(format!("{change}\n"))
    };
    events.iter().filter_map(line).collect()
}
