//! Names what kept a rate from being higher.
//!
//! Each resource gets the share of its capacity that the measurement has used. A resource is the limit if its share is
//! high, and clearly above that of any other. A wrong name is worse than none, so all else is unknown.

use base::host::IoResource;

use crate::measure::BLOCK;
use crate::measure::units::{bytes, number, rounded};
use crate::ssd::callers::{Calls, ratio};
use crate::ssd::report::{Ceiling, DeviceLoad, Limit, Load, Row};
use crate::ssd::usage::{Resources, Usage};

/// The least share of a limit.
const MIN_SHARE: f64 = 0.8;
/// The same for syncs and small reads. A thread does its other work between them, so their share is never complete.
const MIN_OPERATIONS_SHARE: f64 = 0.7;
/// The limit's share must exceed that of another limit by this much.
const MIN_LEAD: f64 = 0.1;
/// A ceiling that is exceeded by more than this was no ceiling, or the device has changed.
pub(crate) const MAX_SHARE: f64 = 1.3;
/// A resource with a lower share is not the limit.
const LOW_SHARE: f64 = 0.6;
/// Processors are saturated from this share of their time on.
const SATURATED_SHARE: f64 = 0.85;
/// Up to this [`Ceilings::mixed_load`], reads and writes share the bytes of the device.
const MAX_SHARED_LOAD: f64 = 1.3;
/// Hardly any device has smaller requests.
const MAX_UNSPLIT_BYTES: u64 = 64 << 10;
/// A CPU quota has no notable effect if fewer of its periods than this share are used up.
const MAX_HARMLESS_EXHAUSTION: f64 = 0.1;

#[derive(Debug, Default)]
pub(crate) struct Ceilings {
    pub(crate) all: Vec<Ceiling>,
    /// The sum of the shares that large reads and writes reach together: 1 if they share the device's bytes, and 2 if
    /// they do not affect each other.
    pub(crate) mixed_load: Option<f64>,
}

impl Ceilings {
    /// That of single blocks at this depth.
    pub(crate) fn small(&self, load: DeviceLoad, depth: usize) -> Option<&Ceiling> {
        self.all.iter().find(|it| it.load == load && it.block_bytes == BLOCK as u64 && it.depth == depth)
    }

    /// That with the most bytes.
    pub(crate) fn large(&self, load: DeviceLoad) -> Option<&Ceiling> {
        let large = self.all.iter().filter(|it| it.load == load && it.block_bytes > BLOCK as u64);
        large.max_by(|one, other| one.bytes_per_second.total_cmp(&other.bytes_per_second))
    }

    /// The share of the time of small operations that their bytes do not explain.
    fn fixed_cost_share(&self, small: &Ceiling) -> f64 {
        let large = self.large(small.load).map_or(0.0, device_bytes_per_second);
        (1.0 - ratio(device_bytes_per_second(small), large)).max(0.0)
    }
}

/// A mirror or a file system can multiply the bytes, so a row is compared with what the device has counted.
fn device_bytes_per_second(ceiling: &Ceiling) -> f64 {
    ceiling.device.map_or(ceiling.bytes_per_second, |device| match ceiling.load {
        DeviceLoad::DurableWrite => device.written_bytes_per_second,
        DeviceLoad::RandomRead => device.read_bytes_per_second,
    })
}

/// What was counted for a row.
#[derive(Debug, Default)]
pub(crate) struct Measured {
    pub(crate) calls: Calls,
    pub(crate) usage: Usage,
    /// The keys that were written or read.
    pub(crate) keys: u64,
    /// The groups of commits, each of which has taken one sync of a log.
    pub(crate) log_syncs: u64,
}

/// One resource, and how much of it was used.
#[derive(Debug)]
struct Candidate {
    limit: Limit,
    share: f64,
    min_share: f64,
    evidence: String,
}

/// Completes a row that has its load, size, stores, threads and keys per call.
pub(crate) fn complete(mut row: Row, measured: Measured, ceilings: &Ceilings, resources: &Resources) -> Row {
    let Measured { calls, usage, keys, .. } = &measured;
    let value_bytes = (keys * row.value_bytes) as f64;
    (row.started, row.ended) = usage.period.unwrap_or_default();
    // Commits leave work until their stores are closed, and reads leave none.
    row.seconds = if row.load == Load::Commit { usage.seconds } else { calls.seconds };
    row.operations_per_second = ratio(*keys as f64, row.seconds);
    row.bytes_per_second = ratio(value_bytes, row.seconds);
    row.device = usage.traffic();
    let device_bytes = if row.load == Load::Commit { usage.written_bytes() } else { usage.read_bytes() };
    row.device_bytes_per_byte = usage.device.map(|_| ratio(device_bytes, value_bytes));
    row.busy_cpus = usage.per_second(usage.cpu_seconds);

    let operations = match row.load {
        Load::Commit => syncs(&row, &measured, ceilings),
        Load::Read | Load::ReadBesideWrites => small_reads(&row, ceilings),
    };
    let operations = operations.map(|candidate| unless_short_of_cpu(candidate, usage, resources));
    let mut candidates: Vec<_> =
        [device_bytes_of(&row, usage, ceilings), operations].into_iter().flatten().collect();
    row.share_of_ceiling = candidates.iter().map(|candidate| candidate.share).reduce(f64::max);
    // The writes beside reads use up their limit, which does not hold for the reads.
    let counts =
        |resource| row.load == Load::Commit || matches!(resource, IoResource::ReadBytes | IoResource::Reads);
    candidates.extend(io_limit(resources, usage, counts));
    candidates.extend(quota(resources, usage));
    let others_share = candidates.iter().map(|candidate| candidate.share).fold(0.0, f64::max);
    candidates.push(processors(&row, calls, usage, resources, others_share));
    (row.limit, row.reason) = choose(candidates, usage.busy_share());
    Row { latency: measured.calls.latencies, ..row }
}

/// What has kept a load without the engine from reaching the limit of the device, if anything may have.
pub(crate) fn outside_device(resources: &Resources, calls: &Calls, usage: &Usage) -> Option<Limit> {
    let cgroup_share = [io_limit(resources, usage, |_| true), quota(resources, usage)].into_iter().flatten();
    let cgroup_share = cgroup_share.map(|candidate| candidate.share).fold(0.0, f64::max);
    let cpu_share = calls.runnable_share().max(usage.per_second(usage.cpu_seconds) / resources.cpus as f64);
    if cgroup_share >= MIN_SHARE {
        Some(Limit::Cgroup)
    } else if cgroup_share >= LOW_SHARE || is_throttled(usage) {
        Some(Limit::Unknown)
    } else if cpu_share >= MIN_SHARE {
        Some(Limit::Cpu)
    } else {
        // A limit that this process cannot see, such as that of a cgroup outside its container, leaves the device idle.
        (cpu_share >= LOW_SHARE || usage.device_share() < LOW_SHARE).then_some(Limit::Unknown)
    }
}

/// `busy_share` is the use of the processors by all programs.
fn choose(mut candidates: Vec<Candidate>, busy_share: f64) -> (Limit, String) {
    let share = |candidate: &Candidate| candidate.share.min(1.0);
    candidates.sort_by(|one, other| share(other).total_cmp(&share(one)));
    let is_high = |candidate: &&Candidate| candidate.share >= candidate.min_share;
    let mut named = candidates.iter().filter(is_high).filter(|candidate| candidate.limit != Limit::Unknown);
    let Some(first) = named.next() else {
        let nearest = &candidates[0];
        if busy_share >= SATURATED_SHARE {
            let busy = format!("the processors were busy for {} of the time", percent(busy_share));
            return (Limit::Unknown, format!("The evidence is unclear: {busy}, and {}.", nearest.evidence));
        }
        let lead = if is_high(&nearest) { "The evidence is unclear" } else { "Nothing was clearly used up" };
        return (Limit::Unknown, format!("{lead}: {}.", nearest.evidence));
    };
    // A ceiling that does not show the device's limit is no rival, unless its share is clearly higher.
    let unclear = candidates.iter().filter(|other| other.limit == Limit::Unknown && other.share <= MAX_SHARE);
    let unclear = unclear.filter(|other| share(other) > share(first) + MIN_LEAD);
    let close = named.filter(|other| other.limit != first.limit && share(other) + MIN_LEAD > share(first));
    match close.chain(unclear).next() {
        Some(other) => {
            (Limit::Unknown, format!("Two limits are close: {}, and {}.", first.evidence, other.evidence))
        }
        None => (first.limit, sentence(&first.evidence)),
    }
}

fn sentence(clause: &str) -> String {
    format!("{}{}.", clause[..1].to_uppercase(), &clause[1..])
}

fn percent(share: f64) -> String {
    format!("{:.0} %", share * 100.0)
}

/// For example `90 % of the ceiling`.
fn share_of(ceiling: &Ceiling, share: f64) -> String {
    let whose = if ceiling.limit == Limit::Cgroup { "a ceiling that a cgroup sets" } else { "the ceiling" };
    format!("{} of {whose}", percent(share))
}

/// The limit that a row shares with a ceiling of which it has reached `share`.
fn limit_of(ceiling: &Ceiling, share: f64) -> Limit {
    // The engine needs more CPU time than the ceiling's load, so the processors have their own evidence.
    if share > MAX_SHARE || ceiling.limit == Limit::Cpu { Limit::Unknown } else { ceiling.limit }
}

fn device_bytes_of(row: &Row, usage: &Usage, ceilings: &Ceilings) -> Option<Candidate> {
    let of = |load, verb: &str, rate: f64| {
        let ceiling = ceilings.large(load)?;
        let share = ratio(rate, device_bytes_per_second(ceiling));
        let evidence =
            format!("the device {verb} {}/s, which is {}", bytes(rate as u64), share_of(ceiling, share));
        Some(Candidate { limit: limit_of(ceiling, share), share, min_share: MIN_SHARE, evidence })
    };
    // A process does not count the bytes that it reads through a map.
    let values_read = if row.load == Load::Commit { 0.0 } else { row.bytes_per_second };
    let writes = of(DeviceLoad::DurableWrite, "wrote", usage.per_second(usage.written_bytes()));
    let reads = of(DeviceLoad::RandomRead, "read", usage.per_second(usage.read_bytes()).max(values_read));
    let (own, other) = if row.load == Load::Commit { (writes?, reads) } else { (reads?, writes) };
    let Some(other) = other else { return Some(own) };

    let mixed_load = ceilings.mixed_load.filter(|load| *load <= MAX_SHARED_LOAD && own.limit == other.limit);
    let together = mixed_load.map_or(0.0, |load| (own.share + other.share) / load);
    // Commits wait for the read-back of their pages, but reads wait for no write.
    let larger = if row.load == Load::Commit && other.share > own.share { other } else { own };
    if larger.share < MIN_SHARE && together > larger.share {
        let evidence =
            format!("reads and writes together moved {} of the bytes that the device can", percent(together));
        return Some(Candidate { share: together, evidence, ..larger });
    }
    Some(larger)
}

/// A store has one sync of its log in flight. Checkpoints sync too, which only the device's flushes show.
fn syncs(row: &Row, measured: &Measured, ceilings: &Ceilings) -> Option<Candidate> {
    let ceiling = ceilings.small(DeviceLoad::DurableWrite, row.stores)?;
    // If closing takes most of the time, the log's syncs do not explain the rate.
    let seconds = measured.calls.seconds.max(measured.usage.seconds * MIN_OPERATIONS_SHARE);
    let rate = ratio(measured.log_syncs as f64, seconds);
    let of_logs = ("the logs synced", rate, ratio(rate, ceiling.operations_per_second), ceiling);

    // On btrfs, a sync of the log can take fewer requests than one of the ceiling. Then only requests are comparable.
    let of_logs = match row.device.zip(ceiling.device) {
        Some((own, of_ceiling)) if of_logs.2 > MAX_SHARE => {
            let rate = own.writes_per_second;
            ("the device wrote", rate, ratio(rate, of_ceiling.writes_per_second), ceiling)
        }
        _ => of_logs,
    };

    let flushes =
        |ceiling: &Ceiling| ceiling.device.and_then(|device| device.flushes_per_second).unwrap_or(0.0);
    let most_flushes = ceilings.all.iter().max_by(|one, other| flushes(one).total_cmp(&flushes(other)))?;
    let rate = row.device.and_then(|device| device.flushes_per_second).unwrap_or(0.0);
    let of_device = ("the device flushed", rate, ratio(rate, flushes(most_flushes)), most_flushes);
    // With FUA, the ceiling's writes need no flushes.
    let needs_flushes = flushes(ceiling) * row.stores as f64 >= ceiling.operations_per_second / 2.0;
    let prefers_device = needs_flushes && of_device.2 > of_logs.2 && of_device.2 <= MAX_SHARE;

    let (subject, rate, share, ceiling) = if prefers_device { of_device } else { of_logs };
    let evidence =
        format!("{subject} {} times a second, which is {}", rounded(rate), share_of(ceiling, share));
    Some(of_operations(ceiling, share, evidence, ceilings))
}

fn small_reads(row: &Row, ceilings: &Ceilings) -> Option<Candidate> {
    let ceiling = ceilings.small(DeviceLoad::RandomRead, row.depth())?;
    // A lookup may also read pages of the index. The kernel splits the read of a long value.
    let max_reads_per_key = if row.value_bytes <= MAX_UNSPLIT_BYTES { 3.0 } else { 1.0 };
    let device_reads = row.device.map_or(0.0, |device| device.reads_per_second);
    let rate = device_reads.clamp(row.operations_per_second, max_reads_per_key * row.operations_per_second);
    let share = ratio(rate, ceiling.operations_per_second);
    let evidence = format!("{} reads a second are {} at this depth", rounded(rate), share_of(ceiling, share));
    Some(of_operations(ceiling, share, evidence, ceilings))
}

/// Without enough CPU time, the kernel's own threads make small operations slow, and those of the ceiling too.
fn unless_short_of_cpu(candidate: Candidate, usage: &Usage, resources: &Resources) -> Candidate {
    let is_near_quota = quota(resources, usage).is_some_and(|quota| quota.share >= LOW_SHARE);
    let is_device_idle = usage.device_share() < LOW_SHARE;
    let is_saturated = usage.busy_share() >= SATURATED_SHARE;
    let is_weak = candidate.share < SATURATED_SHARE || is_device_idle;
    let is_doubtful = candidate.limit != Limit::Cgroup && (is_near_quota || (is_saturated && is_weak));
    if is_doubtful { Candidate { limit: Limit::Unknown, ..candidate } } else { candidate }
}

/// On a device with few bytes a second, those limit even small operations.
fn of_operations(ceiling: &Ceiling, share: f64, evidence: String, ceilings: &Ceilings) -> Candidate {
    let is_fixed_cost = ceiling.limit == Limit::Cgroup || ceilings.fixed_cost_share(ceiling) >= LOW_SHARE;
    let limit = if is_fixed_cost { limit_of(ceiling, share) } else { Limit::Unknown };
    Candidate { limit, share, min_share: MIN_OPERATIONS_SHARE, evidence }
}

fn io_limit(resources: &Resources, usage: &Usage, counts: impl Fn(IoResource) -> bool) -> Option<Candidate> {
    let limits = resources.io_limits.iter().zip(&usage.io_limit_seconds);
    let limits = limits.filter(|((resource, _), _)| counts(*resource));
    let ((_, name), seconds) = limits.max_by(|one, other| one.1.total_cmp(other.1))?;
    let share = usage.per_second(*seconds);
    // A throttle allows a short burst, and counts the requests that still wait.
    let evidence = format!("the cgroup used {} of its limit of {name}", percent(share.min(1.0)));
    Some(Candidate { limit: Limit::Cgroup, share, min_share: MIN_SHARE, evidence })
}

fn quota(resources: &Resources, usage: &Usage) -> Option<Candidate> {
    let cpus = resources.quota_cpus?;
    // Other processes of the cgroup can use up the quota too.
    let share = usage.per_second((usage.cpu_seconds / cpus).max(usage.exhausted_seconds));
    let evidence =
        format!("the cgroup used {} of its quota of {} CPUs", percent(share.min(1.0)), number(cpus));
    Some(Candidate { limit: Limit::Cgroup, share, min_share: MIN_SHARE, evidence })
}

fn is_throttled(usage: &Usage) -> bool {
    usage.per_second(usage.exhausted_seconds) > MAX_HARMLESS_EXHAUSTION
}

/// `others_share` is the highest share of any other resource.
fn processors(
    row: &Row,
    calls: &Calls,
    usage: &Usage,
    resources: &Resources,
    others_share: f64,
) -> Candidate {
    let own_share = row.busy_cpus / resources.cpus as f64;
    let busy_share = usage.busy_share();
    let device_share = usage.device_share();
    let runnable_threads = ratio(calls.runnable_seconds, calls.seconds);
    let own = format!("this process kept {} of {} processors busy", number(row.busy_cpus), resources.cpus);

    // The kernel's threads and other programs take CPU time too.
    let wants_more = own_share >= 0.5 || (runnable_threads >= 1.0 && device_share < LOW_SHARE);
    let is_saturated = busy_share >= SATURATED_SHARE && wants_more && others_share < LOW_SHARE;
    let is_serial =
        row.load == Load::Commit && row.busy_cpus >= row.stores as f64 && device_share < LOW_SHARE / 2.0;
    let (share, evidence) = if own_share >= MIN_SHARE {
        (own_share, own)
    } else if calls.runnable_share() >= MIN_SHARE {
        let share = calls.runnable_share();
        (
            share,
            format!(
                "the calling threads had a processor or waited for one for {} of the time",
                percent(share)
            ),
        )
    } else if is_saturated {
        (MIN_SHARE, format!("the processors were busy for {} of the time, and {own}", percent(busy_share)))
    } else if is_serial && others_share < LOW_SHARE {
        (MIN_SHARE, format!("the device was mostly idle, and {own}: each store has one serial stage"))
    } else {
        (own_share, own)
    };
    // A thread that a quota has stopped counts as waiting for a processor.
    let limit = if is_throttled(usage) { Limit::Unknown } else { Limit::Cpu };
    Candidate { limit, share, min_share: MIN_SHARE, evidence }
}

#[cfg(test)]
mod tests;
