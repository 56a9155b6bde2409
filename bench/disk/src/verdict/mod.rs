//! Builds the verdict of a report: the [`rules`] for each program, etcd's guidance, and the user's own bounds.

mod nodes;
#[cfg(test)]
mod recorded;
pub(crate) mod rules;
mod show;

use std::time::Duration;

use bench::measure::Latencies;
use bench::measure::units::{counted, micros, number, rounded};
pub(crate) use nodes::{conclude_search, count_text};
pub(crate) use rules::judge;
use rules::{COMMIT_P99_US, MIN_SAMPLES, P99_US, STALL_US, SYNC_P99_US};
pub(crate) use show::{headline, judgment_lines, section, table};

use crate::document::{Document, Figures, Fitness, Judgment, Requirement, Size, Timeouts, Verdict};
pub(crate) use crate::document::{Measurement, Program};
use crate::phase::Thresholds;

/// `document` has the other phases of `qualify`, if any.
pub(crate) fn conclude(
    measurement: &Measurement,
    program: Program,
    document: &Document,
    thresholds: &Thresholds,
) -> Verdict {
    let judgments = Program::ALL.map(|program| judge(measurement, program));
    let [graven, etcd] =
        Program::ALL.map(|program| program_size(measurement, program, &judgments[program as usize]));
    let guidance = guidance(&measurement.etcd);
    let summary = show::lines(measurement, &judgments, &guidance, document.kind);
    let mut sizes = vec![graven, guidance, etcd];
    if program == Program::Etcd {
        sizes.reverse();
    }
    let Judgment { p99_us, longest_us, .. } = judgments[program as usize];
    let mut own = own_bounds(document, thresholds, p99_us);
    if !own.is_empty() {
        // A percentile of syncs counts a stall only once, however long it is.
        let allowed_us = thresholds.p99.max(thresholds.p999).map_or(0.0, |bound| bound.as_secs_f64() * 1e6);
        own.push(at_most("longest write", longest_us, STALL_US.max(allowed_us)));
        own.extend(unmet_basics(measurement));
        sizes.insert(0, size("your own bounds", own));
    }
    let time = document.over_time.as_ref();
    let quick = document.quick.then(|| "a quick run is not reliable: run it without --quick".to_owned());
    let pauses =
        time.and_then(|time| time.pause_warning()).filter(|_| measurement.pauses.warning().is_none());
    let sync_us = time.map_or(measurement.of(program).sync_p99_us, |time| time.sync.micros(0.999));
    let timeouts =
        Timeouts::of(sync_us / 1e3, time.map_or(0.0, |time| time.longest_ms()).max(longest_us / 1e3));
    let ([graven, etcd], doubts) = (judgments.map(Some), quick.into_iter().chain(pauses).collect());
    Verdict { outcome: sizes[0].fitness, doubts, sizes, timeouts, graven, etcd, summary }
}

/// The requirements besides speed that the storage does not meet.
fn unmet_basics(measurement: &Measurement) -> Vec<Requirement> {
    let missed = |what| requirement(what, "no".into(), "yes".into(), false);
    let mut unmet = Vec::from_iter(measurement.refused_call.as_ref().map(|_| missed("a member can start")));
    let syncs = missed(if measurement.lacks_journal { "a journal" } else { "syncs reach the medium" });
    if measurement.lost_writes.is_some() {
        unmet.push(syncs);
    } else if measurement.syncs_doubted {
        unmet.push(Requirement { found: "doubtful".into(), fitness: Fitness::CouldNotTell, ..syncs });
    }
    unmet
}

fn program_size(measurement: &Measurement, program: Program, judgment: &Judgment) -> Size {
    let p99 = at_most("p99 of a write, from its due time", judgment.p99_us, P99_US);
    let mut demands = [p99, at_most("longest write", judgment.longest_us, STALL_US)];
    // Without writes no bound is met, but a stall can still miss one.
    if measurement.of(program).writes == 0 {
        for one in demands.iter_mut().filter(|one| one.fitness == Fitness::Fit) {
            one.found.clear();
            one.fitness = Fitness::CouldNotTell;
        }
    }
    let demands = demands.into_iter().chain(unmet_basics(measurement));
    let name = format!("{}, {}", program.name(), counted(measurement.nodes as usize, "node"));
    Size { name, fitness: judgment.fitness, demands: demands.collect() }
}

fn guidance(etcd: &Figures) -> Size {
    let mut demands = vec![
        at_most("p99 of a sync of etcd's log", etcd.sync_p99_us, SYNC_P99_US),
        at_most("p99 of a backend commit", etcd.commit_p99_us, COMMIT_P99_US),
    ];
    // A very short run may end before etcd's first backend commit.
    if etcd.writes < MIN_SAMPLES || etcd.commit_p99_us == 0.0 {
        demands.iter_mut().for_each(|one| one.fitness = one.fitness.and(Fitness::CouldNotTell));
    }
    size("etcd's guidance", demands)
}

/// `p99_us` is that of the control plane's load.
fn own_bounds(document: &Document, thresholds: &Thresholds, p99_us: f64) -> Vec<Requirement> {
    let mut demands = Vec::new();
    if let Some(time) = &document.over_time {
        for (name, flag, share, bound) in
            [("p99", "--p99", 0.99, thresholds.p99), ("p99.9", "--p999", 0.999, thresholds.p999)]
        {
            let Some(bound) = bound else { continue };
            demands.push(percentile(&format!("{name} of a sync ({flag})"), &time.sync, share, bound));
            // A slow period has few syncs, but its full share of the writes.
            let what = format!("{name} of a write, from its due time ({flag})");
            demands.push(at_most(&what, time.write_us(share).max(p99_us), bound.as_secs_f64() * 1e6));
        }
    }
    if let Some((bound, commit)) = thresholds.puts.zip(document.commit.as_ref()) {
        let knee = commit.knee.map_or(0.0, |knee| knee.per_second);
        let server = document.prediction.as_ref().and_then(|prediction| prediction.at(1_000));
        let (found, bound) = (server.map_or(knee, |server| server.per_second.min(knee)), bound as f64);
        let what = "puts/s, the lower of knee and server (--puts)";
        demands.push(requirement(what, rounded(found), format!(">= {}", rounded(bound)), found >= bound));
    }
    demands
}

/// A percentile needs five samples above it, unless the median of 20 already exceeds the bound.
fn percentile(what: &str, syncs: &Latencies, share: f64, bound: Duration) -> Requirement {
    let (found, count) =
        (at_most(what, syncs.micros(share), bound.as_secs_f64() * 1e6), syncs.count() as f64);
    if count * (1.0 - share) >= 5.0 || (count >= 20.0 && syncs.quantile(0.5) > bound) {
        return found;
    }
    let lacks = format!("{} syncs are too few", number(count));
    Requirement { found: String::new(), lacks, fitness: Fitness::CouldNotTell, ..found }
}

/// A figure without samples is 0.
fn at_most(what: &str, found_us: f64, bound_us: f64) -> Requirement {
    let found = if found_us > 0.0 { micros(found_us) } else { String::new() };
    requirement(what, found, format!("<= {}", micros(bound_us)), found_us <= bound_us)
}

fn requirement(what: &str, found: String, bound: String, is_met: bool) -> Requirement {
    let fitness = if is_met { Fitness::Fit } else { Fitness::Unfit };
    Requirement { what: what.to_owned(), found, lacks: String::new(), bound, fitness }
}

pub(crate) fn size(name: &str, demands: Vec<Requirement>) -> Size {
    let fitness = demands.iter().fold(Fitness::Fit, |fitness, requirement| fitness.and(requirement.fitness));
    Size { name: name.to_owned(), fitness, demands }
}

/// etcd's defaults and its maximum election timeout.
const HEARTBEAT_MS: u64 = 100;
const ELECTION_MS: u64 = 1_000;
const MAX_ELECTION_MS: u64 = 50_000;
/// Values are rounded up to multiples of these.
const HEARTBEAT_STEP_MS: f64 = 50.0;
const ELECTION_STEP_MS: f64 = 500.0;

/// Recommends a heartbeat interval and an election timeout for members on such disks.
///
/// etcd's rule is a heartbeat interval of about one round trip and an election timeout of at least ten times that. The
/// disk adds to this, because leader and follower both wait for their syncs. So the heartbeat interval is twice the
/// p99.9 of a sync, and the election timeout is twice the longest sync. Both are at least etcd's defaults, and the
/// timeout is at most etcd's limit of 50 s.
impl Timeouts {
    /// Derives the timeouts from the p99.9 and the maximum of the sync latency.
    pub(crate) fn of(p999_ms: f64, longest_ms: f64) -> Timeouts {
        let up = |value: f64, step: f64| ((value / step).ceil() * step) as u64;
        let heartbeat = up(p999_ms * 2.0, HEARTBEAT_STEP_MS).clamp(HEARTBEAT_MS, MAX_ELECTION_MS / 10);
        let election = up(longest_ms * 2.0, ELECTION_STEP_MS).max(heartbeat * 10).max(ELECTION_MS);
        Timeouts { heartbeat_ms: heartbeat, election_ms: election.min(MAX_ELECTION_MS) }
    }
}

#[cfg(test)]
mod tests {
    use Fitness::{CouldNotTell, Fit, Unfit};

    use super::*;

    #[test]
    fn the_outcome_is_that_of_the_program_or_of_the_users_bounds() {
        let document =
            serde_json::from_str(include_str!("../../../../tools/tests/reports/qualify-2.json")).unwrap();
        let outcome = |disk: &Measurement, program, puts| {
            conclude(disk, program, &document, &Thresholds { puts, ..Thresholds::default() }).outcome
        };
        let mut disk = Measurement { seconds: 60.0, ..Measurement::default() };
        (disk.graven.writes, disk.etcd.p99_us, disk.etcd.sync_p99_us) = (600, 80e3, 20e3);
        assert_eq!(Program::ALL.map(|program| outcome(&disk, program, None)), [Fit, Unfit]);
        assert_eq!([1, u64::MAX].map(|puts| outcome(&disk, Program::Etcd, Some(puts))), [Fit, Unfit]);
        let stalling = Measurement { longest_stall_us: 4e6, ..disk.clone() };
        let doubted = Measurement { syncs_doubted: true, ..disk.clone() };
        let refusing = Measurement { refused_call: Some(String::new()), ..disk.clone() };
        for puts in [None, Some(1)] {
            let outcomes = [&doubted, &refusing].map(|disk| outcome(disk, Program::Graven, puts));
            assert_eq!(outcomes, [CouldNotTell, Unfit]);
        }
        let losing = Measurement { lost_writes: Some(String::new()), ..disk };
        assert_eq!([stalling, losing].map(|disk| outcome(&disk, Program::Graven, Some(1))), [Unfit; 2]);
    }

    #[test]
    fn etcds_guidance_is_not_met_without_writes_or_commits() {
        let document = Document::new(std::path::Path::new("."), false);
        for (writes, commit_us, fitness, text) in [
            (600, 1e3, Fit, "is met"),
            (600, 0.0, CouldNotTell, "is not judged"),
            (600, 0.0, CouldNotTell, "backend commit not measured"),
            (0, 0.0, CouldNotTell, "etcd: could not tell (no write was measured)"),
            (9, 1e3, CouldNotTell, "is not judged"),
            (9, 90e3, Unfit, "is missed"),
        ] {
            let mut disk = Measurement { seconds: 60.0, ..Measurement::default() };
            (disk.etcd.writes, disk.etcd.commit_p99_us) = (writes, commit_us);
            let verdict = conclude(&disk, Program::Graven, &document, &Thresholds::default());
            assert_eq!(verdict.sizes[1].fitness, fitness);
            assert_eq!(verdict.sizes[2].demands[0].found_text() == "not measured", writes == 0);
            assert!(verdict.summary.concat().contains(text), "{text}");
        }
    }

    #[test]
    fn a_few_syncs_can_only_miss_a_bound() {
        for (count, ms, fitness) in
            [(500, 2, Fit), (499, 2, CouldNotTell), (20, 20, Unfit), (19, 20, CouldNotTell)]
        {
            let mut syncs = Latencies::new();
            syncs.record_many(Duration::from_millis(ms), count);
            assert_eq!(percentile("", &syncs, 0.99, Duration::from_millis(10)).fitness, fitness);
        }
    }

    #[test]
    fn the_users_bound_counts_from_the_due_time() {
        let mut document: Document =
            serde_json::from_str(include_str!("../../../../tools/tests/reports/qualify-2.json")).unwrap();
        let thresholds = Thresholds { p99: Some(Duration::from_millis(10)), ..Thresholds::default() };
        // 10 s of the phase `time` have slow syncs, or a pause of the machine; or the last phase is slow.
        for (slow_syncs, p99_us, outcome) in [(50, 2e3, Unfit), (0, 2e3, Fit), (0, 40e3, Unfit)] {
            let time = document.over_time.as_mut().unwrap();
            time.sync.clear();
            time.sync.record_many(Duration::from_millis(1), 20_000);
            (0..slow_syncs).for_each(|_| time.sync.record(Duration::from_millis(200)));
            time.steady = bench::measure::Timeline::new();
            for at in 0..30 {
                time.steady
                    .record_at(Duration::from_secs(at), Duration::from_millis(if at < 20 { 2 } else { 300 }));
            }
            let mut disk = Measurement { seconds: 60.0, ..Measurement::default() };
            disk.graven.p99_us = p99_us;
            assert_eq!(conclude(&disk, Program::Graven, &document, &thresholds).outcome, outcome);
        }
    }

    #[test]
    fn little_space_unknown_durability_and_a_close_verdict_each_get_a_line() {
        let document = Document::new(std::path::Path::new("."), false);
        let lines =
            |disk: &Measurement| conclude(disk, Program::Graven, &document, &Thresholds::default()).summary;
        let mut disk = Measurement { seconds: 60.0, free_bytes: Some(10 << 30), ..Measurement::default() };
        disk.graven.writes = 600;
        let plain = lines(&disk).len();
        disk.free_bytes = Some(190 << 20);
        disk.unknown_durability = Some("It is NFS.".to_owned());
        disk.graven.p99_us = 45e3;
        assert_eq!(lines(&disk).len(), plain + 3);
        for part in ["190 MiB are free", "9.5 GiB", "It is NFS", "close: "] {
            assert!(lines(&disk).concat().contains(part), "{part}");
        }
    }

    #[test]
    fn a_slow_disk_gets_longer_timeouts_than_the_defaults() {
        let of = |p999, longest| {
            let found = Timeouts::of(p999, longest);
            (found.heartbeat_ms, found.election_ms)
        };
        assert_eq!(of(1.0, 20.0), (100, 1_000));
        assert_eq!(of(60.0, 300.0), (150, 1_500));
        assert_eq!(of(5.0, 1_200.0), (100, 2_500));
        assert_eq!(of(9_000.0, 90_000.0), (5_000, 50_000));
    }
}
