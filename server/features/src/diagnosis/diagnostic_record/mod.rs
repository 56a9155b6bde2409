//! Symptoms in the members' records: what clients experienced, what a member went through or logged, and what departed
//! from its own past. No symptom depends on knowing the trouble behind it.
//!
//! `figures` and `levels` read the series, `events` the events, and `crate::diagnosis::troubles` groups the symptoms into findings.

mod events;
mod figures;
mod levels;
mod log_code;
#[cfg(test)]
mod tests;
mod timeline;

use std::time::Duration;

pub use log_code::LogCode;
use server_base::admin_api::gravenpb::finding::Severity;
use server_base::admin_api::gravenpb::{RecordRequest, RecordedMember};
pub use timeline::client_name;
pub(crate) use timeline::{Counted, Timeline, new_load, sender, trigger};

use crate::diagnosis::Observations;

/// How far findings look back, unless the caller chooses.
pub const DEFAULT_SINCE: Duration = Duration::from_secs(30 * 60);
/// The length of a member's record.
pub const MAX_SINCE: Duration = Duration::from_secs(48 * 3600);
/// Symptoms that are at most this far apart belong together.
pub(crate) const GAP_MS: i64 = 30_000;
pub(crate) const MILD: f64 = 0.5;

/// The part of the records that findings about the last `since` need. It includes as much time before, to compare with.
pub fn record_request(since: Duration) -> RecordRequest {
    let seconds = since.saturating_mul(2).clamp(Duration::from_secs(60), MAX_SINCE).as_secs();
    RecordRequest {
        seconds: seconds as u32,
        step_seconds: 5,
        with_events: true,
        with_loads: true,
        with_start_checks: true,
        all_members: true,
        ..RecordRequest::default()
    }
}

/// Likely causes come before their effects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Rank {
    /// A crash, a restart, or a change of the configuration.
    Event,
    /// A disk, the CPU or the network.
    Resource,
    /// Latency and errors.
    Clients,
    /// A figure that departs from its past.
    Change,
    /// A log line or an election.
    Complaint,
    /// Normal by itself, so it is only mentioned beside another symptom.
    #[default]
    Context,
}

/// Something that members have observed for a time. Times are on the clock of [`Timeline::now_ms`].
#[derive(Clone, Debug, Default)]
pub(crate) struct Symptom {
    pub(crate) rank: Rank,
    pub(crate) severity: Severity,
    pub(crate) code: &'static str,
    /// Equal for the same symptom on another member.
    pub(crate) subject: String,
    /// Of equal symptoms, the text of the largest is shown.
    pub(crate) size: f64,
    /// Compares symptoms of different kinds. Below [`MILD`], a latency is unusual but harmless.
    pub(crate) weight: f64,
    pub(crate) text: String,
    pub(crate) remedy: &'static str,
    /// Empty for an event.
    pub(crate) series: &'static str,
    /// The subject for [`sender`].
    pub(crate) calls: String,
    /// Set if the series counts one kind of failure.
    pub(crate) failure: Option<timeline::Failure>,
    /// The member that `members` could not reach.
    pub(crate) peer: Option<u64>,
    /// The other member of a slow round trip.
    pub(crate) far_end: Option<u64>,
    /// Too detailed for `text`.
    pub(crate) evidence: Option<String>,
    /// Of a log line or a change of the cluster.
    pub(crate) is_usual_at_starts: bool,
    pub(crate) members: Vec<u64>,
    pub(crate) since_ms: i64,
    pub(crate) last_ms: i64,
    pub(crate) is_ongoing: bool,
}

/// A member's clock may be wrong, so the median counts.
pub(crate) fn now_ms(records: &[RecordedMember]) -> i64 {
    let mut times: Vec<_> =
        records.iter().filter(|record| record.error.is_empty()).map(|record| record.now_ms).collect();
    times.sort_unstable();
    times.get(times.len() / 2).map_or(0, |time| (*time).clamp(0, 1 << 50))
}

/// Whether only `Observations::long_records` can show what began then.
fn is_early(since_ms: i64, now_ms: i64) -> bool {
    now_ms - since_ms > DEFAULT_SINCE.as_millis() as i64
}

pub(crate) fn timelines(records: &[RecordedMember]) -> Vec<Timeline<'_>> {
    let now_ms = now_ms(records);
    let read = records.iter().filter(|record| record.error.is_empty());
    read.map(|record| Timeline { record, now_ms }).collect()
}

/// The records with the shortest steps that show what began then.
pub(crate) fn timelines_since(seen: &Observations, since_ms: i64) -> Vec<Timeline<'_>> {
    let is_long = !seen.long_records.is_empty() && is_early(since_ms, now_ms(&seen.records));
    timelines(if is_long { &seen.long_records } else { &seen.records })
}

/// The symptoms of the last `since`, each once for all members that had it at the same time.
pub(crate) fn symptoms(observations: &Observations, replicas: &[u64]) -> Vec<Symptom> {
    let (recent, long) = (timelines(&observations.records), timelines(&observations.long_records));
    let starts: Vec<_> = recent.iter().chain(&long).flat_map(events::starts).collect();
    let find = |timeline: &Timeline<'_>, all: &[Timeline<'_>], since: Duration| {
        let from_ms = timeline.now_ms - since.min(observations.since).as_millis() as i64;
        let found = [events::symptoms(timeline, all), figures::symptoms(timeline, all, replicas)];
        // A change that began earlier is the new normal.
        let is_recent =
            move |one: &Symptom| from_ms <= if one.rank == Rank::Change { one.since_ms } else { one.last_ms };
        found.into_iter().flatten().chain(levels::symptoms(timeline)).filter(is_recent)
    };
    let mut all = Vec::new();
    for timeline in recent.iter().filter(|_| !observations.since.is_zero()) {
        all.extend(find(timeline, &recent, DEFAULT_SINCE));
    }
    for timeline in &long {
        for mut early in
            find(timeline, &long, MAX_SINCE).filter(|one| is_early(one.since_ms, timeline.now_ms))
        {
            // Only short steps show whether the harm goes on.
            if figures::WARNINGS.contains(&early.code) {
                (early.severity, early.is_ongoing) = (Severity::Note, false);
            }
            all.push(early);
        }
    }
    events::date_ends(&mut all);
    all.retain_mut(|symptom| {
        let is_expected = events::is_part_of_a_start(symptom, &starts);
        if is_expected {
            symptom.rank = Rank::Context;
        }
        !is_expected || symptom.code == "member-complains"
    });
    all.sort_by(|one, other| (&one.subject, one.since_ms).cmp(&(&other.subject, other.since_ms)));
    all.dedup_by(|later, first| {
        let gap_ms = if first.code == "peer-unreachable" { 0 } else { GAP_MS };
        let is_same = later.subject == first.subject && later.since_ms <= first.last_ms + gap_ms;
        // A figure must not be attributed to a member or a time that had far less of it.
        let has_figure = is_same && matches!(first.rank, Rank::Resource | Rank::Clients);
        if has_figure && later.size > 2.0 * first.size && later.severity >= first.severity {
            std::mem::swap(first, later);
        } else if is_same
            && !(has_figure && first.size > 2.0 * later.size && first.severity >= later.severity)
        {
            // The peer that most members miss is the likely cause.
            first.weight = first.weight.max(later.weight) + if first.peer.is_some() { 0.1 } else { 0.0 };
            if later.size > first.size && later.severity >= first.severity {
                (first.size, first.remedy, first.failure) = (later.size, later.remedy, later.failure);
                first.far_end = later.far_end;
                first.calls = std::mem::take(&mut later.calls);
                first.text = std::mem::take(&mut later.text);
                std::mem::swap(&mut first.members, &mut later.members);
            }
            // The text of a round trip names the peer of one member.
            if first.code != "slow-network" {
                first.members.append(&mut later.members);
            }
            first.rank = first.rank.min(later.rank);
            first.severity = first.severity.max(later.severity);
            first.last_ms = first.last_ms.max(later.last_ms);
            first.is_ongoing |= later.is_ongoing;
        }
        is_same
    });
    for one in &mut all {
        let mut timelines = timelines_since(observations, one.since_ms);
        timelines.retain(|own| one.series != "errors" || one.members.contains(&own.record.id));
        one.text += &sender(&timelines, &one.calls, (one.since_ms, one.last_ms));
    }
    all
}
