//! Names what kept a rate from being higher.
//!
//! Each resource gets the share of its capacity that the measurement has used. A resource is the limit if its share is
//! high, and clearly above that of any other. If none is used up, a full stage of the store is the limit. A wrong name is
//! worse than none, so all else is unknown.

mod ceilings;

use base::host::IoResource;
use ceilings::MAX_EVIDENCE_SHARE;
pub use ceilings::{Ceiling, DeviceLoad, Limit, Traffic};
pub(crate) use ceilings::{Ceilings, SLOWER_SHARE};

use super::counters::{APPLY, Counters, LOG, Resources, ratio};
use crate::measure::printable;
use crate::measure::units::{self, bytes, number, rounded};

/// The least share of a limit.
const MIN_SHARE: f64 = 0.8;
/// The same for syncs and small requests. A thread does its other work between them, so their share is never complete.
const MIN_OPERATIONS_SHARE: f64 = 0.7;
/// The limit's share must exceed that of another limit by this much.
const MIN_LEAD: f64 = 0.1;
/// A resource with a lower share is not the limit.
const LOW_SHARE: f64 = 0.6;
/// Processors are saturated from this share of their time on.
const SATURATED_SHARE: f64 = 0.85;
/// Up to this [`Ceilings::mixed_load`], reads and writes share the bytes of the device.
const MAX_SHARED_LOAD: f64 = 1.3;
/// A CPU quota has no notable effect if fewer of its periods than this share are used up.
const MAX_HARMLESS_THROTTLING: f64 = 0.1;

/// What a measurement has done.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Work {
    Commits {
        stores: usize,
    },
    /// Other writes do not count.
    Reads {
        depth: usize,
    },
    /// Any mix, without ceilings.
    Mixed,
}

/// A measurement, and what it is compared with.
pub(crate) struct Evidence<'a> {
    pub(crate) work: Work,
    pub(crate) total: &'a Counters,
    /// The share of the time in which a calling thread had a processor or waited for one.
    pub(crate) runnable_share: f64,
    pub(crate) ceilings: &'a Ceilings,
    pub(crate) resources: &'a Resources,
}

pub(crate) struct Finding<'a> {
    pub(crate) limit: Limit,
    /// One sentence.
    pub(crate) reason: String,
    /// The ceiling of which the measurement has the highest share, and that share.
    pub(crate) nearest: Option<(&'a Ceiling, f64)>,
}

/// One resource, and how much of it was used.
struct Candidate<'a> {
    limit: Limit,
    share: f64,
    min_share: f64,
    evidence: String,
    ceiling: Option<&'a Ceiling>,
}

impl<'a> Evidence<'a> {
    pub(crate) fn finding(&self) -> Finding<'a> {
        let operations = match self.work {
            Work::Commits { stores } => [self.syncs(stores), self.writes()],
            Work::Reads { depth } => [self.small_reads(depth), None],
            Work::Mixed => [None, None],
        };
        let operations = operations.into_iter().flatten().map(|it| self.unless_short_of_cpu(it));
        let mut candidates = Vec::from_iter(self.device_bytes().into_iter().chain(operations));
        let nearest = candidates.iter().filter_map(|it| Some((it.ceiling?, it.share)));
        let nearest = nearest.max_by(|one, other| one.1.total_cmp(&other.1));
        candidates.extend(self.io_limit());
        // The store has measured that it waits, so a lower share is enough to tell for what.
        if self.commit_path().is_some_and(|(_, waiting)| waiting >= MIN_OPERATIONS_SHARE) {
            candidates.iter_mut().for_each(|it| it.min_share = LOW_SHARE);
        }
        candidates.extend(self.quota());
        // Deep reads can keep the processors busy even without the engine. Such a ceiling says nothing about the device.
        let is_rival = |it: &&Candidate<'_>| {
            !it.ceiling.is_some_and(|it| {
                it.load == DeviceLoad::RandomRead && matches!(it.limit, Limit::Cpu | Limit::Unknown)
            })
        };
        let others_share = candidates.iter().filter(is_rival).map(|it| it.share).fold(0.0, f64::max);
        candidates.push(self.processors(others_share));
        let (limit, reason) =
            choose(candidates).unwrap_or_else(|nearest| self.without_full_resource(&nearest));
        Finding { limit, reason, nearest }
    }

    /// What has kept a load without the engine from reaching the limit of the device, if anything may have.
    pub(crate) fn outside_device(&self) -> Option<Limit> {
        let cgroup_share =
            [self.io_limit(), self.quota()].into_iter().flatten().map(|it| it.share).fold(0.0, f64::max);
        let cpu_share = self.runnable_share.max(self.own_cpu_share());
        if cgroup_share >= MIN_SHARE {
            Some(Limit::Cgroup)
        } else if cgroup_share >= LOW_SHARE || self.is_throttled() {
            Some(Limit::Unknown)
        } else if cpu_share >= MIN_SHARE {
            Some(Limit::Cpu)
        } else {
            // A limit that this process cannot see, such as that of a cgroup outside its container, leaves the device idle.
            (cpu_share >= LOW_SHARE || self.total.device_share() < LOW_SHARE).then_some(Limit::Unknown)
        }
    }

    /// The shares of the time in which the stages that commits wait for were busy, and waited for the device. Those are
    /// the log and apply, and the others while commits are stalled.
    fn commit_path(&self) -> Option<(f64, f64)> {
        let total = self.total;
        total.fullest_stage()?;
        let sum = |is_direct: bool| {
            let stages =
                total.stages.iter().filter(|(name, _)| [LOG, APPLY].contains(&name.as_str()) == is_direct);
            stages.fold((0.0, 0.0), |sum, (_, it)| (sum.0 + it.busy_seconds, sum.1 + it.waiting_seconds))
        };
        let ((busy, waiting), deferred) = (sum(true), sum(false));
        let stalled = |seconds| total.stalled_seconds * ratio(seconds, deferred.0 + deferred.1);
        Some((total.per_second(busy + stalled(deferred.0)), total.per_second(waiting + stalled(deferred.1))))
    }

    /// `nearest` has the highest share.
    fn without_full_resource(&self, nearest: &Candidate<'_>) -> (Limit, String) {
        let is_clear =
            !self.is_throttled() && (nearest.share < nearest.min_share || nearest.limit == Limit::Cpu);
        if let Some((busy, waiting)) =
            self.commit_path().filter(|(busy, waiting)| busy + waiting >= LOW_SHARE)
            && is_clear
        {
            let (limit, state) = if busy > waiting {
                (Limit::Cpu, "were busy")
            } else {
                (Limit::Stage, "waited for the device")
            };
            let share = percent(busy.max(waiting).min(1.0));
            let reason = format!(
                "The serial stages of a commit {state} for {share} of the time, and {}.",
                nearest.evidence
            );
            return (limit, reason);
        }
        let lead = match self.total.busy_share() {
            share if share >= SATURATED_SHARE => {
                format!("The evidence is unclear: the processors were {} busy, and", percent(share))
            }
            _ if nearest.share >= nearest.min_share => "The evidence is unclear:".to_owned(),
            _ => "Nothing was clearly used up:".to_owned(),
        };
        let callers = match self.work {
            Work::Reads { .. } => {
                format!(" The callers waited for {} of their time.", percent(1.0 - self.runnable_share))
            }
            _ => String::new(),
        };
        (Limit::Unknown, format!("{lead} {}.{callers}", nearest.evidence))
    }

    /// Compares `rate` with the ceiling of its time. `best` is the highest of its kind.
    fn against(
        &self,
        best: &'a Ceiling,
        subject: String,
        rate: f64,
        of: impl Fn(&Ceiling) -> f64,
    ) -> Candidate<'a> {
        let ceiling = self.ceilings.during(best, self.total, rate, &of);
        let share = ratio(rate, of(ceiling));
        let whose =
            if ceiling.limit == Limit::Cgroup { "a ceiling that a cgroup sets" } else { "the ceiling" };
        // On a device with few bytes a second, those limit even small operations.
        let is_clear =
            ceiling.is_large() || ceiling.limit == Limit::Cgroup || self.ceilings.is_fixed_cost(ceiling);
        // The engine needs more CPU time than the ceiling's load, so the processors have their own evidence.
        let is_evidence = is_clear && share <= MAX_EVIDENCE_SHARE && ceiling.limit != Limit::Cpu;
        Candidate {
            limit: if is_evidence { ceiling.limit } else { Limit::Unknown },
            share,
            min_share: if ceiling.is_large() { MIN_SHARE } else { MIN_OPERATIONS_SHARE },
            evidence: format!("{subject}, which is {} of {whose}", percent(share)),
            ceiling: Some(ceiling),
        }
    }

    fn device_bytes(&self) -> Option<Candidate<'a>> {
        let of = |load, verb: &str, count: f64| {
            let rate = self.total.per_second(count);
            let subject = format!("the device {verb} {}/s", bytes(rate as u64));
            Some(self.against(self.ceilings.large(load)?, subject, rate, Ceiling::device_bytes_per_second))
        };
        let writes = of(DeviceLoad::DurableWrite, "wrote", self.total.written_bytes);
        let reads = of(DeviceLoad::RandomRead, "read", self.total.read_bytes);
        let is_commit = matches!(self.work, Work::Commits { .. });
        let (own, other) = if is_commit { (writes?, reads) } else { (reads?, writes) };
        let Some(other) = other else { return Some(own) };

        let mixed_load =
            self.ceilings.mixed_load.filter(|load| *load <= MAX_SHARED_LOAD && own.limit == other.limit);
        let together = mixed_load.map_or(0.0, |load| (own.share + other.share) / load);
        // Commits wait for the read-back of their pages, but reads wait for no write.
        let larger = if is_commit && other.share > own.share { other } else { own };
        if larger.share < MIN_SHARE && together > larger.share {
            // The sum is an estimate, and no ceiling of its own.
            let share = together.min(1.0);
            let evidence = format!(
                "reads and writes together moved {} of the bytes that the device can",
                percent(share)
            );
            return Some(Candidate { share, evidence, ..larger });
        }
        Some(larger)
    }

    /// A store has one sync of its log in flight. Checkpoints sync too, which only the device's flushes show.
    fn syncs(&self, stores: usize) -> Option<Candidate<'a>> {
        let (ceiling, traffic) =
            (self.ceilings.small(DeviceLoad::DurableWrite, stores)?, Traffic::of(self.total));
        let times = |ceiling, subject: &str, rate: f64, of: fn(&Ceiling) -> f64| {
            self.against(ceiling, format!("{subject} {} times a second", rounded(rate)), rate, of)
        };
        let rate = self.total.per_second(self.total.stage(LOG).count);
        let of_logs = match (times(ceiling, "the logs synced", rate, |it| it.operations_per_second), traffic)
        {
            // On btrfs, a sync of the log can take fewer requests than one of the ceiling. Then only those are comparable.
            (of_logs, Some(own)) if of_logs.share > MAX_EVIDENCE_SHARE => {
                let writes = |it: &Ceiling| it.device.map_or(0.0, |device| device.writes_per_second);
                times(ceiling, "the device wrote", own.writes_per_second, writes)
            }
            (of_logs, _) => of_logs,
        };

        let flushes = |it: &Ceiling| it.device.and_then(|device| device.flushes_per_second).unwrap_or(0.0);
        let most_flushes =
            self.ceilings.all.iter().max_by(|one, other| flushes(one).total_cmp(&flushes(other)))?;
        let rate = traffic.and_then(|device| device.flushes_per_second).unwrap_or(0.0);
        let of_device = times(most_flushes, "the device flushed", rate, flushes);
        // With FUA, the ceiling's writes need no flushes.
        let needs_flushes = flushes(ceiling) * stores as f64 >= ceiling.operations_per_second / 2.0;
        let prefers_device =
            needs_flushes && of_device.share > of_logs.share && of_device.share <= MAX_EVIDENCE_SHARE;
        Some(if prefers_device { of_device } else { of_logs })
    }

    fn writes(&self) -> Option<Candidate<'a>> {
        let ceiling = self.ceilings.best(|it| it.load == DeviceLoad::RandomWrite)?;
        let rate = Traffic::of(self.total)?.data_writes_per_second();
        let subject = format!("the device took {} writes a second", rounded(rate));
        Some(
            self.against(ceiling, subject, rate, |it| it.device.map_or(0.0, Traffic::data_writes_per_second)),
        )
    }

    fn small_reads(&self, depth: usize) -> Option<Candidate<'a>> {
        let ceiling = self.ceilings.small(DeviceLoad::RandomRead, depth)?;
        // A lookup may also read pages of the index, one after another. The parts of a long value are read together.
        let Counters { keys, read_bytes, device, .. } = *self.total;
        let max_reads_per_key = if read_bytes <= keys * f64::from(128 << 10) { 4.0 } else { 1.0 };
        let rate = self.total.per_second(device.map_or(keys, |it| it.reads.min(max_reads_per_key * keys)));
        let subject = format!("the device read {} times a second at this depth", rounded(rate));
        Some(self.against(ceiling, subject, rate, |it| it.operations_per_second))
    }

    /// Without enough CPU time, the kernel's own threads make small operations slow, and those of the ceiling too.
    fn unless_short_of_cpu(&self, candidate: Candidate<'a>) -> Candidate<'a> {
        let is_near_quota = self.quota().is_some_and(|quota| quota.share >= LOW_SHARE);
        let is_saturated = self.total.busy_share() >= SATURATED_SHARE;
        let is_weak = candidate.share < SATURATED_SHARE || self.total.device_share() < LOW_SHARE;
        let is_doubtful = candidate.limit != Limit::Cgroup && (is_near_quota || (is_saturated && is_weak));
        if is_doubtful { Candidate { limit: Limit::Unknown, ..candidate } } else { candidate }
    }

    fn io_limit(&self) -> Option<Candidate<'a>> {
        // The writes beside reads use up their limit, which does not hold for the reads.
        let counts = |resource| {
            !matches!(self.work, Work::Reads { .. })
                || matches!(resource, IoResource::ReadBytes | IoResource::Reads)
        };
        let limits = self.resources.io_limits.iter().zip(&self.total.io_limit_seconds);
        let limits = limits.filter(|((resource, _), _)| counts(*resource));
        let ((_, name), seconds) = limits.max_by(|one, other| one.1.total_cmp(other.1))?;
        Some(self.of_cgroup(*seconds, &format!("limit of {name}")))
    }

    fn quota(&self) -> Option<Candidate<'a>> {
        let cpus = self.resources.quota_cpus?;
        // Other processes of the cgroup can use up the quota too.
        let seconds = (self.total.cpu_seconds / cpus).max(self.total.throttled_seconds);
        Some(self.of_cgroup(seconds, &format!("quota of {} CPUs", number(cpus))))
    }

    fn of_cgroup(&self, seconds: f64, limit: &str) -> Candidate<'a> {
        // A throttle allows a short burst, and counts the requests that still wait.
        let share = self.total.per_second(seconds).min(1.0);
        let evidence = format!("the cgroup used {} of its {limit}", percent(share));
        Candidate { limit: Limit::Cgroup, share, min_share: MIN_SHARE, evidence, ceiling: None }
    }

    fn is_throttled(&self) -> bool {
        self.total.per_second(self.total.throttled_seconds) > MAX_HARMLESS_THROTTLING
    }

    fn own_cpu_share(&self) -> f64 {
        self.total.per_second(self.total.cpu_seconds) / self.resources.cpus as f64
    }

    /// `others_share` is the highest share of any other resource.
    fn processors(&self, others_share: f64) -> Candidate<'a> {
        let (own_share, busy_share, cpus) =
            (self.own_cpu_share(), self.total.busy_share(), self.resources.cpus);
        let own = format!("this process kept {} of {cpus} processors busy", number(own_share * cpus as f64));
        // The kernel's threads and other programs take CPU time too.
        let wants_more = own_share >= 0.5 || self.total.device_share() < LOW_SHARE;
        let (share, evidence) = if own_share >= MIN_SHARE {
            (own_share, own)
        } else if self.runnable_share >= MIN_SHARE {
            let share = percent(self.runnable_share);
            (
                self.runnable_share,
                format!("the calling threads had a processor or waited for one for {share} of the time"),
            )
        } else if busy_share >= SATURATED_SHARE && wants_more && others_share < LOW_SHARE {
            (
                MIN_SHARE,
                format!("the processors were busy for {} of the time, and {own}", percent(busy_share)),
            )
        } else {
            (own_share, own)
        };
        // A thread that a quota has stopped counts as waiting for a processor.
        let limit = if self.is_throttled() { Limit::Unknown } else { Limit::Cpu };
        Candidate { limit, share, min_share: MIN_SHARE, evidence, ceiling: None }
    }
}

/// Fails with the candidate that has the highest share, if none is clearly used up.
fn choose(mut candidates: Vec<Candidate<'_>>) -> Result<(Limit, String), Candidate<'_>> {
    let share = |candidate: &Candidate<'_>| candidate.share.min(1.0);
    candidates.sort_by(|one, other| share(other).total_cmp(&share(one)));
    let named = || candidates.iter().filter(|it| it.limit != Limit::Unknown);
    let is_high = |it: &&Candidate<'_>| it.share >= it.min_share;
    let Some(first) = named().find(is_high) else { return Err(candidates.swap_remove(0)) };
    // A ceiling that does not show the device's limit is no rival, unless its share is clearly higher.
    let unclear =
        candidates.iter().filter(|other| other.limit == Limit::Unknown && other.share <= MAX_EVIDENCE_SHARE);
    let unclear = unclear.filter(|other| share(other) > share(first) + MIN_LEAD);
    let rivals = named().filter(|other| is_high(other) || share(other) > share(first));
    let close = rivals.filter(|other| other.limit != first.limit && share(other) + MIN_LEAD > share(first));
    Ok(match close.chain(unclear).next() {
        Some(other) => {
            (Limit::Unknown, format!("Two limits are close: {}, and {}.", first.evidence, other.evidence))
        }
        None => (first.limit, format!("{}{}.", first.evidence[..1].to_uppercase(), &first.evidence[1..])),
    })
}

/// For example `log, 12 % busy and 80 % waiting`. `None` if no stage has worked.
pub(crate) fn fullest_stage(total: &Counters) -> Option<String> {
    let (name, stage) = total.fullest_stage()?;
    let [busy, waiting] = [stage.busy_seconds, stage.waiting_seconds].map(|it| percent(total.per_second(it)));
    Some(format!("{}, {busy} busy and {waiting} waiting", printable(name)))
}

/// In whole percents.
pub(crate) fn percent(share: f64) -> String {
    units::percent((share * 100.0).round() / 100.0)
}

#[cfg(test)]
mod tests;
