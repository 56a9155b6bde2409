//! The narrowest limit that stops a harmful load, as a command that is safe to paste. It always expires, and there is
//! none if a dry run on the record hits other clients. The record has only the busiest ones.

use std::collections::BTreeSet;

use server_base::admin_api::gravenpb::limit_bound::Measure;
use server_base::admin_api::gravenpb::limit_target::Scope;
use server_base::admin_api::gravenpb::{LimitBound, LimitTarget, LoadFacts, MemberFacts};
use server_base::kubernetes::{DEFAULT_ROOT, Keys, SEVERAL_NAMESPACES, risk_of_limit};

use crate::diagnosis::FIELD_MANAGER;
use crate::diagnosis::cluster::Cluster;
use crate::diagnosis::diagnostic_record::{Timeline, client_name};
use crate::limiter::{Affected, Limit, dry_run, max_small_read_bytes};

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
const NO_RECORD: &str = "No limit is advised, because a member has no recent record of its clients.";

/// A sentence for a writer that fills the quota of the leader, whose facts these are.
pub(super) fn for_writer(cluster: &Cluster, facts: &MemberFacts, load: &LoadFacts) -> String {
    let timelines = cluster.timelines();
    let leader = timelines.iter().find(|timeline| timeline.record.id == facts.member_id);
    if !has_all_records(cluster) {
        return NO_RECORD.to_owned();
    }
    // The load is then what that limit has left, and a tenth of it would be too little.
    if timelines.iter().any(is_limited) {
        return "No further limit is advised while one rejects requests: see `gravenctl limit list`."
            .to_owned();
    }
    let rate = (load.write_bytes / 10).min(facts.quota_bytes / LIMITED_FILL_SECONDS);
    let prefix = argument(load);
    let is_object = is_object(prefix);
    let created = leader.filter(|_| !is_object).map_or(0, |timeline| created_keys(timeline, load));
    let keys = if is_object { Keys::One(prefix) } else { Keys::Prefix(prefix) };
    let (traffic, risk) = (Traffic::new(&timelines, load), risk_of_limit(DEFAULT_ROOT, keys));
    let (scope, exact) = if is_object { (Scope::Key, "--exact ") } else { (Scope::Prefix, "") };
    // A bound on keys may reject any write.
    let max = if created > 0 { 0 } else { rounded(rate) };
    if !prefix.is_empty()
        && risk.is_none()
        && traffic.spares_others(scope, Measure::WriteBytes, max, &[prefix])
    {
        return match created {
            0 => command("Slow it down", prefix, &format!("{exact}--write-bytes {}kB", max / 1000)),
            _ => command("Reject new keys there", prefix, &format!("--keys {created}")),
        };
    }
    let busy = traffic.busy_children();
    let children = busy.len() as u64;
    if children == 0 || risk.is_some_and(|risk| risk != SEVERAL_NAMESPACES) {
        return no_limit(load);
    }
    let (confirmed, max) = (if risk.is_some() { " --yes" } else { "" }, rounded(rate / children));
    if created > 0 {
        // No other child can be near a size that is twice that of all data before the growth.
        let bytes =
            leader.map_or(u64::MAX, |timeline| size_before_growth(timeline).saturating_mul(2).max(2_000_000));
        if bytes.saturating_mul(children) <= facts.quota_bytes / 2 {
            let bound = format!("--each child --bytes {}MB{confirmed}", bytes.div_ceil(1_000_000));
            return command("Stop the growth of the largest children", prefix, &bound);
        }
    } else if traffic.spares_others(Scope::EachChild, Measure::WriteBytes, max, &busy) {
        let bound = format!("--each child --write-bytes {}kB{confirmed}", max / 1000);
        return command("Slow down the busiest children", prefix, &bound);
    }
    no_limit(load)
}

/// A sentence for a client that lists a range again and again.
pub(super) fn for_reader(cluster: &Cluster, load: &LoadFacts) -> String {
    if !has_all_records(cluster) {
        return NO_RECORD.to_owned();
    }
    let (prefix, max) = (argument(load), rounded(load.read_bytes / 10));
    let traffic = Traffic::new(&cluster.timelines(), load);
    let is_risky = risk_of_limit(DEFAULT_ROOT, Keys::Prefix(prefix)).is_some();
    if is_risky || !traffic.spares_others(Scope::Prefix, Measure::ReadBytes, max, &[prefix]) {
        return no_limit(load);
    }
    let command = command("Slow down large reads", prefix, &format!("--read-bytes {}kB", max / 1000));
    let size = base::text::byte_size(max_small_read_bytes(max));
    format!("{command} Reads above {size} there then wait, or are rejected if their deadline is too short.")
}

fn is_limited(timeline: &Timeline<'_>) -> bool {
    timeline.points_of("limit_rejections").iter().rev().take(GROWTH_STEPS).any(|point| point.value > 0.0)
}

fn has_all_records(cluster: &Cluster) -> bool {
    let timelines = cluster.timelines();
    cluster.examined().all(|(member, _)| {
        timelines.iter().any(|one| one.record.id == member.id && one.record.step_ms <= MAX_STEP_MS)
    })
}

/// Without the root role, a caller gets no names.
fn no_limit(load: &LoadFacts) -> String {
    let is_hidden = load.client.is_empty() && load.prefix.is_empty();
    let reason = if is_hidden { "only root sees the keys" } else { "it could also hit other clients" };
    format!("No limit is advised, because {reason}.")
}

/// Whether the prefix is the key of one object of Kubernetes.
fn is_object(prefix: &[u8]) -> bool {
    prefix.starts_with(DEFAULT_ROOT) && !prefix.ends_with(b"/") && prefix.len() < MAX_PREFIX_BYTES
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

/// The recent loads of all members below the prefix of a harmful one.
struct Traffic<'a> {
    harmful: &'a LoadFacts,
    /// Oldest first.
    steps: Vec<Vec<LoadFacts>>,
    step_seconds: u64,
}

impl<'a> Traffic<'a> {
    fn new(timelines: &[Timeline<'_>], harmful: &'a LoadFacts) -> Traffic<'a> {
        // The record cuts keys after their last `/`, so the loads of the parent may be below the prefix too.
        let prefix = argument(harmful);
        let parent_bytes = prefix.iter().rposition(|byte| *byte == b'/').map_or(0, |at| at + 1);
        let parent = if is_object(prefix) { prefix } else { &prefix[..parent_bytes] };
        let mut steps = vec![Vec::new(); BYSTANDER_STEPS + 1];
        for timeline in timelines {
            let end = timeline.record.recorded_ms.len();
            let loads = timeline.loads(end.saturating_sub(BYSTANDER_STEPS)..=end);
            for load in loads.filter(|load| load.prefix.starts_with(prefix) || load.prefix == parent) {
                let sums = load.sums.unwrap_or_default();
                steps[BYSTANDER_STEPS - (end - load.step as usize)].push(LoadFacts {
                    prefix: if load.prefix == parent { prefix.to_vec().into() } else { load.prefix.clone() },
                    client: load.client.as_ref().map_or_else(|| "several clients".to_owned(), client_name),
                    reads: sums.reads,
                    read_bytes: sums.read_bytes,
                    writes: sums.writes,
                    write_bytes: sums.write_bytes,
                });
            }
        }
        let step_seconds = timelines.iter().map(|timeline| timeline.record.step_ms / 1000).fold(1, u64::max);
        Traffic { harmful, steps, step_seconds }
    }

    /// Whether this rate hits nothing but the harmful client in `places`, if its load had been there in every step.
    fn spares_others(&self, scope: Scope, measure: Measure, max: u64, places: &[&[u8]]) -> bool {
        let harmful = self.harmful;
        let target = LimitTarget {
            name: argument(harmful).to_vec().into(),
            scope: scope.into(),
            ..LimitTarget::default()
        };
        let Ok(limit) = Limit::new(Some(&target), &[LimitBound { measure: measure.into(), max }]) else {
            return false;
        };
        let share = |rate: u64| rate.max(1).saturating_mul(self.step_seconds).div_ceil(places.len() as u64);
        let continued = places.iter().map(|place| LoadFacts {
            prefix: place.to_vec().into(),
            client: client_of(harmful).to_owned(),
            reads: share(harmful.reads),
            read_bytes: share(harmful.read_bytes),
            writes: share(harmful.writes),
            write_bytes: share(harmful.write_bytes),
        });
        let steps: Vec<Vec<_>> =
            self.steps.iter().map(|loads| loads.iter().cloned().chain(continued.clone()).collect()).collect();
        let is_intended = |hit: &Affected| {
            let is_there = places.iter().any(|place| hit.prefix.starts_with(place));
            is_there && hit.client == client_of(harmful) && !hit.is_small_read
        };
        dry_run(&limit, &steps, self.step_seconds).iter().all(is_intended)
    }

    /// The children of the prefix that have a load with at least a [`CHILD_SHARE`]th of the largest one's bytes.
    fn busy_children(&self) -> Vec<&[u8]> {
        let (prefix, loads) = (argument(self.harmful), self.steps.iter().flatten());
        let min_bytes = loads.clone().map(|load| load.write_bytes / CHILD_SHARE).fold(1, u64::max);
        let busy = loads.filter(|load| load.write_bytes >= min_bytes && prefix.ends_with(b"/"));
        let children = busy.filter_map(|load| {
            let end = (prefix.len()..load.prefix.len()).find(|at| load.prefix[*at] == b'/')?;
            Some(&load.prefix[..=end])
        });
        Vec::from_iter(children.collect::<BTreeSet<_>>())
    }
}

fn command(purpose: &str, prefix: &[u8], bound: &str) -> String {
    let arguments = match shell_word(prefix) {
        word if prefix.starts_with(b"-") => format!("{bound} --for 1h -- {word}"),
        word => format!("{word} {bound} --for 1h"),
    };
    let check = "Small clients there were not checked: --dry-run lists those that it would hit.";
    format!("{purpose} for an hour with `gravenctl limit set {arguments}`. {check}")
}

/// Rounded down to one digit, and at least 1 kB.
fn rounded(bytes: u64) -> u64 {
    let bytes = bytes.max(1000);
    bytes - bytes % 10_u64.pow(bytes.ilog10())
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
