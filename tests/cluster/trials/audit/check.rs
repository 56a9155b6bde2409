//! Compares audit logs with the history.
//!
//! Each applied write of a client must have a line with its revision, or lie in a reported gap. A write whose client got
//! no result may instead have a line with one of the codes that leave the outcome open. Gaps excuse only calls that were
//! in flight at that member at that time, and a gap with a count excuses only that many.

use std::collections::{BTreeMap, HashSet};
use std::time::{Duration, SystemTime};

use anyhow::{Context, bail, ensure};
use serde_json::Value;

use crate::history::{Call, Change, EMPTY, History, Op, Outcome, Timestamp};

/// The collector puts this line where it has rotated a file.
pub(super) const ROTATED: &str = r#"{"event":"rotated"}"#;

/// After these, the manual says, a write may have been applied.
const OPEN_RESULTS: [&str; 5] = ["Canceled", "DeadlineExceeded", "Unavailable", "Unknown", "Internal"];
/// The history and the lines have different clocks.
const CLOCK_TOLERANCE: Duration = Duration::from_millis(20);
/// A member may end a call this long after its client has given up.
const MAX_LATE_END: Duration = Duration::from_secs(10);

/// A call's line.
struct Line {
    at: Timestamp,
    fields: Value,
}

/// A time in which lines may be missing.
struct Gap {
    from: Timestamp,
    to: Timestamp,
    /// The calls that it can still excuse.
    room: u64,
}

/// One member's audit log. A line is removed once it has accounted for a write.
#[derive(Default)]
struct Log {
    /// By revision; those without one are under 0.
    lines: BTreeMap<i64, Vec<Line>>,
    gaps: Vec<Gap>,
}

/// The member's own log may be in the same text.
fn is_of_member_log(fields: &Value) -> bool {
    fields.get("level").is_some()
}

impl Log {
    fn parse(text: &str, began: SystemTime) -> anyhow::Result<Log> {
        let mut log = Log::default();
        // The times of the last line, and of the last line before the last rotation.
        let (mut last, mut rotated) = (Timestamp::ZERO, None);
        let mut is_running = false;
        // Only a crash or another program may cut a line.
        let mut cut_line = None;
        for text in text.lines().filter(|line| !line.is_empty()) {
            let Ok(fields) = serde_json::from_str::<Value>(text) else {
                cut_line = Some(text);
                continue;
            };
            if text == ROTATED {
                rotated = Some(last);
            }
            if text == ROTATED || is_of_member_log(&fields) {
                continue;
            }
            let time = chrono::DateTime::parse_from_rfc3339(fields["ts"].as_str().context("no time")?)?;
            let at = SystemTime::from(time).duration_since(began).unwrap_or_default();
            let event = fields["event"].as_str();
            ensure!(is_running || event == Some("start"), "VIOLATION of Framed: no start precedes {text}");
            let unknown_loss = match event {
                Some("start") if is_running => Some(last),
                // The member notices a truncation only before its next write.
                Some("gap") if fields["reason"] == "truncated" => Some(rotated.unwrap_or(last)),
                Some("gap") if fields["reason"].is_string() => Some(last),
                _ => None,
            };
            if let Some(from) = unknown_loss {
                log.gaps.push(Gap { from, to: at, room: u64::MAX });
                cut_line = None;
            } else if let Some(room) = fields["dropped"].as_u64() {
                log.gaps.push(Gap { from: last, to: at, room });
            }
            if event.is_some_and(|event| event != "gap") {
                ensure!(cut_line.is_none(), "VIOLATION of Whole: {:.300}", cut_line.unwrap_or_default());
            }
            is_running = event != Some("stop");
            last = at;
            if event.is_none() {
                let revision = fields["revision"].as_i64().unwrap_or(0);
                log.lines.entry(revision).or_default().push(Line { at, fields });
            }
        }
        if is_running {
            log.gaps.push(Gap { from: last, to: Timestamp::MAX / 2, room: u64::MAX });
        }
        Ok(log)
    }

    fn take_line(&mut self, revision: i64, matches: impl Fn(&Line) -> bool) -> bool {
        let Some(lines) = self.lines.get_mut(&revision) else { return false };
        lines.iter().position(matches).map(|at| lines.remove(at)).is_some()
    }

    fn take_from_gap(&mut self, began: Timestamp, ended: Timestamp) -> bool {
        let overlaps = |gap: &Gap| began <= gap.to + CLOCK_TOLERANCE && gap.from <= ended + CLOCK_TOLERANCE;
        // A gap without a count comes first, so that the others keep their room.
        let gaps = self.gaps.iter_mut().filter(|gap| gap.room > 0 && overlaps(gap));
        gaps.min_by_key(|gap| gap.room < u64::MAX / 2).map(|gap| gap.room -= 1).is_some()
    }
}

impl Line {
    fn writes(&self, change: &Change) -> bool {
        let op = if change.deletes { "delete" } else { "put" };
        let covers = |logged: &Value| {
            let key = logged["key"].as_str().unwrap_or_default().as_bytes();
            // All ranges of the traffic are prefixes.
            let is_range = logged.get("range_end").or(logged.get("range_end_base64")).is_some();
            logged["op"] == op && if is_range { change.kv.key.starts_with(key) } else { change.kv.key == key }
        };
        self.fields["keys"].as_array().is_some_and(|keys| keys.iter().any(covers))
    }
}

fn could_write(call: &Call, change: &Change) -> bool {
    call.request.then.iter().chain(&call.request.otherwise).any(|op| match op {
        Op::Put { key, value, .. } => !change.deletes && *key == change.kv.key && *value == change.kv.value,
        Op::Delete(keys) => change.deletes && keys.contains(&change.kv.key),
        Op::Get { .. } => false,
    })
}

/// How the applied writes are accounted for.
#[derive(Default)]
pub(crate) struct Summary {
    with_revision: usize,
    with_open_result: usize,
    in_gaps: usize,
}

impl std::fmt::Display for Summary {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { with_revision, with_open_result, in_gaps } = self;
        write!(
            out,
            "audit log: {with_revision} writes with their revision, {with_open_result} with an open result, "
        )?;
        write!(out, "{in_gaps} in gaps")
    }
}

/// `texts` has the audit log of each member. The history must have passed its own checks.
pub(crate) fn writes(history: &History, texts: &[String]) -> anyhow::Result<Summary> {
    let began = history.began.context("the history has no time")?;
    let parse =
        |(n, text): (usize, &String)| Log::parse(text, began).with_context(|| format!("the log of m{n}"));
    let mut logs = texts.iter().enumerate().map(parse).collect::<anyhow::Result<Vec<_>>>()?;
    let mut summary = Summary::default();
    let mut unacknowledged: BTreeMap<i64, &[Change]> =
        (EMPTY + 1..).zip(history.log.iter().map(|c| &c[..])).collect();
    // The member, the times and the description of each acknowledged write without a line.
    let mut missing = Vec::new();
    for call in &history.calls {
        let Some(revision) = call.written().map(|response| response.revision) else { continue };
        let changes = unacknowledged.remove(&revision).context("a revision has two writers")?;
        let is_own =
            |line: &Line| line.fields["result"] == "OK" && changes.iter().all(|change| line.writes(change));
        if logs[call.member].take_line(revision, is_own) {
            summary.with_revision += 1;
        } else {
            missing.push((call.ended, call.began, call.member, format!("the write of revision {revision}")));
        }
    }
    for call in &history.lease_calls {
        let is_own = |line: &Line| line.fields["method"] == call.method && line.fields["result"] == "OK";
        if logs[call.member].take_line(call.revision, is_own) {
            summary.with_revision += 1;
        } else {
            missing.push((
                call.ended,
                call.began,
                call.member,
                format!("{} at {}", call.method, call.revision),
            ));
        }
    }
    // In this order, the first gap that fits is the best one.
    missing.sort();
    for (ended, began, n, what) in missing {
        let is_excused = logs[n].take_from_gap(began, ended);
        ensure!(
            is_excused,
            "VIOLATION of Logged: {what} at m{n}, after {ended:?}, has no line and is in no gap"
        );
        summary.in_gaps += 1;
    }
    let open: Vec<_> = history.calls.iter().filter(|call| matches!(call.outcome, Outcome::Unknown)).collect();
    for (revision, changes) in unacknowledged {
        // Without such a call it is the end of a lease or a key of the lock.
        let writers =
            open.iter().copied().filter(|call| changes.iter().all(|change| could_write(call, change)));
        let writers: Vec<_> = writers.collect();
        if !writers.is_empty() {
            account_for_unacknowledged(revision, changes, &writers, &mut logs, &mut summary)?;
        }
    }
    ensure!(summary.with_revision > 0, "no write has a line");
    Ok(summary)
}

/// One of `writers` has made these changes.
fn account_for_unacknowledged(
    revision: i64,
    changes: &[Change],
    writers: &[&Call],
    logs: &mut [Log],
    summary: &mut Summary,
) -> anyhow::Result<()> {
    let has_keys = |line: &Line| changes.iter().all(|change| line.writes(change));
    let is_open = |line: &Line, call: &Call| {
        let has_code = OPEN_RESULTS.iter().any(|code| line.fields["result"] == *code);
        has_code && has_keys(line) && call.began <= line.at + CLOCK_TOLERANCE
    };
    // Several deletes can have the same effect, so a line or a gap is not used up here.
    let has_open_line =
        |log: &Log, call: &Call| log.lines.get(&0).is_some_and(|all| all.iter().any(|l| is_open(l, call)));
    let is_in_gap = |log: &Log, call: &Call| {
        log.gaps
            .iter()
            .any(|gap| call.began <= gap.to + CLOCK_TOLERANCE && gap.from <= call.ended + MAX_LATE_END)
    };
    if writers.iter().any(|call| logs[call.member].take_line(revision, has_keys)) {
        summary.with_revision += 1;
    } else if writers.iter().any(|call| has_open_line(&logs[call.member], call)) {
        summary.with_open_result += 1;
    } else if writers.iter().any(|call| is_in_gap(&logs[call.member], call)) {
        summary.in_gaps += 1;
    } else {
        let key = &changes[0].kv.key;
        bail!(
            "VIOLATION of Logged: the failed write of {key:?} at revision {revision} has no line that allows for it"
        );
    }
    Ok(())
}

/// The events of a log, latest first.
fn events(text: &str) -> impl Iterator<Item = Value> {
    let lines = text.lines().rev().filter(|line| line.contains("\"event\":") && *line != ROTATED);
    lines.flat_map(serde_json::from_str::<Value>).filter(|fields| !is_of_member_log(fields))
}

/// For a member that has stopped in an orderly way.
pub(super) fn ends_with_stop(text: &str) -> anyhow::Result<()> {
    let last = events(text).next().unwrap_or_default();
    ensure!(last["event"] == "stop", "VIOLATION of Framed: the last event after a stop is {last}");
    Ok(())
}

/// The gaps of the current run must add up to the metric, once the destination works.
pub(super) fn counts_drops(text: &str, metric: u64) -> anyhow::Result<()> {
    let current = events(text).take_while(|fields| fields["event"] != "start");
    let marked: u64 = current.filter_map(|fields| fields["dropped"].as_u64()).sum();
    ensure!(marked == metric, "VIOLATION of Counted: the gaps have {marked} of {metric} dropped lines");
    Ok(())
}

/// No output may have one of `secrets`, or the value of a put.
pub(crate) fn secrets<'o>(
    history: &History,
    secrets: &[String],
    outputs: impl IntoIterator<Item = &'o String>,
) -> anyhow::Result<()> {
    /// Each value repeats this many hexadecimal digits.
    const DIGITS: usize = 16;
    let ops = history.calls.iter().flat_map(|call| call.request.then.iter().chain(&call.request.otherwise));
    let values = ops.filter_map(|op| if let Op::Put { value, .. } = op { value.get(..DIGITS) } else { None });
    let values: HashSet<&[u8]> = values.collect();
    for line in outputs.into_iter().flat_map(|output| output.lines()) {
        let numbers = line.as_bytes().split(|byte| !byte.is_ascii_hexdigit());
        let has_value =
            numbers.flat_map(|number| number.windows(DIGITS)).any(|digits| values.contains(digits));
        let has_secret = secrets.iter().any(|secret| line.contains(secret));
        ensure!(!has_value && !has_secret, "VIOLATION of Secret: {line:.300}");
    }
    Ok(())
}
