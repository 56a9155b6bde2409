//! The narrowest limit that stops a harmful load, as a command that is safe to paste. It always expires, and there is
//! none if the record shows other clients that it would hit. The record has only the busiest ones.

use std::collections::BTreeSet;

use admin_api::gravenpb::{LoadFacts, MemberFacts, RecordedLoad};
use kubernetes::{DEFAULT_ROOT, Keys, SEVERAL_NAMESPACES, risk_of_limit};

use crate::FIELD_MANAGER;
use crate::cluster::Cluster;
use crate::record::{Timeline, client_name};

/// At the suggested rate, a client that overwrites keys needs this long to fill the quota with history.
const LIMITED_FILL_SECONDS: u64 = 2 * 3600;
/// The prefix of a load is cut at this length.
const MAX_PREFIX_BYTES: usize = 128;
/// The steps of a record in which keys are counted, and those in which other clients are looked for.
const GROWTH_STEPS: usize = 3;
const BYSTANDER_STEPS: usize = 60;
/// A child of a prefix is part of the load if it has this share of the bytes.
const CHILD_SHARE: u64 = 50;
/// Longer steps hide whether a load creates keys.
const MAX_STEP_MS: u64 = 10_000;

/// A sentence for a writer that fills the quota of the leader, whose facts these are.
pub(super) fn for_writer(cluster: &Cluster, facts: &MemberFacts, load: &LoadFacts) -> String {
    let timelines = cluster.timelines();
    let leader = timelines.iter().find(|timeline| timeline.record.id == facts.member_id);
    if leader.is_some_and(|timeline| timeline.record.step_ms > MAX_STEP_MS) {
        return "For advice on a limit, run without --since.".to_owned();
    }
    let rate = (load.write_bytes / 10).min(facts.quota_bytes / LIMITED_FILL_SECONDS);
    let prefix = argument(load);
    let is_object =
        prefix.starts_with(DEFAULT_ROOT) && !prefix.ends_with(b"/") && prefix.len() < MAX_PREFIX_BYTES;
    let created = leader.filter(|_| !is_object).map_or(0, |timeline| created_keys(timeline, load));
    let keys = if is_object { Keys::One(prefix) } else { Keys::Prefix(prefix) };
    let others = recent_loads(&timelines, prefix, |load| load.sums.unwrap_or_default().writes > 0);
    let risk = risk_of_limit(DEFAULT_ROOT, keys);
    let is_shared = has_other_clients(&others, load);
    if !prefix.is_empty() && risk.is_none() && !is_shared {
        let exact = if is_object { "--exact " } else { "" };
        return match created {
            0 => command("Slow it down", prefix, &format!("{exact}--write-bytes {}", kilobytes(rate))),
            _ => command("Reject new keys there", prefix, &format!("--keys {created}")),
        };
    }
    let children = busy_children(&others, prefix);
    if children == 0 || risk.is_some_and(|risk| risk != SEVERAL_NAMESPACES) {
        return no_limit(load);
    }
    let confirmed = if risk.is_some() { " --yes" } else { "" };
    if created > 0 {
        // No other child can be near a size that is twice that of all data before the growth.
        let bytes =
            leader.map_or(u64::MAX, |timeline| size_before_growth(timeline).saturating_mul(2).max(2_000_000));
        if bytes.saturating_mul(children) <= facts.quota_bytes / 2 {
            let bound = format!("--each child --bytes {}MB{confirmed}", bytes.div_ceil(1_000_000));
            return command("Stop the growth of the largest children", prefix, &bound);
        }
    } else if is_enough_for_small_children(&others, rate / children) && !is_shared {
        let bound = format!("--each child --write-bytes {}{confirmed}", kilobytes(rate / children));
        return command("Slow down the busiest children", prefix, &bound);
    }
    no_limit(load)
}

/// A sentence for a client that lists a range again and again.
pub(super) fn for_reader(cluster: &Cluster, load: &LoadFacts) -> String {
    let (prefix, bound) = (argument(load), format!("--read-bytes {}", kilobytes(load.read_bytes / 10)));
    let others = recent_loads(&cluster.timelines(), prefix, |load| load.sums.unwrap_or_default().reads > 0);
    let is_risky = risk_of_limit(DEFAULT_ROOT, Keys::Prefix(prefix)).is_some();
    match is_risky || has_other_clients(&others, load) {
        true => no_limit(load),
        false => command("Until then, slow it down", prefix, &bound),
    }
}

/// Without the root role, a caller gets no names.
fn no_limit(load: &LoadFacts) -> String {
    let is_hidden = load.client.is_empty() && load.prefix.is_empty();
    let reason = if is_hidden { "only root sees the keys" } else { "it could also hit other clients" };
    format!("No limit is advised, because {reason}.")
}

fn client_of(load: &LoadFacts) -> &str {
    load.client.split(FIELD_MANAGER).next().unwrap_or_default()
}

/// An argument cannot contain a zero byte.
fn argument(load: &LoadFacts) -> &[u8] {
    load.prefix.split(|byte| *byte == 0).next().unwrap_or_default()
}

/// The keys that were added in the last steps, if most of the load's writes add one. Otherwise 0.
fn created_keys(timeline: &Timeline<'_>, load: &LoadFacts) -> u64 {
    let keys = timeline.points_of("keys");
    let recent = &keys[keys.len().saturating_sub(GROWTH_STEPS + 1)..];
    let Some((first, last)) = recent.first().zip(recent.last()) else { return 0 };
    let seconds = (timeline.start_of(last.step) - timeline.start_of(first.step)) as f64 / 1000.0;
    let created = last.value - first.value;
    if created * 3.0 >= load.writes as f64 * seconds { created as u64 } else { 0 }
}

/// The size of the data before the steps in which it has grown at a tenth of its newest rate or more.
fn size_before_growth(timeline: &Timeline<'_>) -> u64 {
    let sizes = timeline.points_of("data_bytes");
    let changes = || sizes.windows(2).rev().map(|pair| (pair[1].value, pair[1].value - pair[0].value));
    let newest = changes().take(GROWTH_STEPS).map(|(_, change)| change).fold(0.0, f64::max);
    // The last step may have just begun.
    let before = changes().skip(1).find(|(_, change)| *change < newest / 10.0).map(|(size, _)| size);
    before.or(sizes.first().map(|first| first.value)).map_or(u64::MAX, |size| size as u64)
}

/// The loads below `prefix`, each with the length of its step in milliseconds.
type Loads<'a> = Vec<(&'a RecordedLoad, u64)>;

fn recent_loads<'a>(
    timelines: &[Timeline<'a>],
    prefix: &[u8],
    is_counted: fn(&RecordedLoad) -> bool,
) -> Loads<'a> {
    let recent = timelines.iter().flat_map(|timeline| {
        let (steps, step_ms) = (timeline.record.recorded_ms.len(), timeline.record.step_ms);
        timeline.loads(steps.saturating_sub(BYSTANDER_STEPS)..=steps).map(move |load| (load, step_ms))
    });
    recent.filter(|(load, _)| load.prefix.starts_with(prefix) && is_counted(load)).collect()
}

fn has_other_clients(loads: &Loads<'_>, harmful: &LoadFacts) -> bool {
    loads
        .iter()
        .any(|(load, _)| load.client.as_ref().is_none_or(|name| client_name(name) != client_of(harmful)))
}

fn write_bytes(load: &RecordedLoad) -> u64 {
    load.sums.unwrap_or_default().write_bytes
}

/// The loads with at least a [`CHILD_SHARE`]th of the largest one's bytes, and the others.
fn split_by_size<'a>(loads: &Loads<'a>) -> (Loads<'a>, Loads<'a>) {
    let largest = loads.iter().map(|(load, _)| write_bytes(load)).max().unwrap_or(0);
    loads.iter().copied().partition(|(load, _)| write_bytes(load) >= largest / CHILD_SHARE)
}

fn child<'a>(load: &'a RecordedLoad, prefix: &[u8]) -> Option<&'a [u8]> {
    let rest = load.prefix.get(prefix.len()..).filter(|_| prefix.ends_with(b"/"))?;
    Some(&rest[..rest.iter().position(|byte| *byte == b'/')?])
}

fn busy_children(loads: &Loads<'_>, prefix: &[u8]) -> u64 {
    let (busy, _) = split_by_size(loads);
    busy.iter().filter_map(|(load, _)| child(load, prefix)).collect::<BTreeSet<_>>().len() as u64
}

/// Whether the small loads use less than half of this rate.
fn is_enough_for_small_children(loads: &Loads<'_>, rate: u64) -> bool {
    let (_, small) = split_by_size(loads);
    small.iter().all(|(load, step_ms)| write_bytes(load) <= rate.saturating_mul(*step_ms) / 2000)
}

fn command(purpose: &str, prefix: &[u8], bound: &str) -> String {
    let arguments = match shell_word(prefix) {
        word if prefix.starts_with(b"-") => format!("{bound} --for 1h -- {word}"),
        word => format!("{word} {bound} --for 1h"),
    };
    let check = "Small clients there were not checked: --dry-run lists those that it would hit.";
    format!("{purpose} for an hour with `gravenctl limit set {arguments}`. {check}")
}

/// Rounded down to one digit.
fn kilobytes(bytes: u64) -> String {
    let kilobytes = (bytes / 1000).max(1);
    format!("{}kB", kilobytes - kilobytes % 10_u64.pow(kilobytes.ilog10()))
}

/// One word for bash, without spaces or backticks, so that it stays intact in a wrapped sentence.
fn shell_word(bytes: &[u8]) -> String {
    let escape = |byte: &u8| match byte.is_ascii_alphanumeric() || b"/._-:@".contains(byte) {
        true => char::from(*byte).to_string(),
        false => format!("\\x{byte:02x}"),
    };
    let word: String = bytes.iter().map(escape).collect();
    if word.len() == bytes.len() { word } else { format!("$'{word}'") }
}
