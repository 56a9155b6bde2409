//! What a member has gone through, and what it has logged. Any log line counts, except those that are known as routine.

use server_base::admin_api::gravenpb::RecordedEvent;
use server_base::admin_api::gravenpb::finding::Severity::Warning;

use super::log_code::LogCode;
use super::{MILD, Rank, Symptom, Timeline};
use crate::diagnosis::words::{is_among, millis, time_of_day};

/// A member that starts finds its peers and a leader within this time.
const START_MS: i64 = 20_000;
/// Ends of the process that are at most this far apart are one symptom, which goes on for as long after the last.
const LOOP_MS: i64 = 5 * 60 * 1000;
/// An upgrade that is rolled back restarts a member twice.
const MANY_STOPS: usize = 3;
/// A member merges repeats that are closer than this.
const REPEAT_MS: i64 = 60_000;
/// The first three are failures.
const ENDS: [(&str, &str); 5] = [
    ("crash", "was killed or lost its power or disk"),
    ("fatal", "stopped with an error"),
    ("failed-start", "failed to start"),
    ("stop", "was stopped"),
    ("end", "ended for an unknown reason"),
];
/// What fails below gRPC: the source of the event, the count from which it is a symptom, its code and its text.
const REFUSALS: [(&str, u64, &str, &str); 3] = [
    ("Connection Closed", 4, "clients-disconnected", "the member closed a connection"),
    ("Connection Full", 1, "stream-limit", "--max-concurrent-streams was reached by a connection"),
    ("HTTP NotFound", 10, "unknown-path", "HTTP 404 was the response to a request"),
];

pub(super) fn starts(timeline: &Timeline<'_>) -> Vec<i64> {
    let starts = timeline.record.events.iter().filter(|event| event.kind == "start");
    starts.map(|event| timeline.time(event.time_ms)).collect()
}

/// Whether any start would have caused it.
pub(super) fn is_part_of_a_start(symptom: &Symptom, starts: &[i64]) -> bool {
    let is_expected = match symptom.code {
        "election" | "leader-lost" => true,
        _ if symptom.peer.is_some() => !symptom.is_ongoing && symptom.last_ms - symptom.since_ms <= START_MS,
        "member-complains" | "cluster-changed" => symptom.is_usual_at_starts,
        _ => symptom.weight < MILD,
    };
    let is_near = |time: i64| starts.iter().any(|start| (time - start).abs() <= START_MS);
    is_expected && is_near(symptom.since_ms) && is_near(symptom.last_ms)
}

/// A member does not know when it ended while it was idle, but its peers have missed it since then.
pub(super) fn date_ends(all: &mut [Symptom]) {
    let outages = all.iter().filter(|one| one.code == "peer-unreachable");
    let outages: Vec<_> = outages.map(|one| (one.peer, one.since_ms..=one.last_ms + START_MS)).collect();
    for end in all.iter_mut().filter(|one| ["member-crashed", "member-restarted"].contains(&one.code)) {
        let own = outages.iter().filter(|(peer, _)| peer.as_ref() == end.members.first());
        let starts = own.filter(|(_, times)| times.contains(&end.since_ms)).map(|(_, times)| *times.start());
        end.since_ms =
            starts.max().filter(|since| end.since_ms - since > START_MS / 2).unwrap_or(end.since_ms);
    }
}

pub(super) fn symptoms(timeline: &Timeline<'_>, all: &[Timeline<'_>]) -> Vec<Symptom> {
    let is_end = |event: &&RecordedEvent| ENDS.iter().any(|(kind, _)| *kind == event.kind);
    let ends: Vec<_> = timeline.record.events.iter().filter(is_end).collect();
    let loops = ends.chunk_by(|one, next| times(timeline, next).0 - times(timeline, one).1 <= LOOP_MS);
    let events = timeline.record.events.iter().filter(|event| !is_earlier_election(timeline, event, all));
    let others = events.filter_map(|event| other(timeline, event));
    loops.map(|ends| restarts(timeline, ends)).chain(others).collect()
}

/// Whether the member has only learned of a leader and a term that some member knew before.
fn is_earlier_election(timeline: &Timeline<'_>, event: &RecordedEvent, all: &[Timeline<'_>]) -> bool {
    let knew = |other: &Timeline<'_>| {
        let mut same = other.record.events.iter().filter(|one| one.text == event.text);
        same.any(|one| other.time(one.time_ms) + START_MS / 4 < timeline.time(event.time_ms))
    };
    event.kind == "election" && !event.source.is_empty() && all.iter().any(knew)
}

/// Whether the event closely follows a start, and the record has no end before it.
fn is_first_run(timeline: &Timeline<'_>, event: &RecordedEvent) -> bool {
    let has = |kind: &str| {
        timeline.record.events.iter().any(|one| one.kind == kind && one.time_ms <= event.time_ms)
    };
    let is_near = |start: &i64| (0..=START_MS / 2).contains(&(timeline.time(event.time_ms) - start));
    starts(timeline).iter().any(is_near) && !ENDS.iter().any(|(kind, _)| has(kind))
}

fn times(timeline: &Timeline<'_>, event: &RecordedEvent) -> (i64, i64) {
    let last_ms = timeline.time(event.last_ms.max(event.time_ms));
    // Of an idle member's crash, only the next start is known.
    (if ["crash", "end"].contains(&&*event.kind) { last_ms } else { timeline.time(event.time_ms) }, last_ms)
}

/// `ends` is not empty.
fn restarts(timeline: &Timeline<'_>, ends: &[&RecordedEvent]) -> Symptom {
    let count = |kind: &str| ends.iter().filter(|event| event.kind == kind).count() as u64;
    let kinds = ENDS.iter().filter(|(kind, _)| count(kind) > 0);
    let parts = kinds.map(|(kind, verb)| format!("{verb}{}", how_often(count(kind))));
    let mut text = format!("the process {}", parts.collect::<Vec<_>>().join(", "));
    // Members share a symptom only if they ended alike.
    let subject = text.clone();
    let reasons = ends.iter().map(|event| &event.text).chain(ends.iter().map(|event| &event.detail));
    if let Some(reason) = reasons.rev().find(|reason| !reason.is_empty()) {
        text += &format!(" ({reason})");
    }
    let since_ms = times(timeline, ends[0]).0;
    let end_ms = ends.iter().map(|event| times(timeline, event).1).max().unwrap_or(since_ms);
    let last_ms = starts(timeline).into_iter().filter(|start| *start >= end_ms).min().unwrap_or(end_ms);
    let down_ms = last_ms.abs_diff(timeline.time(ends[ends.len() - 1].time_ms)).max(1000);
    if ends.len() == 1 {
        text += &format!(", and started again within {}", millis(down_ms));
    }
    let failures: u64 = ENDS[..3].iter().map(|(kind, _)| count(kind)).sum();
    let is_loop = failures > 1 || ends.len() >= MANY_STOPS;
    let code = if failures > 0 { "member-crashed" } else { "member-restarted" };
    let mut symptom = timeline.symptom(Rank::Event, code, text, (since_ms, last_ms));
    (symptom.subject, symptom.size) = (subject, down_ms as f64);
    // A failure leads its finding, also if the next start changed a setting. A stop does not.
    symptom.weight = if failures > 0 { 2.0 } else { 0.9 };
    if is_loop && timeline.now_ms - last_ms <= LOOP_MS {
        symptom.severity = Warning;
    }
    symptom
}

fn other(timeline: &Timeline<'_>, event: &RecordedEvent) -> Option<Symptom> {
    let RecordedEvent { kind, source, text, detail, count, .. } = event;
    let (log_code, caller) = LogCode::of(event);
    let active_alarms = detail.strip_prefix("active=");
    let has_no_space = active_alarms.is_some_and(|names| names.split(',').any(|name| name == "NOSPACE"));
    let is_log_line = ["warning", "error"].contains(&kind.as_str());
    let shown = if is_log_line { error_among(detail) } else { detail.replace(": ", " ") };
    let is_shown =
        !shown.is_empty() && (!is_among(kind, "change call") || source == "auth" || source == "limits");
    let shown = if is_shown { format!(" ({shown})") } else { String::new() };
    let times = times(timeline, event);
    let (rank, code, words) = match kind.as_str() {
        "setting" => {
            (Rank::Event, "setting-changed", format!("a start changed --{}", source.trim_start_matches('-')))
        }
        "change" if source == "alarms" && has_no_space => {
            (Rank::Event, "quota-exceeded", "the NOSPACE alarm was raised, which stops writes".to_owned())
        }
        "change" if source == "alarms" && active_alarms == Some("") => {
            (Rank::Context, "cluster-changed", "the alarms were disarmed".to_owned())
        }
        "change" if source == "auth" => {
            (Rank::Event, "cluster-changed", format!("users, roles or authentication changed ({text})"))
        }
        "change" => (Rank::Event, "cluster-changed", format!("the cluster's {source} changed: {text}")),
        "call" => {
            let (.., code, words) = REFUSALS.iter().find(|row| row.0 == source && *count >= row.1)?;
            (Rank::Clients, *code, format!("{words} from {detail}"))
        }
        "clock" => (Rank::Event, "clock-jumped", text.clone()),
        "election" if source.is_empty() => (Rank::Complaint, "leader-lost", "the leader was lost".to_owned()),
        "election" => {
            let text = format!("after an election at {}, {text}", time_of_day(times.0));
            let symptom = timeline.symptom(Rank::Complaint, "election", text, times);
            // Of several elections, the last one is shown.
            let (subject, calls) = (kind.clone(), kind.clone());
            return Some(Symptom { subject, calls, size: times.0 as f64, ..symptom });
        }
        "warning" | "error" if log_code == LogCode::Routine => return None,
        "warning" | "error" => {
            let line = match text.as_str() {
                "" => format!("a line at {caller} (only root may read it)"),
                text => format!("\"{text}\""),
            };
            let rank = if log_code == LogCode::SlowRequest { Rank::Context } else { Rank::Complaint };
            (rank, "member-complains", format!("the log has {line}"))
        }
        _ => return None,
    };
    // The repeats may outlast the trouble beside which they are quoted.
    let period = match times.1.abs_diff(times.0) {
        0..1000 => String::new(),
        length_ms => format!(" in {}", millis(length_ms)),
    };
    let mut symptom =
        timeline.symptom(rank, code, format!("{words}{}{period}{shown}", how_often(*count)), times);
    if kind == "change" && source == "limits" {
        symptom.remedy =
            "`gravenctl limit list` shows the limits in force. One that was set with --for expires.";
    }
    let is_detail_omitted = is_log_line || (kind == "change" && source == "members");
    symptom.evidence = (is_detail_omitted && !detail.is_empty()).then(|| format!("{text}: {detail}"));
    symptom.subject = if is_log_line { words } else { words + &shown };
    symptom.calls = if kind == "call" { String::new() } else { source.clone() };
    symptom.is_usual_at_starts = match (kind.as_str(), source.as_str()) {
        // A new cluster gets its users and limits, but a restart does not change them.
        ("change", "auth" | "limits") => is_first_run(timeline, event),
        ("change", _) => source == "version",
        _ => log_code == LogCode::Starting,
    };
    symptom.size = *count as f64;
    let is_recent = timeline.now_ms - times.1 <= REPEAT_MS;
    // A line that has missed two of its repeats has ended.
    let interval_ms = times.1.abs_diff(times.0).checked_div(count.saturating_sub(1));
    symptom.is_ongoing = (is_log_line || kind == "call")
        && interval_ms.is_some_and(|ms| timeline.now_ms.abs_diff(times.1) <= 2 * ms);
    if kind == "error" && is_recent {
        symptom.severity = Warning;
    }
    Some(symptom)
}

/// The value of `error` among the fields of a log line, as in `id="7" error="EOF"`.
fn error_among(fields: &str) -> String {
    let rest = fields.split_once("error=\"").map_or("", |(_, rest)| rest).replace("\\\"", "'");
    rest.split('"').next().unwrap_or_default().to_owned()
}

pub(super) fn how_often(count: u64) -> String {
    if count > 1 { format!(" {} times", base::text::count(count)) } else { String::new() }
}
