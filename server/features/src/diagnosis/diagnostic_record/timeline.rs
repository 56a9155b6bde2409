//! One member's record, with times on a clock that all members share.
//!
//! The calls that the members have sampled at the time of a symptom show the client behind it.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use server_base::admin_api::gravenpb::recorded_series::Kind;
use server_base::admin_api::gravenpb::{ClientName, RecordedLoad, RecordedMember, RecordedSeries};

use super::events::how_often;
use super::{GAP_MS, Rank, Symptom};
use crate::diagnosis::words::{client, is_among, under};

/// More than a member sends.
const MAX_STEPS: usize = 1000;
const MAX_AGE_MS: i64 = 30 * 24 * 3600 * 1000;
/// Includes the time until an idle peer records the connection.
const CONNECT_MS: i64 = 15_000;
/// As in the order of `gravenctl top`.
const BYTES_PER_REQUEST: f64 = 4096.0;
/// A load is compared with this many steps before it.
const EARLIER_STEPS: usize = 24;

#[derive(Clone, Copy)]
pub(crate) struct Timeline<'a> {
    pub(crate) record: &'a RecordedMember,
    pub(crate) now_ms: i64,
}

/// A step in which a series has a value. That of a count is its rate per second.
#[derive(Clone, Copy)]
pub(crate) struct Point {
    pub(crate) step: usize,
    pub(crate) value: f64,
}

impl<'a> Timeline<'a> {
    /// Converts from the member's clock.
    pub(super) fn time(&self, own_ms: i64) -> i64 {
        self.now_ms - self.record.now_ms.saturating_sub(own_ms).clamp(0, MAX_AGE_MS)
    }

    pub(super) fn step_ms(&self) -> i64 {
        self.record.step_ms.clamp(1, MAX_AGE_MS as u64) as i64
    }

    pub(crate) fn start_of(&self, step: usize) -> i64 {
        self.time(self.record.start_ms.saturating_add(step.min(MAX_STEPS) as i64 * self.step_ms()))
    }

    fn step_at(&self, time_ms: i64) -> usize {
        ((time_ms - self.start_of(0)).max(0) / self.step_ms()) as usize
    }

    /// Whether the member ran around that time, and long enough to be connected.
    pub(super) fn ran_at(&self, time_ms: i64) -> bool {
        let steps = self.step_at(time_ms - CONNECT_MS)..=self.step_at(time_ms + self.step_ms());
        let Some((_, complete)) = self.record.recorded_ms.split_last() else { return false };
        steps.filter_map(|step| complete.get(step)).all(|ms| ms.saturating_add(1000) >= self.record.step_ms)
    }

    /// One for each label.
    pub(super) fn series(&self, name: &'a str) -> impl Iterator<Item = &'a RecordedSeries> + use<'a> {
        self.record.series.iter().filter(move |series| series.name == name)
    }

    pub(super) fn points(&self, series: &RecordedSeries) -> Vec<Point> {
        let has_value = |step: usize| {
            self.record.recorded_ms.get(step).is_some_and(|ms| *ms > 0)
                && (series.kind() != Kind::Latency || series.counts.get(step).is_some_and(|count| *count > 0))
        };
        let scale = if series.kind() == Kind::Count { 1000.0 / self.step_ms() as f64 } else { 1.0 };
        let steps = series.values.iter().take(MAX_STEPS).enumerate().filter(|(step, _)| has_value(*step));
        steps.map(|(step, value)| Point { step, value: *value as f64 * scale }).collect()
    }

    /// Of a series without labels.
    pub(crate) fn points_of(&self, name: &'a str) -> Vec<Point> {
        self.series(name).next().map(|series| self.points(series)).unwrap_or_default()
    }

    /// Of a count in this period and one step on each side, because the members' steps do not end together.
    pub(super) fn sum(&self, name: &'a str, label: &str, (since_ms, last_ms): (i64, i64)) -> f64 {
        let steps = self.step_at(since_ms).saturating_sub(1)..=self.step_at(last_ms).min(MAX_STEPS);
        let Some(series) = self.series(name).find(|series| series.label == label) else { return 0.0 };
        steps.filter_map(|step| series.values.get(step)).map(|count| *count as f64).sum()
    }

    pub(crate) fn loads(
        &self,
        steps: RangeInclusive<usize>,
    ) -> impl Iterator<Item = &'a RecordedLoad> + use<'a> {
        self.record.loads.iter().filter(move |load| steps.contains(&(load.step as usize)))
    }

    /// A note that has ended.
    pub(super) fn symptom(&self, rank: Rank, code: &'static str, text: String, times: (i64, i64)) -> Symptom {
        let (subject, members, (since_ms, last_ms)) = (text.clone(), vec![self.record.id], times);
        Symptom { rank, code, subject, weight: 1.0, text, members, since_ms, last_ms, ..Symptom::default() }
    }

    /// Adds the requests a second of each load: before this period, and its reads and writes within it.
    fn add_rates(&self, (since_ms, last_ms): (i64, i64), counted: Counted, rates: &mut Rates<'a>) {
        let (first, last) = (self.step_at(since_ms), self.step_at(since_ms.max(last_ms - 1)));
        let seconds = self.step_ms() as f64 / 1000.0;
        let earlier = first.saturating_sub(EARLIER_STEPS)..first;
        let recorded =
            earlier.clone().filter(|step| self.record.recorded_ms.get(*step) > Some(&0)).count().max(1);
        for load in self.loads(earlier.start..=last) {
            let sums = load.sums.unwrap_or_default();
            let weight = |count: u64, bytes: u64| (count as f64 + bytes as f64 / BYTES_PER_REQUEST) / seconds;
            let reads = if counted == Counted::Writes { 0.0 } else { weight(sums.reads, sums.read_bytes) };
            let writes = weight(sums.writes, sums.write_bytes);
            let key = (&load.prefix[..], load.client.as_ref().map(client_name));
            let [before, read, written] = rates.entry(key).or_default();
            if (load.step as usize) < first {
                *before += (reads + writes) / recorded as f64;
            } else {
                *read += reads / (last - first + 1) as f64;
                *written += writes / (last - first + 1) as f64;
            }
        }
    }
}

/// By prefix and client.
type Rates<'a> = BTreeMap<(&'a [u8], Option<String>), [f64; 3]>;

/// The client and prefix whose load has grown most in this period, if it has at least doubled: by how many requests a
/// second, and in words. A load that only moves to another member is not new.
pub(crate) fn new_load(
    timelines: &[Timeline<'_>],
    period: (i64, i64),
    counted: Counted,
) -> Option<(f64, String)> {
    // Just after the start of the cluster, every load would be new.
    timelines.iter().find(|own| own.ran_at(period.0))?;
    let mut rates = Rates::new();
    timelines.iter().for_each(|timeline| timeline.add_rates(period, counted, &mut rates));
    let new = rates.into_iter().filter(|(_, [before, read, written])| read + written > 2.0 * before);
    let growth = |[before, read, written]: [f64; 3]| read + written - before;
    let ((prefix, name), rates) = new.max_by(|one, other| growth(one.1).total_cmp(&growth(other.1)))?;
    let (name, verb) = (name.unwrap_or_default(), if rates[1] > rates[2] { "reads" } else { "writes" });
    let change = if rates[0] > 0.0 { "heavier" } else { "new" };
    let text = format!("{change} {verb} by {}{}", client(&name), under(prefix));
    (!name.is_empty() || !prefix.is_empty()).then(|| (growth(rates), text))
}

/// Which requests make up a load.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Counted {
    All,
    Writes,
}

/// As in `LoadFacts`.
pub fn client_name(ClientName { address, user }: &ClientName) -> String {
    if user.is_empty() { address.clone() } else { format!("{user} at {address}") }
}

/// A member records a change up to one step after the call that made it.
const LEAD_MS: i64 = 7000;

/// Series and sources of changes, and the methods that can cause them.
const CAUSED_BY: [(&str, &str); 9] = [
    (
        "auth",
        "AuthEnable AuthDisable UserAdd UserDelete UserChangePassword UserGrantRole UserRevokeRole RoleAdd RoleDelete \
         RoleGrantPermission RoleRevokePermission",
    ),
    ("members", "MemberAdd MemberRemove MemberUpdate MemberPromote"),
    ("election leader_changes", "MoveLeader"),
    ("keys-deleted", "DeleteRange LeaseRevoke"),
    ("leases leases_granted", "LeaseGrant"),
    ("watchers", "Watch"),
    ("lock_waiters", "Lock"),
    ("sent_bytes", "Snapshot"),
    ("compacted_revisions", "Compact"),
];
/// These also result from calls that are not sampled.
const WITH_OTHER_CAUSES: &str = "keys-deleted sent_bytes";

/// A failure of requests that a call or a start can lead to.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Failure {
    Compacted,
    LeaseNotFound,
    FutureRevision,
    Unavailable,
}

impl Failure {
    /// The stored record has the errors of sampled calls and of log lines only as etcd's texts, which a symptom quotes.
    fn quoted_in(text: &str) -> Option<Failure> {
        let errors = [
            ("compacted", Failure::Compacted),
            ("lease not found", Failure::LeaseNotFound),
            ("future revision", Failure::FutureRevision),
        ];
        errors.into_iter().find_map(|(words, failure)| text.contains(words).then_some(failure))
    }
}

/// A call or a start that can lead to the symptom, and first happened when that began.
pub(crate) fn trigger(timeline: &Timeline<'_>, symptom: &Symptom) -> Option<String> {
    // The methods or kinds of events that can lead to the failure.
    let names = match symptom.failure.or_else(|| Failure::quoted_in(&symptom.text))? {
        Failure::Compacted => "Compact",
        Failure::LeaseNotFound => "LeaseRevoke",
        Failure::FutureRevision => "start",
        Failure::Unavailable => "Defragment MoveLeader",
    };
    timeline.record.events.iter().rev().find_map(|event| {
        let name = event.source.strip_suffix(" OK").unwrap_or(&event.kind);
        let is_near = (-GAP_MS..=LEAD_MS).contains(&(timeline.time(event.time_ms) - symptom.since_ms));
        (is_near && is_among(name, names)).then(|| match name {
            "start" => "a member started".to_owned(),
            _ => format!("{name} was called{}, from {}", how_often(event.count), event.detail),
        })
    })
}

/// Words to append to a symptom, or none. `subject` is a method and its result, or is in [`CAUSED_BY`].
///
/// `some from` says that there were other clients too. `with METHOD from` names a call that can have this effect. Deleted
/// keys name a client only if no other client, transaction or expired lease is seen to have deleted any. Slow ranges
/// name one only if it sent all sampled ones.
pub(crate) fn sender(timelines: &[Timeline<'_>], subject: &str, (since_ms, last_ms): (i64, i64)) -> String {
    let methods = CAUSED_BY.iter().find(|row| is_among(subject, row.0)).map_or("", |row| row.1);
    let (mut calls, mut has_other_results) = (Vec::new(), false);
    for timeline in timelines {
        for event in timeline.record.events.iter().filter(|event| event.kind == "call") {
            let method = event.source.strip_suffix(" OK").filter(|method| is_among(method, methods));
            let (first, last) = (timeline.time(event.time_ms), timeline.time(event.last_ms));
            if first > last_ms || last < since_ms - LEAD_MS {
                continue;
            }
            if method.is_some() || event.source == subject {
                calls.push((first >= since_ms - LEAD_MS, event.count, first, method, &event.detail));
            } else {
                has_other_results |=
                    subject.strip_suffix("OK").is_some_and(|own| event.source.starts_with(own));
            }
        }
    }
    let Some(&(is_new, _, _, method, text)) = calls.iter().max() else { return String::new() };
    let has_other_causes = has_other_results || is_among(subject, WITH_OTHER_CAUSES);
    let is_only_one = calls.iter().all(|call| call.4 == text);
    let is_alone = !has_other_causes && is_only_one;
    let sums = |name, label| timelines.iter().map(move |own| own.sum(name, label, (since_ms, last_ms)));
    let total = |name, label| sums(name, label).sum::<f64>();
    // Every member applies each deletion, but only one receives its request.
    let has_more = sums("deletes", "").any(|applied| applied > total("requests", "DeleteRange"));
    let have_others_deleted = total("leases_expired", "") > 0.0 || has_more && total("requests", "Txn") > 0.0;
    let text = text.replace('`', "'");
    match method {
        _ if subject == "keys-deleted" && (have_others_deleted || !is_only_one) => String::new(),
        _ if subject == "Range Slow" && is_only_one => format!(", with slow ranges from {text}"),
        _ if subject == "Range Slow" => String::new(),
        // Of several clients that were there before, any may be a bystander.
        _ if !is_new && !is_alone && (method.is_some() || subject.ends_with(" OK")) => String::new(),
        Some(method) => format!(", with {method} from {text}"),
        None => format!(", {}from {text}", if is_alone { "" } else { "some " }),
    }
}
