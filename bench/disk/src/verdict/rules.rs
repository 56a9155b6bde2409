//! Decides whether a disk is fit for a program, and why not. The rules are a pure function of a [`Measurement`].

use bench::measure::units::{bytes, micros, number};

use crate::document::{Fitness, Judgment, Measurement, Program};
use crate::member_calls;

/// A twentieth of the second that Kubernetes promises for a mutating call, which needs several writes.
pub(crate) const P99_US: f64 = 50e3;
/// The default election timeout.
pub(crate) const STALL_US: f64 = 1e6;
/// etcd's guidance for the p99 of a sync of its log, and of a backend commit.
pub(crate) const SYNC_P99_US: f64 = 10e3;
pub(crate) const COMMIT_P99_US: f64 = 25e3;
pub(crate) const MIN_SAMPLES: usize = 100;
/// The time of a request outside the disk, in Graven and in etcd.
const REQUEST_US: [f64; 2] = [170.0, 400.0];
/// A machine that pauses for more of the time can hide the disk's delays.
const MAX_PAUSED_SHARE: f64 = 0.5;
/// With more pauses, a burst can slow down on a disk that has no credit.
const MAX_PAUSED_SHARE_FOR_CREDIT: f64 = 0.2;
/// The known error of the model: the p99 of a real member is mostly within this factor, and at worst that much higher.
pub(crate) const USUAL_ERROR: f64 = 1.3;
const WORST_ERROR: f64 = 3.0;

const SAMPLES_REMEDY: &str = "give a longer --duration, or a longer --round for endure";
const DOUBT_REMEDY: &str = "give a directory directly on a disk, or test this storage with a power cut (graven-disk honesty write --help)";
pub(crate) const STALL_REMEDY: &str =
    "find what stops the disk (snapshots, backups, a migration, discards), or use a local SSD";
pub(crate) const LATENCY_REMEDY: &str =
    "use a disk with faster syncs: a local SSD, or a volume with more IOPS";
const CREDIT_REMEDY: &str =
    "use a volume whose base rate suffices, without burst credit; `graven-disk endure` finds that rate";
const CGROUP_REMEDY: &str =
    "raise the limit of the container or the service (io.max or blkio.throttle), also for the member";
const UNEVEN_REMEDY: &str =
    "use a disk that no other machine or container shares, or raise its limits on throughput and IOPS";

/// What "fit" means for all commands. Both latencies are of writes, from their due time.
pub(crate) fn fitness(p99_us: f64, longest_us: f64) -> Fitness {
    if p99_us > P99_US || longest_us > STALL_US { Fitness::Unfit } else { Fitness::Fit }
}

/// A verdict with its cause and remedy.
pub(crate) type Finding = (Fitness, String, &'static str);

impl Judgment {
    /// Adds the model's error to the range of the p99 that the samples allow, and marks a verdict within it as close.
    pub(crate) fn new(
        finding: Finding,
        p99_us: f64,
        [low_us, high_us]: [f64; 2],
        longest_us: f64,
    ) -> Judgment {
        let range = [low_us.min(p99_us) / USUAL_ERROR, high_us.max(p99_us * WORST_ERROR)].map(f64::round);
        let close = finding.0 == fitness(p99_us, longest_us)
            && fitness(range[0], longest_us / USUAL_ERROR) != fitness(range[1], longest_us * USUAL_ERROR);
        let (fitness, cause, remedy) = (finding.0, finding.1, finding.2.to_owned());
        let p99_range_us = range[1].is_finite().then_some(range);
        Judgment { fitness, p99_us, longest_us, puts_per_second: None, cause, remedy, close, p99_range_us }
    }
}

pub(crate) fn judge(measurement: &Measurement, program: Program) -> Judgment {
    let (figures, request_us) = (measurement.of(program), REQUEST_US[program as usize]);
    let all_us = measurement.seconds * 1e6;
    let stalls: Vec<_> = measurement.rare_stalls_us.iter().map(|us| (1.0, *us)).collect();
    // A neighbor may have been busy only in Graven's turns. etcd, which syncs more, would have done no better then.
    let shared_us = if measurement.neighbors.is_empty() { 0.0 } else { measurement.graven.p99_us };
    let stalled_us = wait_p99_us(&stalls, all_us) + figures.sync_p50_us;
    let predict =
        |own_us: f64| own_us.max(shared_us).max(stalled_us).max(figures.slowdown_p99_us) + request_us;
    let p99_us = predict(figures.p99_us);
    let longest_us = figures.longest_us.max(measurement.longest_stall_us).max(p99_us);
    let finding = if let Some(cause) = &measurement.refused_call {
        (Fitness::Unfit, cause.clone(), member_calls::REMEDY)
    } else if let Some(reason) = &measurement.lost_writes {
        let cause = format!("a power cut can lose acknowledged writes. {}", reason.trim_end_matches('.'));
        let remedy = if measurement.in_memory {
            "give a directory on a disk"
        } else if measurement.lacks_journal {
            "use XFS, or ext4 with a journal, at every layer; `tune2fs -O has_journal` adds one"
        } else {
            "let syncs flush the disk's cache; `graven-disk honesty check` shows whether they do"
        };
        (Fitness::Unfit, cause, remedy)
    } else if measurement.pauses.share > MAX_PAUSED_SHARE {
        let cause = "this program had no CPU for most of the time".to_owned();
        (Fitness::CouldNotTell, cause, "raise its CPU limit, or run it on an idle machine")
    } else if fitness(p99_us, longest_us) == Fitness::Unfit {
        let (cause, remedy) = explain(measurement, program);
        (Fitness::Unfit, cause, remedy)
    } else if measurement.syncs_doubted {
        let cause = "the writes are fast enough, but there is a sign that they are not durable".to_owned();
        (Fitness::CouldNotTell, cause, DOUBT_REMEDY)
    } else if figures.writes < MIN_SAMPLES {
        (Fitness::CouldNotTell, format!("{} writes are too few for a p99", figures.writes), SAMPLES_REMEDY)
    } else {
        (Fitness::Fit, String::new(), "")
    };
    let running = 1.0 - measurement.rare_stalls_us.iter().sum::<f64>() / all_us;
    let puts_per_second = (figures.put_us > 0.0).then(|| running * 1e6 / (figures.put_us + request_us));
    let range_us = figures.p99_range_us.map_or([p99_us; 2], |range| range.map(predict));
    let judgment = Judgment::new(finding, p99_us, range_us, longest_us);
    Judgment { puts_per_second, close: judgment.close && !measurement.is_never_fit(), ..judgment }
}

/// The p99 of the wait of a request that arrives at a random moment of `all_us`, if the disk is busy for these periods
/// (count, length).
pub(crate) fn wait_p99_us(periods: &[(f64, f64)], all_us: f64) -> f64 {
    let mut periods = periods.to_vec();
    periods.sort_by(|one, other| other.1.total_cmp(&one.1));
    let (mut count, mut busy_us) = (0.0, 0.0);
    // Without their last `wait`, the longest periods cover 1 % of the time.
    let waits = periods.iter().map(|(more, length_us)| {
        count += more;
        busy_us += more * length_us;
        (busy_us - all_us / 100.0) / count
    });
    waits.fold(0.0, f64::max)
}

/// The likeliest cause of slow writes, and its remedy.
fn explain(measurement: &Measurement, program: Program) -> (String, &'static str) {
    let figures = measurement.of(program);
    let (sync, tail) = (micros(figures.sync_p50_us), micros(figures.sync_p99_us));
    let needed = bytes(figures.device_bytes_per_second.unwrap_or(figures.bytes_per_second) as u64);
    let stall_us = measurement.longest_stall_us;
    let is_slow = figures.sync_p50_us * [2.0, 4.0][program as usize] > P99_US * 0.6;
    if let Some(limit) = &measurement.reached_io_limit {
        (format!("a cgroup limits this process to {limit}, and the load reaches that limit"), CGROUP_REMEDY)
    } else if !measurement.neighbors.is_empty() && !is_slow {
        let longest = micros(measurement.graven.longest_us.max(measurement.etcd.longest_us));
        let cause = format!("writes wait for up to {longest} while other processes use the disk");
        (cause, "give the member a disk of its own, or stop those processes and check again")
    } else if stall_us > 8.0 * figures.sync_p50_us && (stall_us > STALL_US || figures.p99_us <= P99_US * 0.9)
    {
        (format!("the disk stalls for up to {}", micros(stall_us)), STALL_REMEDY)
    } else if let Some(earlier) = figures.earlier_sync_us.map(micros) {
        let cause =
            format!("the disk slowed down and stayed so: a sync took {earlier} at first, and then {sync}");
        (cause, CREDIT_REMEDY)
    } else if figures.slowdown_p99_us > P99_US && figures.p99_us <= P99_US {
        let slow = micros(figures.slowdown_p99_us);
        let cause =
            format!("the disk is slow at times: a sync mostly takes {sync}, but then a write takes {slow}");
        (cause, STALL_REMEDY)
    } else if measurement.credit_ended && measurement.pauses.share <= MAX_PAUSED_SHARE_FOR_CREDIT {
        let cause = format!("the disk is fast only while its credit lasts; then the p99 of a sync is {tail}");
        (cause, CREDIT_REMEDY)
    } else if measurement.etcd.sync_p50_us > 3.0 * measurement.etcd.put_us && measurement.etcd.put_us > 0.0 {
        // Syncs are much slower under the load than for one client. The larger writes of etcd show that first.
        let writes = number(measurement.writes_per_second);
        let cause = format!("the disk is at its limit with {writes} writes and {needed} a second");
        (cause, "raise the volume's limits on throughput and IOPS")
    } else if is_slow {
        let commit = ["", ", and for a backend commit"][program as usize];
        let cause =
            format!("a sync takes {sync}, and a write may also wait for the sync before its own{commit}");
        (cause, LATENCY_REMEDY)
    } else {
        let longest = micros(figures.longest_us);
        let cause = format!("the disk is uneven: a sync takes {sync}, but some writes wait for {longest}");
        (cause, UNEVEN_REMEDY)
    }
}

#[cfg(test)]
mod tests {
    use Fitness::{CouldNotTell, Fit, Unfit};

    use super::*;
    use crate::document::Figures;

    fn judged(change: fn(&mut Measurement)) -> [Judgment; 2] {
        let graven =
            Figures { writes: 600, p99_us: 4e3, sync_p50_us: 2e3, put_us: 2e3, ..Figures::default() };
        let mut measurement =
            Measurement { seconds: 60.0, etcd: graven.clone(), graven, ..Measurement::default() };
        change(&mut measurement);
        Program::ALL.map(|program| judge(&measurement, program))
    }

    #[test]
    fn each_fault_has_its_verdicts_and_its_cause() {
        let expect = |fitness, cause: &str, change| {
            let [graven, etcd] = judged(change);
            assert_eq!([graven.fitness, etcd.fitness], fitness, "{cause}");
            assert!(etcd.cause.contains(cause) && etcd.remedy.is_empty() == cause.is_empty(), "{etcd:?}");
        };
        expect([Fit; 2], "", |disk| disk.neighbors = vec!["dd".into()]);
        expect([Unfit; 2], "stalls for up to 4 s", |disk| disk.longest_stall_us = 4e6);
        expect([Unfit; 2], "lose acknowledged writes. No flush", |disk| {
            disk.lost_writes = Some("No flush.".into())
        });
        expect([Unfit; 2], "cannot map", |disk| disk.refused_call = Some("cannot map".into()));
        expect([CouldNotTell; 2], "not durable", |disk| disk.syncs_doubted = true);
        expect([CouldNotTell, Unfit], "uneven", |disk| (disk.syncs_doubted, disk.etcd.p99_us) = (true, 51e3));
        expect([Fit; 2], "", |disk| disk.reached_io_limit = Some("wiops=40".into()));
        expect([Fit, Unfit], "a cgroup limits this process to wiops=40", |disk| {
            (disk.etcd.p99_us, disk.reached_io_limit) = (80e3, Some("wiops=40".into()))
        });
        expect([Fit, Unfit], "uneven", |disk| disk.etcd.p99_us = 51e3);
        expect([Fit, Unfit], "backend commit", |disk| {
            (disk.etcd.p99_us, disk.etcd.sync_p50_us, disk.etcd.put_us) = (80e3, 20e3, 25e3)
        });
        expect([Fit, Unfit], "at its limit", |disk| (disk.etcd.p99_us, disk.etcd.sync_p50_us) = (80e3, 20e3));
        expect([Fit, Unfit], "credit", |disk| (disk.etcd.p99_us, disk.credit_ended) = (80e3, true));
        expect([Fit, Unfit], "uneven", |disk| {
            (disk.etcd.p99_us, disk.credit_ended, disk.pauses.share) = (80e3, true, 0.45)
        });
        expect([Fit, Unfit], "slowed down", |disk| {
            (disk.etcd.p99_us, disk.etcd.earlier_sync_us) = (80e3, Some(1.0))
        });
        expect([Fit, Unfit], "other processes", |disk| {
            (disk.etcd.p99_us, disk.neighbors) = (80e3, vec!["dd".into()])
        });
        expect([Unfit; 2], "other processes", |disk| {
            (disk.graven.p99_us, disk.neighbors) = (80e3, vec!["dd".into()])
        });
        expect([Fit, Unfit], "slow at times", |disk| disk.etcd.slowdown_p99_us = 200e3);
        expect([Fit, CouldNotTell], "too few", |disk| disk.etcd.writes = 99);
        expect([CouldNotTell; 2], "no CPU", |disk| disk.pauses.share = 0.6);
    }

    #[test]
    fn short_stalls_count_by_their_share_of_the_time() {
        assert_eq!(judged(|disk| disk.rare_stalls_us = vec![400e3])[0].fitness, Fit);
        assert_eq!(judged(|disk| disk.rare_stalls_us = vec![400e3; 3])[0].fitness, Unfit);
        assert_eq!(wait_p99_us(&[(5.0, 50e3), (3.0, 400e3)], 60e6), 200e3);
    }

    #[test]
    fn a_verdict_within_the_error_is_close() {
        let expect = |fitness, close, change| {
            let [graven, _] = judged(change);
            assert_eq!((graven.fitness, graven.close), (fitness, close), "{graven:?}");
        };
        expect(Fit, false, |disk| disk.graven.p99_us = 15e3);
        expect(Fit, true, |disk| disk.graven.p99_us = 20e3);
        expect(Fit, true, |disk| disk.graven.p99_range_us = Some([3e3, 60e3]));
        expect(Fit, true, |disk| disk.longest_stall_us = 0.9e6);
        expect(Unfit, true, |disk| disk.graven.p99_us = 60e3);
        expect(Unfit, false, |disk| disk.graven.p99_us = 70e3);
        expect(Unfit, false, |disk| (disk.graven.p99_us, disk.longest_stall_us) = (60e3, 2e6));
        expect(Unfit, false, |disk| (disk.graven.p99_us, disk.lost_writes) = (60e3, Some(String::new())));
    }
}
