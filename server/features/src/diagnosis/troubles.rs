//! Makes one finding of each trouble. Symptoms that begin together are one trouble, and a finding of the rules takes in
//! the symptoms and the other findings that it explains.

use std::cmp::Reverse;

use server_base::admin_api::gravenpb::Finding;
use server_base::admin_api::gravenpb::finding::Severity;

use crate::diagnosis::cluster::{Cluster, Findings, Problem};
use crate::diagnosis::diagnostic_record::{self, Counted, GAP_MS, MILD, Rank, Symptom};
use crate::diagnosis::words::{display_name, is_among, may_be_replica, moment, names, remedy, time_of_day};

const MAX_NOTES: usize = 10;
const MAX_RELATED: usize = 6;
const REPEATED: &str = ", and less at other times";
const TIMEOUT_REMEDY: &str = "Check whether the client's timeout is too short for that request.";
/// The rules count what has happened for about this long.
const PRESENT_MS: i64 = 60_000;
/// A smaller new load, in requests a second, is not named.
const MIN_NEW_LOAD: f64 = 5.0;
/// A smaller one is not named beside slowness.
const MIN_SLOWING_LOAD: f64 = 50.0;
/// Reads do not change these series.
const OF_WRITES: &str = "keys puts deletes data_bytes watch_events sync_latency disk_stall peer_round_trip";

/// The effects of a member that is missing or slow.
const UNAVAILABLE: &str = "member-lagging leader-changes leader-contact-lost slow-requests requests-failed \
                           leader-lost election member-complains connections-lost";
const REJECTED: &str = "requests-rejected member-lagging member-complains cluster-changed usage-changed";
const GROWTH: &str = "quota-near no-compaction load-changed usage-changed";

/// Slowness and outages explain no rejection, and no change but a passing one of the ordinary load.
const SLOW: &str = "disk-slow disk-stalled member-paused slow-network slow-requests network-partition peer-unreachable \
                    connections-lost cpu-throttled io-throttled";
/// Changes whose effects last.
const CHANGES: &str = "setting-changed cluster-changed quota-exceeded keys-deleted disk-full resource-leak";
const REJECTIONS: &str = "requests-rejected requests-unsuccessful lock-contended handshakes-failed wrong-passwords \
                          limit-rejects clients-disconnected stream-limit";

/// Codes of findings, and the codes that they take in: their effects, or the change behind them. None leads back.
const EFFECTS: [(&str, &str); 21] = [
    ("no-quorum witness-refused member-down network-partition wrong-peer-url", "peer-unreachable"),
    ("clock-drift", "clock-jumped"),
    ("no-quorum no-leader member-down network-partition wrong-peer-url peers-rejected", UNAVAILABLE),
    ("disk-stalled disk-slow member-paused member-crashed cpu-throttled io-throttled", UNAVAILABLE),
    ("member-down network-partition member-crashed", "slow-network"),
    ("too-many-connections", "endpoint-unreachable wrong-client-url"),
    ("no-quorum witness-refused", "member-down"),
    ("witness-refused", UNAVAILABLE),
    ("replica-stale replica-diverged", UNAVAILABLE),
    ("replica-over-quota", "requests-rejected"),
    ("one-copy witness-unreachable witness-changed", "member-complains"),
    ("member-not-started", "member-complains cluster-changed even-voters"),
    ("requests-rejected", "cluster-changed setting-changed limit-rejects"),
    ("disk-stalled", "disk-slow"),
    ("disk-full quota-exceeded", REJECTED),
    ("runaway-writer fast-growth", GROWTH),
    ("hammering-reader", "load-changed slow-requests"),
    ("leader-changes leader-contact-lost", "election leader-lost connections-lost"),
    ("clients-rejected peers-rejected", "handshakes-failed member-complains"),
    ("settings-differ", "setting-changed"),
    ("backup-stale", "backup-failing member-complains"),
];

/// The same for effects on the member itself, or on a round trip from or to it.
const OWN_EFFECTS: [(&str, &str); 3] = [
    ("member-paused", "slow-network"),
    ("cpu-throttled", "member-paused slow-network"),
    ("io-throttled", "disk-slow disk-stalled checkpoints-behind"),
];

/// Codes of rules, and the codes or series of other symptoms that begin with them. Other effects may begin much later.
const BEGINS_WITH: [(&str, &str); 8] = [
    ("member-down wrong-peer-url one-copy", "peer-unreachable network-partition"),
    ("no-quorum no-leader witness-refused replica-stale", "no_leader"),
    ("clients-rejected peers-rejected", "handshakes-failed"),
    ("runaway-writer fast-growth", "data_bytes received_bytes"),
    ("hammering-reader", "sent_bytes"),
    ("too-many-connections", "connections"),
    ("backup-stale", "backup-failing"),
    ("clock-drift", "clock-jumped"),
];

/// A finding with its period.
#[derive(Clone, Debug, Default)]
pub struct Trouble {
    /// Its cause states the period too.
    pub finding: Finding,
    /// In milliseconds since 1970. `None` if no record shows it.
    pub since_ms: Option<i64>,
    /// `None` unless it is known to have ended.
    pub until_ms: Option<i64>,
    /// The codes and texts of what happened at the same time.
    pub related: Vec<(String, String)>,
    /// A sentence with a space before it, or empty.
    pub period: String,
    /// The cause without the period and what is related. Each further finding of the same kind adds one.
    pub(crate) causes: Vec<String>,
    pub(crate) evidence: Vec<String>,
    far_end: Option<u64>,
    /// Otherwise it is a finding of the rules.
    is_from_record: bool,
}

impl From<Finding> for Trouble {
    fn from(finding: Finding) -> Trouble {
        Trouble { causes: vec![finding.cause.clone()], finding, ..Trouble::default() }
    }
}

impl Trouble {
    fn explains(&self, other: &Trouble, replicas: &[u64], now_ms: i64) -> bool {
        let (own, others) = (&self.finding, &other.finding);
        let is_shared = own.members.is_empty() || own.members.iter().any(|id| others.members.contains(id));
        let is_alike = own.remedy == others.remedy && !own.members.is_empty();
        let is_repeat = if other.is_from_record { is_shared } else { is_alike };
        // The record has two figures for the lack of CPU time.
        let is_one_pause = own.code == "member-paused" && own.members == others.members;
        let is_same = own.code == others.code && (!self.is_from_record || is_one_pause) && is_repeat;
        // Harm that began at another time has another cause.
        let is_apart = other.is_from_record
            && (own.severity(), others.severity()) == (Severity::Warning, Severity::Warning)
            && self.since_ms.zip(other.since_ms).is_some_and(|(own, other)| (own - other).abs() > PRESENT_MS);
        let is_present = |trouble: &Trouble| {
            trouble.until_ms.is_none_or(|until| now_ms - until <= PRESENT_MS)
                || trouble.finding.severity() > Severity::Note
        };
        // The voters do not wait for a replica. They only log its absence.
        let is_of_replicas = |ids: &[u64]| !ids.is_empty() && ids.iter().all(|id| replicas.contains(id));
        let can_affect = !is_of_replicas(&own.members)
            || is_of_replicas(&others.members)
            || others.code == "member-complains";
        let has_effect =
            |(causes, effects): &(&str, &str)| is_among(&own.code, causes) && is_among(&others.code, effects);
        // Slight pauses, or those of a host that is busy for all, leave a slow link unexplained.
        let is_clear =
            own.code != "member-paused" || (own.severity() > Severity::Note && own.members.len() == 1);
        let is_own_effect = is_clear
            && is_own_effect((&own.code, &own.members), (&others.code, &others.members), other.far_end);
        let is_effect = can_affect && !is_apart && (EFFECTS.iter().any(has_effect) || is_own_effect);
        is_present(self) && is_present(other) && (is_same || (is_effect && own.severity >= others.severity))
    }
}

/// The cause and the effect are each a code and its members.
fn is_own_effect(cause: (&str, &[u64]), effect: (&str, &[u64]), far_end: Option<u64>) -> bool {
    let is_affected = |id: &u64| cause.1.contains(id);
    OWN_EFFECTS.iter().any(|(causes, effects)| is_among(cause.0, causes) && is_among(effect.0, effects))
        && (effect.1.iter().all(is_affected) || far_end.as_ref().is_some_and(is_affected))
}

/// Worst first.
pub(crate) fn collect(cluster: &Cluster, findings: Findings, ignored: &[String]) -> Vec<Trouble> {
    let is_kept = |code: &str| !ignored.iter().any(|ignored| ignored == code);
    let mut all: Vec<Trouble> =
        findings.sorted().into_iter().filter(|one| is_kept(&one.code)).map(Trouble::from).collect();
    let replicas: Vec<u64> =
        cluster.members().iter().filter(|member| may_be_replica(member)).map(|member| member.id).collect();
    let mut symptoms = diagnostic_record::symptoms(&cluster.observations, &replicas);
    symptoms.retain(|symptom| is_kept(symptom.code));
    let now_ms = diagnostic_record::now_ms(&cluster.observations.records);
    all.iter_mut().for_each(|trouble| trouble.since_ms = beginning(&trouble.finding, &symptoms, now_ms));
    all.extend(groups(symptoms).iter().map(|group| describe(cluster, group)));
    let mut troubles = fold(all, &replicas, now_ms);
    troubles.sort_by_key(|trouble| Reverse(trouble.finding.severity));
    let is_past_note = |one: &Trouble| one.is_from_record && one.finding.severity() == Severity::Note;
    let mut notes = 0;
    troubles.retain(|trouble| {
        notes += usize::from(is_past_note(trouble));
        notes <= MAX_NOTES || !is_past_note(trouble)
    });
    let long = diagnostic_record::timelines(&cluster.observations.long_records);
    let first_ms = cluster.timelines().iter().chain(&long).map(|timeline| timeline.start_of(1)).min();
    troubles.iter_mut().for_each(|trouble| complete_cause(trouble, first_ms, now_ms));
    if let Some(last) = troubles.last_mut().filter(|_| notes > MAX_NOTES) {
        last.finding.remedy +=
            &format!(" {} lesser notes are left out; a shorter --since shows the newest.", notes - MAX_NOTES);
    }
    troubles
}

/// Since when the records show what a rule has found in the present.
fn beginning(finding: &Finding, symptoms: &[Symptom], now_ms: i64) -> Option<i64> {
    let kinds = BEGINS_WITH.iter().find(|(codes, _)| is_among(&finding.code, codes)).map_or("", |row| row.1);
    let shows_it = |one: &&Symptom| {
        let is_of_peer = one.peer.is_some() && finding.code != "one-copy";
        let members = if is_of_peer { one.peer.as_slice() } else { &one.members[..] };
        (finding.code == one.code || is_among(one.code, kinds) || is_among(one.series, kinds))
            && (finding.members.is_empty() || members.iter().any(|id| finding.members.contains(id)))
            && (one.remedy.is_empty() || one.remedy == finding.remedy)
            && (one.is_ongoing || one.rank == Rank::Event || (!is_of_peer && now_ms - one.last_ms <= GAP_MS))
    };
    symptoms.iter().filter(shows_it).map(|one| one.since_ms).max()
}

/// The first symptom of a group is its likely cause. Severe groups come first, then by rank and weight, then the newest.
fn groups(mut symptoms: Vec<Symptom>) -> Vec<Vec<Symptom>> {
    // Round trips that pauses explain are no symptom, so a slow link says more than a host that is busy for all.
    let links = Vec::from_iter(symptoms.iter().filter(|one| one.code == "slow-network").cloned());
    for pause in symptoms.iter_mut().filter(|one| one.code == "member-paused" && one.members.len() > 1) {
        if links.iter().any(|link| link.weight >= 1.0 && belongs_to(pause, link)) {
            pause.weight = MILD;
        }
    }
    // The kernel's counter of a limit says more than the delays that follow from it.
    let limits = Vec::from_iter(symptoms.iter().filter(|one| one.code.ends_with("-throttled")).cloned());
    for limit in limits {
        for one in symptoms.iter_mut().filter(|one| belongs_to(one, &limit)) {
            if is_own_effect((limit.code, &limit.members), (one.code, &one.members), one.far_end) {
                one.weight = one.weight.min(limit.weight / 2.0);
            }
        }
    }
    symptoms.sort_by_key(|one| {
        let class = (one.rank > Rank::Change, one.weight < MILD, one.rank);
        (Reverse(one.severity), class, Reverse(((one.weight * 100.0) as u64, one.since_ms)))
    });
    let mut groups: Vec<Vec<Symptom>> = Vec::new();
    for symptom in symptoms {
        let related = groups.iter_mut().filter(|group| belongs_to(&symptom, &group[0]));
        match related.min_by_key(|group| group[0].since_ms.abs_diff(symptom.since_ms)) {
            Some(group) => group.push(symptom),
            None if symptom.rank == Rank::Context => {}
            None => groups.push(vec![symptom]),
        }
    }
    // A disk or a network that is slow enough explains the warning about clients.
    for group in groups.iter_mut().filter(|group| group[0].rank == Rank::Clients) {
        let is_cause =
            |one: &Symptom| one.rank == Rank::Resource && one.weight >= MILD && belongs_to(&group[0], one);
        if let Some(at) = group.iter().position(is_cause) {
            group[at].severity = group[0].severity;
            group[..=at].rotate_right(1);
        }
    }
    // Of the mild periods of one kind, only the worst is shown.
    let mut shown: Vec<Vec<Symptom>> = Vec::new();
    for group in groups {
        let is_alike = |known: &&mut Vec<Symptom>| known[0].weight < MILD && known[0].code == group[0].code;
        match shown.iter_mut().find(is_alike) {
            Some(known) if known[0].text.ends_with(REPEATED) => {}
            Some(known) => known[0].text += REPEATED,
            None => shown.push(group),
        }
    }
    shown
}

/// Whether the symptom began with `first`, or may be its effect and began during it.
fn belongs_to(symptom: &Symptom, first: &Symptom) -> bool {
    let is_effect = match symptom.rank {
        Rank::Event => false,
        Rank::Resource | Rank::Change => {
            first.rank == Rank::Event || symptom.code == "leader-changes" || symptom.weight < MILD
        }
        _ => true,
    };
    // An effect ends with its cause.
    let is_harm = matches!(symptom.rank, Rank::Resource | Rank::Clients) && symptom.weight >= MILD;
    let outlasts = symptom.last_ms > first.last_ms + GAP_MS && !is_among(first.code, CHANGES);
    let is_unusual = symptom.weight > 1.0 || symptom.code != "load-changed" || outlasts;
    let is_of_clients = (symptom.rank == Rank::Change && is_unusual) || is_among(symptom.code, REJECTIONS);
    let end_ms = first.last_ms + if first.rank == Rank::Event { GAP_MS } else { 0 };
    let is_during =
        is_effect && first.rank <= Rank::Clients && (first.since_ms..=end_ms).contains(&symptom.since_ms);
    (is_during || (symptom.since_ms - first.since_ms).abs() <= GAP_MS)
        && !(is_harm && (outlasts || is_among(first.code, "backup-failing audit-failing")))
        && first.code != "unknown-path"
        && symptom.code != "unknown-path"
        && !(is_among(first.code, SLOW) && is_of_clients)
        && !(first.weight < MILD && symptom.rank == Rank::Complaint)
}

/// `group` is not empty.
fn describe(cluster: &Cluster, group: &[Symptom]) -> Trouble {
    let first = &group[0];
    let members = |symptom: &Symptom| -> Vec<_> {
        cluster.members().iter().filter(|member| symptom.members.contains(&member.id)).collect()
    };
    // Backticks mark commands, so the text of a client or of a log line must have none.
    let plain = |text: &str| with_names(cluster, text).replace('`', "'");
    let is_benign = |one: &Symptom| matches!(one.rank, Rank::Change | Rank::Context);
    let remedy = match first.remedy {
        "" if first.calls.ends_with("DeadlineExceeded") && group[1..].iter().all(is_benign) => TIMEOUT_REMEDY,
        "" => remedy(first.code),
        own => own,
    };
    let mut finding = Findings::default();
    finding.add(&members(first), Problem::new(first.severity, first.code, plain(&first.text), remedy));
    let counted = if is_among(first.series, OF_WRITES) { Counted::Writes } else { Counted::All };
    let timelines = diagnostic_record::timelines_since(&cluster.observations, first.since_ms);
    // A load can begin before the harm that it does.
    let changes = group.iter().filter(|one| one.rank == Rank::Change && first.code != "keys-deleted");
    let load_since_ms = changes.map(|one| one.since_ms).fold(first.since_ms, i64::min);
    let load = diagnostic_record::new_load(&timelines, (load_since_ms, first.last_ms), counted);
    let load = load.filter(|(rate, _)| match (first.code, first.series) {
        // One request can delete all keys, but leases expire without any.
        ("keys-deleted", _) | (_, "leases_expired") => group.iter().all(|one| one.series != "leases_expired"),
        (_, "deletes") => *rate >= first.size / 2.0,
        (code, _) if is_among(code, SLOW) => first.weight >= MILD && *rate >= MIN_SLOWING_LOAD,
        _ => *rate >= MIN_NEW_LOAD,
    });
    let others = group[1..].iter().map(|one| (one.code, format!("{}: {}", names(&members(one)), one.text)));
    let trigger = timelines.iter().find_map(|own| Some(("trigger", diagnostic_record::trigger(own, first)?)));
    let related = load.map(|(_, text)| ("new-load", text)).into_iter().chain(trigger).chain(others);
    Trouble {
        since_ms: Some(first.since_ms),
        until_ms: (!first.is_ongoing).then_some(first.last_ms),
        related: related.map(|(code, text)| (code.to_owned(), plain(&text))).collect(),
        evidence: group.iter().filter_map(|one| one.evidence.as_deref()).map(plain).collect(),
        far_end: first.far_end,
        is_from_record: true,
        ..finding.sorted().remove(0).into()
    }
}

/// Replaces the ids of members. A short id could be any other number.
fn with_names(cluster: &Cluster, text: &str) -> String {
    let members = cluster.members().iter().filter(|member| member.id > u64::from(u32::MAX));
    members.fold(text.to_owned(), |text, member| {
        text.replace(&format!("{:x}", member.id), &display_name(member))
    })
}

/// Moves each trouble that another one explains into that one. Of two equal ones, the earlier stays.
fn fold(mut all: Vec<Trouble>, replicas: &[u64], now_ms: i64) -> Vec<Trouble> {
    for index in (0..all.len()).rev() {
        let is_cause = |at: &usize| {
            all[*at].explains(&all[index], replicas, now_ms)
                && (*at < index || all[*at].finding.code != all[index].finding.code)
        };
        let Some(at) = (0..all.len()).find(is_cause) else { continue };
        let effect = all.remove(index);
        let cause = &mut all[if at < index { at } else { at - 1 }];
        let Trouble { finding, related, causes, evidence, is_from_record, .. } = effect;
        let Finding { severity, code, members, cause: text, .. } = finding;
        cause.finding.severity = cause.finding.severity.max(severity);
        cause.evidence.extend(evidence);
        let is_same = code == cause.finding.code;
        cause.related.splice(..0, related.into_iter().filter(|one| is_same || one.0 != "new-load"));
        if !is_same {
            cause.related.insert(0, (code, text.trim_end_matches('.').to_owned()));
        } else if is_from_record {
            cause.evidence.insert(0, text);
        } else {
            cause.causes.extend(causes);
            cause.finding.cause += &format!(" {text}");
            cause.finding.members.extend(members);
            cause.finding.members.sort_unstable();
            cause.finding.members.dedup();
        }
    }
    all
}

/// The records that were read show no beginning before `first_ms`.
fn complete_cause(trouble: &mut Trouble, first_ms: Option<i64>, now_ms: i64) {
    let Trouble { finding, since_ms, until_ms, related, period, evidence, .. } = trouble;
    let earlier = if since_ms.is_some() && *since_ms <= first_ms { " or earlier" } else { "" };
    evidence.extend((!earlier.is_empty()).then(|| "It may have begun before the examined period".to_owned()));
    *period = match (*since_ms, *until_ms) {
        (Some(since), None) => format!(" Since {}{earlier}.", moment(since, now_ms)),
        (Some(since), Some(until)) if until - since <= 7500 => format!(" At {}.", moment(since, now_ms)),
        (Some(since), Some(until)) => {
            format!(" From {}{earlier} until {}.", time_of_day(since), moment(until, now_ms))
        }
        (None, _) => String::new(),
    };
    finding.cause.push_str(period);
    related.sort_by_key(|(code, _)| code == "member-complains");
    let mut texts: Vec<_> = related.iter().map(|(_, text)| text.clone()).take(MAX_RELATED).collect();
    if related.len() > texts.len() {
        texts.push(format!("and {} more", related.len() - texts.len()));
    }
    if !texts.is_empty() {
        finding.cause += &format!(" At the same time: {}.", texts.join("; "));
    }
}
