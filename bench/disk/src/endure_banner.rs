//! The top of the page of `endure`: the steady IOPS, the other key figures, and every reason to doubt them.

use bench::measure::Tone;
use bench::measure::report::{Fact, Verdict as Banner};
use bench::measure::units::{bytes, micros, rounded};

use crate::document::{Document, Verdict};
use crate::endurance::{AMPLIFICATION_NOTE, Endurance, LoadResult, years_text};
use crate::phase::Program;

pub(crate) fn banner(document: &Document, endurance: &Endurance) -> Banner {
    let load = endurance.iops_load();
    let mut reasons = doubts(document, endurance);
    let loses_writes = document.check.as_ref().is_some_and(|check| check.lost_writes.is_some());
    let tone = if loses_writes {
        Tone::Bad
    } else if reasons.is_empty() && load.is_some_and(|load| load.level.steady) {
        Tone::Plain
    } else {
        Tone::Warn
    };
    reasons.extend(endurance.has_years().then(|| AMPLIFICATION_NOTE.to_owned()));
    let mut figures = vec![steady_rate(endurance)];
    figures.extend(load.and_then(steady_p99));
    figures.extend([cache(endurance), years(endurance)]);
    figures.extend(document.verdict.as_ref().and_then(fitness));
    Banner { tone, headline: headline(load), reasons, figures }
}

fn headline(load: Option<&LoadResult>) -> String {
    let Some(load) = load else { return "The steady IOPS were not measured".to_owned() };
    let iops = rounded(load.level.writes_per_second);
    let setting = format!("{}, depth {}", load.name(), load.writers);
    if load.level.steady {
        format!("{iops} steady IOPS: {setting}")
    } else {
        format!("No steady state; {iops} IOPS at the end: {setting}")
    }
}

fn doubts(document: &Document, endurance: &Endurance) -> Vec<String> {
    let mut doubts = Vec::from_iter(endurance.write_doubt.clone());
    if let Some(check) = &document.check {
        let lost = check.lost_writes.iter();
        doubts.extend(lost.map(|reason| format!("A power cut can lose acknowledged writes. {reason}")));
        doubts.extend(check.refused_call.iter().map(|cause| format!("Unfit: {cause}.")));
        let unknown = check.unknown_durability.iter();
        doubts.extend(unknown.map(|reason| format!("Cannot tell whether syncs reach a disk. {reason}")));
        if !check.neighbors.is_empty() {
            doubts.push(format!("The disk is shared with {}.", check.neighbors.join(", ")));
        }
    }
    if endurance.iops_load().is_some_and(|load| load.direct == Some(false)) {
        doubts.push("The file system has no direct I/O: each write was buffered and synced.".to_owned());
    }
    doubts
}

fn steady_rate(endurance: &Endurance) -> Fact {
    let Some(load) = endurance.main_load() else { return Fact::new("steady rate", "not measured") };
    let rate = bytes((load.level.writes_per_second * load.write_bytes() as f64) as u64) + "/s";
    if load.level.steady {
        Fact::new(format!("steady rate: {}", load.name()), rate)
    } else {
        Fact::new(format!("steady rate ({rate} at the end)"), "not reached")
    }
}

fn steady_p99(load: &LoadResult) -> Option<Fact> {
    let latencies = load.last_latencies.as_ref().filter(|latencies| latencies.count() > 0)?;
    Some(Fact::new(format!("p99 at the end: {}", load.name()), micros(latencies.micros(0.99))))
}

fn cache(endurance: &Endurance) -> Fact {
    match (endurance.cache_bytes(), endurance.sequential_load()) {
        (Some(size), _) => Fact::new("cache or credit", bytes(size)),
        (None, Some(load)) => {
            Fact::new(format!("end of a cache, in {}", bytes(load.written_bytes() as u64)), "not seen")
        }
        (None, None) => Fact::new("cache or credit", "not measured"),
    }
}

fn years(endurance: &Endurance) -> Fact {
    match Program::ALL.map(|program| endurance.years(program).map(years_text)) {
        [Some(graven), Some(etcd)] => Fact::new(format!("life with Graven (etcd: {etcd})"), graven),
        _ if endurance.wear.is_empty() => Fact::new("years of life", "not measured"),
        _ => Fact::new("years of life (needs --tbw)", "unknown"),
    }
}

/// The verdict sets the exit code, so it stays in view.
fn fitness(verdict: &Verdict) -> Option<Fact> {
    let name = format!("verdict for {}", verdict.sizes.first()?.name);
    Some(Fact::new(name, verdict.outcome.text()).tone(verdict.outcome.tone()))
}
