//! Decides what a job of fio says about syncs. A job is never idle, so its latencies must explain its rate.

use bench::measure::units::{micros, rounded};

use crate::saved::results::{Bounds, Doubt, LeftOut, Source, Syncs};
use crate::verdict::rules::{P99_US, STALL_US, wait_p99_us};

/// The syncs of larger writes measure throughput.
const MAX_BYTES_PER_SYNC: f64 = 65_536.0;
/// No device completes a sync faster.
const MIN_SYNC_US: f64 = 5.0;
/// The latencies must cover this share of a job's time, apart from fio's own work for each write.
const MIN_EXPLAINED: f64 = 0.7;
const MAX_OVERHEAD_US: f64 = 100.0;
/// With libaio, the latency of a sync includes that of its write.
const MAX_EXPLAINED: f64 = 2.5;

const RUN_AGAIN: &str =
    "run fio 3.5 or later with --ioengine=sync --fdatasync=1 --bs=2300, and give all of its output";
const NO_SYNCS: &str =
    "has no latencies of syncs, which fio 3.5 or later reports with --ioengine=sync --fdatasync=1";
const CUT: &str = "has a latency that is cut off or unreadable";
const TOO_LARGE: &str =
    "has more than 64 KiB of writes for each sync, and a log has a few: use --bs=2300 --fdatasync=1";

#[derive(Default)]
pub(super) struct Job {
    pub(super) name: String,
    pub(super) has_failed: bool,
    pub(super) options: Options,
    /// The number of jobs whose figures were added up.
    pub(super) threads: Option<f64>,
    pub(super) runtime_ms: Option<f64>,
    pub(super) reads: Direction,
    pub(super) writes: Direction,
    pub(super) syncs: Latencies,
    pub(super) sync_count: Option<f64>,
    /// Whether the text has percentiles whose heading, and so their kind and unit, was cut.
    pub(super) has_stray_percentiles: bool,
    /// Whether a latency may lack digits or its unit, and no other figure limits it.
    pub(super) has_cut_latency: bool,
}

/// The reads or the writes of a job.
#[derive(Default)]
pub(super) struct Direction {
    pub(super) per_second: Option<f64>,
    pub(super) count: Option<f64>,
    pub(super) bytes: Option<f64>,
    pub(super) submission: Latencies,
    pub(super) completion: Latencies,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Options {
    /// With O_SYNC or O_DSYNC, the write itself waits for the disk.
    pub(super) has_synchronous_writes: bool,
    pub(super) has_sync_file_range: bool,
    pub(super) has_rate_limit: bool,
    pub(super) writes_per_sync: Option<f64>,
    pub(super) depth: Option<f64>,
}

impl Options {
    pub(super) fn new(option: impl Fn(&str) -> Option<String>) -> Options {
        let positive = |name| option(name)?.parse().ok().filter(|value| (1.0..1e9).contains(value));
        Options {
            has_synchronous_writes: matches!(option("sync").as_deref(), Some("1" | "sync" | "dsync")),
            has_sync_file_range: option("sync_file_range").is_some(),
            has_rate_limit: ["rate", "rate_iops", "thinktime"]
                .into_iter()
                .filter_map(&option)
                .any(|limit| limit != "0"),
            writes_per_sync: positive("fdatasync").or(positive("fsync")),
            depth: positive("iodepth"),
        }
    }
}

impl Direction {
    fn latencies(&self) -> Latencies {
        self.completion.after(&self.submission)
    }
}

impl Job {
    /// With `--status-interval`, fio reports a job again and again, each time from its start, so no total falls. `None`
    /// if one does, and otherwise whether one has risen.
    pub(super) fn continues(&self, earlier: &Job) -> Option<bool> {
        let totals = |job: &Job| {
            let Job { runtime_ms, reads, writes, syncs, .. } = job;
            [*runtime_ms, reads.count, writes.count, writes.completion.max, syncs.max]
                .map(|total| total.unwrap_or(0.0))
        };
        let (now, before) = (totals(self), totals(earlier));
        // The normal format rounds a maximum when its unit changes.
        let has_fallen = now.iter().zip(before).any(|(now, before)| *now < before * 0.99);
        (self.name == earlier.name && !has_fallen).then(|| now != before)
    }

    pub(super) fn result(&self, name: String) -> Result<Syncs, LeftOut> {
        let syncs = if self.has_failed {
            Err("ended with an error")
        } else if self.options.has_sync_file_range && !self.options.has_synchronous_writes {
            Err("uses --sync_file_range, which makes nothing durable")
        } else {
            self.durable_writes().map_err(|why| if self.has_cut_latency { CUT } else { why })
        };
        match syncs {
            Ok(syncs) if self.has_cut_latency => {
                Ok(Syncs { name, count: self.count(), doubt: Doubt::implausible(CUT, RUN_AGAIN), ..syncs })
            }
            Ok(syncs) => Ok(Syncs { name, count: self.count(), ..syncs }),
            Err(why) => Err(LeftOut { name, why: why.to_owned(), looks_bad: self.looks_bad() }),
        }
    }

    fn durable_writes(&self) -> Result<Syncs, &'static str> {
        let writes = self.writes.latencies();
        let is_timed = !self.syncs.is_empty() && self.syncs.bounds(0.5)[1] >= MIN_SYNC_US;
        let has_syncs = !self.syncs.is_empty() || self.sync_count.or(self.options.writes_per_sync).is_some();
        if !has_syncs && !self.options.has_synchronous_writes {
            let why = if self.has_stray_percentiles {
                "has percentiles without the line above them"
            } else {
                NO_SYNCS
            };
            return self.possible_syncs(&writes).ok_or(why);
        }
        if self.is_large() {
            return Err(TOO_LARGE);
        }
        let latencies = if is_timed { self.syncs.after(&writes) } else { writes };
        let is_synchronous = self.options.has_synchronous_writes && !latencies.is_empty();
        if is_timed || is_synchronous {
            let without_write = is_timed && !is_synchronous;
            let without_write_us = without_write.then(|| [0.5, 0.99].map(|share| self.syncs.bounds(share)));
            let syncs = Syncs { without_write_us, ..latencies.syncs() };
            // With libaio and a deep queue, fio can report such a sync.
            if self.runtime_ms.is_some_and(|ms| syncs.longest_us > (ms + 1.0) * 1.1e3) {
                let why =
                    format!("has a latency of {}, which is longer than its run", micros(syncs.longest_us));
                let doubt = Doubt::implausible(why, RUN_AGAIN);
                return Ok(Syncs { wait_us: syncs.p99_us, longest_us: syncs.p99_us[0], doubt, ..syncs });
            }
            return Ok(Syncs { doubt: self.doubt(&syncs), ..syncs });
        }
        self.untimed(&latencies)
            .ok_or("lacks the 99th percentile of its syncs and its rate: it may be cut off")
    }

    fn doubt(&self, syncs: &Syncs) -> Option<Doubt> {
        if syncs.p50_us[1] < MIN_SYNC_US {
            return Doubt::implausible("has writes that are too fast to have reached a disk", RUN_AGAIN);
        }
        if let Some((taken_us, explained_us)) = self.time_per_sync_us().zip(self.explained_us()) {
            let is_too_slow = explained_us + MAX_OVERHEAD_US < taken_us * MIN_EXPLAINED;
            let depth = self.threads.and(self.options.depth);
            if is_too_slow || depth.is_some_and(|depth| explained_us > taken_us * depth * MAX_EXPLAINED) {
                let [taken, explained] = [taken_us, explained_us].map(micros);
                let why = format!("took {taken} for each sync by its rate, but {explained} by its latencies");
                return Doubt::implausible(why, RUN_AGAIN);
            }
        }
        if !self.syncs.percentiles.is_sorted_by_key(|step| step.1) || self.has_stray_percentiles {
            Doubt::implausible("has percentiles that do not belong together", RUN_AGAIN)
        } else if syncs.wait_us[1].is_infinite() || self.lacks_typical_latency() {
            Doubt::incomplete("lacks the 99th percentile of its syncs", RUN_AGAIN)
        } else {
            None
        }
    }

    /// A maximum alone cannot be checked against the rate. Synchronous writes do not show the syncs after them.
    fn lacks_typical_latency(&self) -> bool {
        let has_syncs = !self.syncs.is_empty() || self.options.writes_per_sync.is_some();
        let latencies = if has_syncs { &self.syncs } else { &self.writes.completion };
        latencies.mean.is_none() && latencies.percentiles.is_empty()
    }

    /// Before version 3.5, fio did not time syncs. With libaio, some later versions time only their submission.
    fn untimed(&self, writes: &Latencies) -> Option<Syncs> {
        let is_explained =
            |us: f64| !self.syncs.is_empty() && us * MIN_EXPLAINED < writes.mean.unwrap_or(0.0) + MIN_SYNC_US;
        let mean_us = self.time_per_sync_us();
        let doubt = match mean_us.filter(|us| !is_explained(*us)) {
            None if self.syncs.is_empty() => return None,
            None => Doubt::implausible(
                "has syncs that were not timed, or too fast to have reached a disk",
                RUN_AGAIN,
            ),
            Some(us) => {
                let (rate, mean) = (rounded(self.writes.per_second?), micros(us));
                let why = format!(
                    "did not time its syncs; {rate} writes a second give a mean of {mean}, but no p99"
                );
                Doubt::incomplete(why, RUN_AGAIN)
            }
        };
        let (mean_us, known) = (mean_us.unwrap_or(0.0), writes.syncs());
        // In a deep queue, a write waits mostly for the other writes.
        let wait_us = known.wait_us[0] / self.options.depth.unwrap_or(1.0);
        Some(Syncs {
            source: Source::FioRate,
            p50_us: [mean_us, f64::INFINITY],
            p99_us: [0.0, f64::INFINITY],
            wait_us: [wait_us.max(mean_us), f64::INFINITY],
            longest_us: known.longest_us.max(mean_us).max(self.syncs.longest()),
            doubt,
            ..known
        })
    }

    /// Without the command line, time that is in no latency may be that of syncs, or of a limit on the rate.
    fn possible_syncs(&self, writes: &Latencies) -> Option<Syncs> {
        let (taken_us, mean_us) = (self.time_per_sync_us()?, writes.mean?);
        let [taken, mean] = [taken_us, mean_us].map(micros);
        let why =
            format!("took {taken} for each write, whose latency is {mean}, and has no latencies of syncs");
        let unknown = [0.0, f64::INFINITY];
        (mean_us + MAX_OVERHEAD_US < taken_us * MIN_EXPLAINED && !self.is_large()).then(|| Syncs {
            source: Source::FioRate,
            p50_us: unknown,
            p99_us: unknown,
            wait_us: unknown,
            doubt: Some(Doubt { why, remedy: RUN_AGAIN, looks_bad: self.looks_bad() }),
            ..Syncs::default()
        })
    }

    fn write_count(&self) -> Option<f64> {
        self.writes.count.or_else(|| Some((self.writes.per_second? * self.runtime_ms? / 1e3).round()))
    }

    fn writes_per_sync(&self) -> f64 {
        let counted = self.write_count().zip(self.sync_count).map(|(writes, syncs)| writes / syncs);
        counted.filter(|ratio| ratio.is_normal()).or(self.options.writes_per_sync).unwrap_or(1.0)
    }

    fn count(&self) -> Option<f64> {
        self.sync_count.or_else(|| Some((self.write_count()? / self.writes_per_sync()).ceil()))
    }

    fn is_large(&self) -> bool {
        // The normal format rounds the bytes to three digits.
        self.writes
            .bytes
            .zip(self.count())
            .is_some_and(|(bytes, count)| bytes > count * MAX_BYTES_PER_SYNC * 1.02)
    }

    /// The time of one thread for a sync and its writes, according to the rate.
    fn time_per_sync_us(&self) -> Option<f64> {
        let rate = self.writes.per_second.filter(|rate| *rate > 0.0 && !self.options.has_rate_limit)?;
        let reading_us = self.reads.per_second.unwrap_or(0.0) * self.reads.latencies().mean.unwrap_or(0.0);
        let writing_us = self.threads.unwrap_or(1.0) * 1e6 - reading_us / self.options.depth.unwrap_or(1.0);
        Some(writing_us / rate * self.writes_per_sync()).filter(|us| *us > 0.0)
    }

    /// The same time according to the latencies.
    fn explained_us(&self) -> Option<f64> {
        // Without a mean, the p99 is a generous estimate of it.
        let mean = |latencies: &Latencies| match latencies.is_empty() {
            true => Some(0.0),
            false => latencies.mean.or(latencies.percentile(0.99)).or(latencies.max),
        };
        Some(mean(&self.syncs)? + mean(&self.writes.latencies())? * self.writes_per_sync())
    }

    /// For a job that is not judged.
    fn looks_bad(&self) -> bool {
        let depth = self.options.depth.unwrap_or(1.0);
        let is_slow = |all: &Latencies| all.longest() > STALL_US || all.bounds(0.99)[0] > P99_US * depth;
        // A write of etcd can wait for four syncs.
        let max_mean_us = if self.is_large() { P99_US } else { P99_US / 4.0 };
        self.has_failed
            || self.has_stray_percentiles
            || self.has_cut_latency
            || [&self.syncs, &self.writes.latencies(), &self.reads.latencies()].into_iter().any(is_slow)
            || self.time_per_sync_us().is_some_and(|us| us > max_mean_us)
    }
}

/// On average, writes to the page cache are faster than this.
const MAX_CACHED_WRITE_US: f64 = 200.0;
/// fio's list of percentiles ends above this share, at 99.99 %.
const FULL_LIST_SHARE: f64 = 0.9998;
/// fio prints at most 20.
pub(super) const MAX_PERCENTILES: usize = 100;

/// The figures that fio prints for one kind of latency, and the bounds that follow from any part of them.
/// Times are in microseconds.
#[derive(Clone, Default)]
pub(super) struct Latencies {
    /// Pairs of a share from 0 to 1 and a latency, by rising share.
    pub(super) percentiles: Vec<(f64, f64)>,
    pub(super) max: Option<f64>,
    pub(super) mean: Option<f64>,
    pub(super) deviation: Option<f64>,
    /// Of a sum, the longest of either part: they need not have been slow at the same time.
    pub(super) longest_part: Option<f64>,
}

impl Latencies {
    /// JSON has zeros for what fio did not measure.
    pub(super) fn is_empty(&self) -> bool {
        self.longest() == 0.0
    }

    /// A lower bound, if the maximum is missing.
    fn longest(&self) -> f64 {
        let highest = self.percentiles.iter().map(|step| step.1).chain(self.mean).fold(0.0, f64::max);
        // Percentiles are rounded up, so they can exceed the maximum a little.
        self.longest_part.or(self.max.filter(|max| *max > highest * 0.9)).unwrap_or(highest)
    }

    pub(super) fn percentile(&self, share: f64) -> Option<f64> {
        self.percentiles.iter().find(|step| step.0 == share).map(|step| step.1)
    }

    /// The median, unless the tail alone gives a higher mean.
    fn estimated_mean(&self) -> f64 {
        let tails = self.percentiles.iter().map(|(share, us)| (1.0 - share) * us);
        tails.chain(self.percentile(0.5)).fold(0.0, f64::max)
    }

    /// Adds the write before each sync. With `--direct=1`, or on a frozen file system, it is the write that waits.
    /// Likewise adds the submission before each completion, which is where libaio waits.
    pub(super) fn after(&self, earlier: &Latencies) -> Latencies {
        let mut sum = self.clone();
        let mean = earlier.mean.unwrap_or_else(|| earlier.estimated_mean());
        if mean > MAX_CACHED_WRITE_US {
            for (share, us) in &mut sum.percentiles {
                *us += earlier.percentile(*share).unwrap_or(mean);
            }
        }
        sum.longest_part = Some(self.longest().max(earlier.longest()));
        sum.max = self.max.map(|own| own + earlier.longest());
        sum.mean = self.mean.map(|own| own + mean);
        sum.deviation = self.deviation.map(|own| own.hypot(earlier.deviation.unwrap_or(0.0)));
        sum
    }

    fn bounds(&self, share: f64) -> Bounds {
        let low =
            self.percentiles.iter().filter(|step| step.0 <= share).map(|step| step.1).fold(0.0, f64::max);
        if self.percentile(share).is_some() {
            return [low; 2];
        }
        let next = self.percentiles.iter().find(|step| step.0 > share).map(|step| step.1);
        // The inequalities of Markov and Cantelli hold for any distribution.
        let markov = self.mean.map(|mean| mean / (1.0 - share));
        let odds = (share / (1.0 - share)).sqrt();
        let cantelli = self
            .mean
            .zip(self.deviation)
            .map(|(mean, deviation)| [mean - deviation / odds, mean + deviation * odds]);
        let low = cantelli.map_or(low, |bounds| bounds[0].max(low));
        let highs = [next, self.max, markov, cantelli.map(|bounds| bounds[1])];
        [low, highs.into_iter().flatten().fold(f64::INFINITY, f64::min).max(low)]
    }

    pub(super) fn syncs(&self) -> Syncs {
        let (p50_us, p99_us) = (self.bounds(0.5), self.bounds(0.99));
        let mean = self.mean.unwrap_or(0.0);
        // On average, a latency exceeds the mean plus x by at most the variance divided by 4x.
        let by_variance = self.deviation.map(|deviation| mean + 25.0 * deviation.powi(2) / mean);
        let max_wait_us = by_variance.into_iter().chain(self.max).fold(f64::INFINITY, f64::min);
        let wait_us = match self.percentiles.last() {
            Some(&(share, last_us)) if share >= 0.99 => {
                // Where the list was shortened, the latencies after its end can be as long as the maximum.
                let tail_us = self.max.filter(|_| share < FULL_LIST_SHARE).unwrap_or(last_us);
                let [low, high] =
                    [last_us, tail_us].map(|us| self.wait_us(self.mean.unwrap_or(p50_us[1]), us));
                [low, high.min(max_wait_us).max(low)]
            }
            _ => [0.0, max_wait_us],
        };
        let wait_us = [0, 1].map(|end| wait_us[end].max(p99_us[end]).max(mean));
        Syncs { p50_us, p99_us, wait_us, longest_us: self.longest(), ..Syncs::default() }
    }

    /// The latencies above the last percentile are taken to be `tail_us`.
    fn wait_us(&self, mean: f64, tail_us: f64) -> f64 {
        let mut steps = self.percentiles.clone();
        let mut periods: Vec<_> = steps.windows(2).map(|pair| (pair[1].0 - pair[0].0, pair[0].1)).collect();
        periods.extend(self.percentiles.last().map(|last| (1.0 - last.0, tail_us)));
        steps.extend(self.percentiles.last().map(|last| (1.0, last.1)));
        // Stalls can be too few for any percentile. Their share follows from the variance that the others leave.
        steps.insert(0, (0.0, mean));
        let explained: f64 = steps
            .windows(2)
            .map(|pair| (pair[1].0 - pair[0].0) * pair[1].1.min(2.0 * pair[0].1).powi(2))
            .sum();
        let squares = self.deviation.map_or(0.0, |deviation| deviation.powi(2) + mean.powi(2));
        periods.push((((squares - explained) / self.longest().powi(2)).max(0.0), self.longest()));
        wait_p99_us(&periods, mean)
    }
}
