//! The requirements of each cluster size, and their sources.
//!
//! **etcd** publishes two limits: a p99 below 10 ms for a log sync, and below 25 ms for a backend commit. The first
//! applies to our syncs under the steady load. A backend commit in etcd is two consecutive syncs (pages, then meta
//! page) that compete with the log, so the second applies to twice the p99 of a sync during a checkpoint.
//!
//! **Kubernetes** with N nodes and default settings writes:
//! * one lease per node every 10 s, or N / 10 per second (a cluster of 130,000 nodes was shown with 13,000 lease
//!   updates per second);
//! * one status per node every 5 minutes, or N / 300 per second;
//! * one pod per 50 nodes per second, and at least 5 (the project's scalability tests sustain 100 pods/s at 5,000
//!   nodes), each with 8 writes (create, bind, four status changes, two for deletion) and 8 events;
//! * leases of 10 control plane components every 2 s, plus 10 % for everything else.
//!
//! Twice that rate is required, as headroom for a rack failure, a rollout or an apiserver restart. Both the knee and
//! the measured server must reach it. The latency limits are etcd's 10 ms for a sync and a p99 of 50 ms for a put. The
//! latter is a twentieth of the one second that Kubernetes promises for a mutating call, which needs several puts. No
//! stall may reach one second, etcd's default election timeout.

use measure::Latencies;
use measure::units::{micros, number, rounded};

use crate::commit::Interference;
use crate::document::{Document, Fitness, Requirement, Size, Timeouts, Verdict};
use crate::overtime::Finding;
use crate::phase::Thresholds;

/// etcd's limits.
const SYNC_P99_US: f64 = 10_000.0;
const BACKEND_P99_US: f64 = 25_000.0;
/// The Kubernetes limits, explained in the module documentation.
const PUT_P99_US: f64 = 50_000.0;
const STALL_US: f64 = 1_000_000.0;
const NODES: [u32; 3] = [100, 1_000, 5_000];
/// The required multiple of the normal put rate.
const HEADROOM: f64 = 2.0;
/// The minimum sample counts. A percentile needs several samples above it.
const SAMPLES_P99: u64 = 500;
const SAMPLES_P999: u64 = 5_000;
const SAMPLES_P50: u64 = 20;
/// If a larger share of the seconds is unreliable, the verdict is inconclusive.
const MAX_UNRELIABLE_SHARE: f64 = 0.5;

/// The normal puts per second of a Kubernetes cluster with `nodes` nodes.
pub(crate) fn kubernetes_puts(nodes: u32) -> f64 {
    let nodes = f64::from(nodes);
    let (leases, status) = (nodes / 10.0, nodes / 300.0);
    let pods = (nodes / 50.0).max(5.0) * 16.0;
    (leases + status + pods + 5.0) * 1.1
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Measurement {
    #[default]
    NotMeasured,
    /// Too few samples for the requested percentile. Their median is a lower bound for it.
    TooFew {
        count: u64,
        of: &'static str,
        median_us: f64,
    },
    Figure(f64),
}

impl Measurement {
    fn percentile(latencies: &Latencies, share: f64, min_samples: u64, of: &'static str) -> Measurement {
        match latencies.count() {
            0 => Measurement::NotMeasured,
            count if count < min_samples => {
                Measurement::TooFew { count, of, median_us: latencies.micros(0.5) }
            }
            _ => Measurement::Figure(latencies.micros(share)),
        }
    }

    fn figure(self) -> Option<f64> {
        if let Measurement::Figure(figure) = self { Some(figure) } else { None }
    }
}

impl From<Option<f64>> for Measurement {
    fn from(figure: Option<f64>) -> Measurement {
        figure.map_or(Measurement::NotMeasured, Measurement::Figure)
    }
}

/// All measurements that the rules need.
#[derive(Clone, Copy, Debug, Default)]
struct Figures {
    sync_p99_us: Measurement,
    sync_p999_us: Measurement,
    backend_p99_us: Measurement,
    put_p99_us: Measurement,
    longest_us: Option<f64>,
    /// The longest pause of the machine, or 0 if its pauses do not matter.
    pause_us: f64,
    puts: Option<f64>,
    quick: bool,
}

pub(crate) fn judge(document: &Document, thresholds: &Thresholds) -> Verdict {
    let figures = Figures::of(document);
    let doubts = doubts(document, &figures);
    // If interference affected most of the run, bad figures may not be the disk's, and good ones are too few.
    let discount = |requirement: Requirement| match unreliable(document) {
        true => Requirement { fitness: Fitness::CouldNotTell, ..requirement },
        false => requirement,
    };
    let mut sizes = vec![user_thresholds(&figures, thresholds), etcd(&figures)];
    sizes.extend(NODES.map(|nodes| kubernetes(nodes, &figures)));
    sizes.retain(|size| !size.demands.is_empty());
    for size in &mut sizes {
        size.demands = std::mem::take(&mut size.demands).into_iter().map(discount).collect();
        size.fitness =
            size.demands.iter().fold(Fitness::Fit, |fitness, requirement| fitness.and(requirement.fitness));
    }
    // The exit code follows the user's thresholds if there are any, and etcd's guidance otherwise.
    let outcome = sizes.first().map_or(Fitness::CouldNotTell, |size| size.fitness);
    let millis = |us: Option<f64>| us.unwrap_or(0.0) / 1e3;
    let timeouts = Timeouts::of(millis(figures.sync_p999_us.figure()), millis(figures.longest_us));
    Verdict { outcome, doubts, sizes, timeouts }
}

impl Figures {
    fn of(document: &Document) -> Figures {
        let time = document.over_time.as_ref();
        let sync = |share, min_samples| {
            time.map_or(Measurement::NotMeasured, |time| {
                Measurement::percentile(&time.sync, share, min_samples, "syncs")
            })
        };
        let beside = document.disturbance.as_ref().and_then(|disturbance| {
            disturbance.beside.iter().find(|slices| slices.name == "checkpoint").map(|slices| &slices.sync)
        });
        let knee = document.commit.as_ref().map(|commit| commit.knee.map_or(0.0, |knee| knee.per_second));
        let server = document.prediction.as_ref().and_then(|prediction| prediction.at(1_000));
        let pauses = time.and_then(|time| time.pauses.as_ref()).filter(|pauses| pauses.warning().is_some());
        Figures {
            sync_p99_us: sync(0.99, SAMPLES_P99),
            sync_p999_us: sync(0.999, SAMPLES_P999),
            backend_p99_us: beside.map_or(Measurement::NotMeasured, backend),
            put_p99_us: time.map_or(Measurement::NotMeasured, |time| {
                Measurement::percentile(time.steady.total(), 0.99, SAMPLES_P99, "records")
            }),
            longest_us: time.map(|time| time.longest_ms() * 1e3),
            pause_us: pauses.map_or(0.0, |pauses| pauses.longest_ms * 1e3),
            puts: knee.map(|knee| server.map_or(knee, |server| server.per_second.min(knee))),
            quick: document.quick,
        }
    }
}

/// Estimates a backend commit as two syncs during a checkpoint.
fn backend(syncs: &Latencies) -> Measurement {
    match Measurement::percentile(syncs, 0.99, SAMPLES_P99, "syncs") {
        Measurement::Figure(p99) => Measurement::Figure(2.0 * p99),
        Measurement::TooFew { count, of, median_us } => {
            Measurement::TooFew { count, of, median_us: 2.0 * median_us }
        }
        Measurement::NotMeasured => Measurement::NotMeasured,
    }
}

fn unreliable(document: &Document) -> bool {
    document.over_time.as_ref().is_some_and(|time| {
        time.unreliable(Interference::CpuMissing) + time.unreliable(Interference::OthersWrote)
            > MAX_UNRELIABLE_SHARE
    })
}

fn doubts(document: &Document, figures: &Figures) -> Vec<String> {
    let mut doubts = Vec::new();
    if figures.quick {
        doubts.push("a quick run is not reliable: run it without --quick".to_owned());
    }
    let Some(time) = &document.over_time else {
        doubts.push("the phase 'time' was not run: without it there is no verdict".to_owned());
        return doubts;
    };
    if time.sync.count() < SAMPLES_P99 {
        doubts.push(format!(
            "{} syncs in the phase 'time' are too few for a p99: give a longer --duration",
            number(time.sync.count() as f64)
        ));
    }
    let share = |doubt| (time.unreliable(doubt) * 100.0).round();
    let (cpu, others) = (share(Interference::CpuMissing), share(Interference::OthersWrote));
    if cpu >= 10.0 {
        doubts.push(format!(
            "in {cpu:.0} % of the seconds this program waited for a CPU: run it on an idle machine, or with chrt -f 30"
        ));
    }
    if others >= 10.0 {
        doubts.push(format!(
            "in {others:.0} % of the seconds other processes wrote to the device: stop them, or the results include \
             their effect"
        ));
    }
    doubts.extend(time.pause_warning());
    for finding in &time.findings {
        if let Finding::Fall { at, .. } = finding {
            doubts.push(format!(
                "the disk slowed down after {at} s and did not recover: earlier results reflect burst credits; let \
                 the disk rest, or give a longer --duration"
            ));
        }
    }
    doubts
}

fn at_most(what: &str, found: impl Into<Measurement>, bound_us: f64) -> Requirement {
    let found = found.into();
    let (fitness, shown, lacks) = match found {
        Measurement::NotMeasured => (Fitness::CouldNotTell, String::new(), String::new()),
        Measurement::Figure(figure) => (fitness_of(figure <= bound_us), micros(figure), String::new()),
        // If the median exceeds the limit, so does any higher percentile.
        Measurement::TooFew { count, median_us, .. } if count >= SAMPLES_P50 && median_us > bound_us => {
            (Fitness::Unfit, format!("{} or more", micros(median_us)), String::new())
        }
        Measurement::TooFew { count, of, .. } => {
            (Fitness::CouldNotTell, String::new(), format!("{} {of} are too few", number(count as f64)))
        }
    };
    let bound = format!("<= {}", micros(bound_us));
    Requirement { what: what.to_owned(), found: shown, lacks, bound, fitness }
}

fn at_least(what: &str, found: Option<f64>, bound: f64) -> Requirement {
    let fitness = found.map_or(Fitness::CouldNotTell, |found| fitness_of(found >= bound));
    let shown = found.map_or(String::new(), rounded);
    let bound = format!(">= {}", rounded(bound));
    Requirement { what: what.to_owned(), found: shown, lacks: String::new(), bound, fitness }
}

fn fitness_of(is_fit: bool) -> Fitness {
    if is_fit { Fitness::Fit } else { Fitness::Unfit }
}

fn size(name: impl Into<String>, demands: Vec<Requirement>) -> Size {
    Size { name: name.into(), fitness: Fitness::Fit, demands }
}

fn user_thresholds(figures: &Figures, thresholds: &Thresholds) -> Size {
    let mut demands = Vec::new();
    let us = |time: std::time::Duration| time.as_secs_f64() * 1e6;
    if let Some(p99) = thresholds.p99 {
        demands.push(at_most("p99 of a sync (--p99)", figures.sync_p99_us, us(p99)));
    }
    if let Some(p999) = thresholds.p999 {
        demands.push(at_most("p99.9 of a sync (--p999)", figures.sync_p999_us, us(p999)));
    }
    if let Some(puts) = thresholds.puts {
        demands.push(at_least("puts/s, the lower of knee and server (--puts)", figures.puts, puts as f64));
    }
    size("your own bounds", demands)
}

fn etcd(figures: &Figures) -> Size {
    size(
        "etcd's guidance",
        vec![
            at_most("p99 of a log sync under steady load", figures.sync_p99_us, SYNC_P99_US),
            at_most(
                "p99 of a backend commit: two syncs during a checkpoint",
                figures.backend_p99_us,
                BACKEND_P99_US,
            ),
        ],
    )
}

/// A put includes the pauses of the machine. The disk is not unfit if a pause can explain the excess.
fn put_latency(figures: &Figures) -> Requirement {
    let mut requirement = at_most("p99 of a put under steady load", figures.put_p99_us, PUT_P99_US);
    if figures.put_p99_us.figure().is_some_and(|p99| p99 > PUT_P99_US && p99 - figures.pause_us <= PUT_P99_US)
    {
        requirement.fitness = Fitness::CouldNotTell;
    }
    requirement
}

fn kubernetes(nodes: u32, figures: &Figures) -> Size {
    let puts = kubernetes_puts(nodes) * HEADROOM;
    size(
        format!("Kubernetes, {} nodes", rounded(f64::from(nodes))),
        vec![
            at_least("puts/s, the lower of knee and server", figures.puts, puts),
            at_most("p99 of a log sync under steady load", figures.sync_p99_us, SYNC_P99_US),
            put_latency(figures),
            at_most("longest sync", figures.longest_us, STALL_US),
        ],
    )
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::time::Duration;

    use measure::Timeline;

    use super::*;
    use crate::commit::{Commit, Knee, Second};
    use crate::disturb::{Disturbance, Slices};
    use crate::overtime::OverTime;

    fn latencies(count: u64, us: u64) -> Latencies {
        let mut latencies = Latencies::new();
        latencies.record_many(Duration::from_micros(us), count);
        latencies
    }

    /// A report for a disk with constant sync latency and the given knee.
    fn document(sync_us: u64, knee: f64, seconds_without_cpu: usize) -> Document {
        let mut document = Document::new(Path::new("/data"), false);
        let knee = Knee { per_second: knee, p99_us: sync_us as f64, low_p99_us: sync_us as f64 };
        document.commit = Some(Commit {
            method: "dsync".to_owned(),
            record_bytes: 300,
            closed: Vec::new(),
            open: Vec::new(),
            knee: Some(knee),
        });
        let slices =
            Slices { name: "checkpoint".to_owned(), sync: latencies(1_000, sync_us), ..Slices::default() };
        document.disturbance = Some(Disturbance { rate: 1.0, alone: slices.clone(), beside: vec![slices] });
        let mut steady = Timeline::new();
        (0..1_000).for_each(|_| steady.record_at(Duration::ZERO, Duration::from_micros(sync_us * 2)));
        let second = |at: u32| Second {
            at,
            doubt: ((at as usize) < seconds_without_cpu).then_some(Interference::CpuMissing),
            ..Second::default()
        };
        document.over_time = Some(OverTime {
            rate: 1.0,
            achieved: 1.0,
            steady,
            sync: latencies(10_000, sync_us),
            syncs: Timeline::new(),
            spans: Vec::new(),
            seconds: (0..10).map(second).collect(),
            long: Vec::new(),
            findings: Vec::new(),
            pauses: None,
        });
        document
    }

    fn results(document: &Document, thresholds: Thresholds) -> (Fitness, Vec<Fitness>) {
        let verdict = judge(document, &thresholds);
        (verdict.outcome, verdict.sizes.iter().map(|size| size.fitness).collect())
    }

    #[test]
    fn judges_each_size_separately() {
        use Fitness::{Fit, Unfit};
        let none = Thresholds::default();
        assert_eq!(results(&document(200, 100_000.0, 0), none), (Fit, vec![Fit; 4]));
        // Enough for 1,000 nodes but not for 5,000.
        assert_eq!(results(&document(2_000, 3_000.0, 0), none), (Fit, vec![Fit, Fit, Fit, Unfit]));
        // 9 ms meets etcd's limit for the log, and twice that meets its limit for the backend.
        assert_eq!(results(&document(9_000, 100_000.0, 0), none).0, Fit);
        assert_eq!(results(&document(11_000, 100_000.0, 0), none), (Unfit, vec![Unfit; 4]));
        assert_eq!(results(&document(13_000, 100_000.0, 0), none).0, Unfit);
    }

    #[test]
    fn user_thresholds_decide_the_outcome() {
        let bounds = Thresholds { p99: Some(Duration::from_millis(1)), puts: Some(5_000), p999: None };
        assert_eq!(results(&document(200, 100_000.0, 0), bounds).0, Fitness::Fit);
        assert_eq!(results(&document(200, 4_000.0, 0), bounds).0, Fitness::Unfit);
        assert_eq!(results(&document(2_000, 100_000.0, 0), bounds).0, Fitness::Unfit);
        let verdict = judge(&document(2_000, 100_000.0, 0), &bounds);
        assert_eq!(verdict.sizes[0].demands[0].found, micros(verdict_p99(2_000)));
    }

    fn verdict_p99(us: u64) -> f64 {
        latencies(1, us).micros(0.99)
    }

    #[test]
    fn is_inconclusive_if_most_seconds_are_unreliable() {
        use Fitness::{CouldNotTell, Fit, Unfit};
        let none = Thresholds::default();
        assert_eq!(results(&document(11_000, 100_000.0, 6), none), (CouldNotTell, vec![CouldNotTell; 4]));
        assert_eq!(results(&document(200, 100_000.0, 6), none), (CouldNotTell, vec![CouldNotTell; 4]));
        // Half of the seconds are enough for a verdict.
        assert_eq!(results(&document(200, 100_000.0, 5), none).0, Fit);
        assert_eq!(results(&document(11_000, 100_000.0, 5), none).0, Unfit);
        assert!(judge(&document(200, 1e5, 6), &none).doubts[0].contains("waited for a CPU"));
    }

    #[test]
    fn is_inconclusive_without_enough_measurements() {
        let empty = Document::new(Path::new("/data"), false);
        let verdict = judge(&empty, &Thresholds::default());
        assert_eq!(verdict.outcome, Fitness::CouldNotTell);
        assert!(verdict.doubts[0].contains("'time' was not run"), "{:?}", verdict.doubts);
        let mut few = document(200, 100_000.0, 0);
        few.over_time.as_mut().unwrap().sync = latencies(100, 200);
        assert_eq!(results(&few, Thresholds::default()).0, Fitness::CouldNotTell);
    }

    /// A slow disk completes few syncs during a checkpoint. That must not make the verdict inconclusive.
    #[test]
    fn a_few_slow_syncs_prove_a_disk_unfit() {
        let backend = |count, us| {
            let mut document = document(200, 100_000.0, 0);
            document.disturbance.as_mut().unwrap().beside[0].sync = latencies(count, us);
            let verdict = judge(&document, &Thresholds::default());
            let requirement = verdict.sizes[0].demands[1].clone();
            (requirement.fitness, requirement.found_text().to_owned())
        };
        let (fitness, found) = backend(120, 20_000);
        assert!(fitness == Fitness::Unfit && found.ends_with(" ms or more"), "{found}");
        assert_eq!(backend(120, 2_000), (Fitness::CouldNotTell, "120 syncs are too few".to_owned()));
        assert_eq!(backend(5, 20_000), (Fitness::CouldNotTell, "5 syncs are too few".to_owned()));
        assert_eq!(backend(0, 1), (Fitness::CouldNotTell, "not measured".to_owned()));
    }

    #[test]
    fn a_pause_of_the_machine_does_not_make_the_disk_unfit() {
        let put = |pause_us| {
            put_latency(&Figures { put_p99_us: Some(90e3).into(), pause_us, ..Figures::default() })
        };
        assert_eq!([put(20e3).fitness, put(80e3).fitness], [Fitness::Unfit, Fitness::CouldNotTell]);
    }

    #[test]
    fn computes_the_kubernetes_put_rates() {
        let puts: Vec<f64> = NODES.iter().map(|&nodes| kubernetes_puts(nodes).round()).collect();
        assert_eq!(puts, [105.0, 471.0, 2_334.0]);
    }
}
