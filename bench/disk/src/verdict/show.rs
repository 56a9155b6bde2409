//! Renders the verdict as a table, an HTML section and the headline of the HTML page.

use measure::report::{Fact, Section, Verdict as PageVerdict};
use measure::units::{micros, rounded};
use measure::{Align, Cell, Table};

use crate::document::{Document, Fitness, Size, Verdict};
use crate::overtime;
use crate::terminal::counted;

pub(crate) fn table(document: &Document, verdict: &Verdict) -> String {
    let mut text =
        format!("Verdict: {}{}\n{}\n", verdict.outcome.text(), scope_text(verdict), demands(verdict));
    for doubt in &verdict.doubts {
        text += &format!("  but: {doubt}\n");
    }
    timeouts(document, verdict).into_iter().for_each(|line| text += &format!("{line}\n"));
    text
}

/// Names the requirements that the verdict refers to, and a size for which it differs.
fn scope_text(verdict: &Verdict) -> String {
    let requested = verdict.sizes.first().map_or(String::new(), |size| format!(", for {}", size.name));
    requested + &exception(verdict).map_or(String::new(), |size| format!("; unfit for {}", size.name))
}

/// The smallest size for which the disk is unfit, if the overall verdict is fit.
fn exception(verdict: &Verdict) -> Option<&Size> {
    let unfit = |size: &&Size| size.fitness == Fitness::Unfit;
    verdict.sizes.iter().skip(1).find(unfit).filter(|_| verdict.outcome == Fitness::Fit)
}

/// `None` without syncs from the `time` phase, on which the recommendation is based.
fn timeouts(document: &Document, verdict: &Verdict) -> Option<String> {
    document.over_time.as_ref().filter(|time| time.sync.count() > 0)?;
    Some(format!(
        "For a cluster on such disks: --heartbeat-interval {} --election-timeout {} (milliseconds), if the network \
         latency is low",
        verdict.timeouts.heartbeat_ms, verdict.timeouts.election_ms
    ))
}

fn demands(verdict: &Verdict) -> Table {
    let mut table = Table::new([
        ("for", Align::Left),
        ("requirement", Align::Left),
        ("bound", Align::Right),
        ("measured", Align::Right),
        ("", Align::Left),
    ]);
    for size in &verdict.sizes {
        for (number, requirement) in size.demands.iter().enumerate() {
            let name = if number == 0 { size.name.as_str() } else { "" };
            table.row([
                Cell::from(name),
                Cell::from(requirement.what.as_str()),
                Cell::from(requirement.bound.as_str()),
                Cell::from(requirement.found_text()),
                Cell::new(requirement.fitness.text(), requirement.fitness.tone()),
            ]);
        }
    }
    table
}

pub(crate) fn section(document: &Document, verdict: &Verdict) -> Section {
    let section = Section::new("verdict", "Requirements by cluster size").with(demands(verdict));
    match timeouts(document, verdict) {
        Some(line) => section.with(line.as_str()),
        None => section,
    }
}

pub(crate) fn headline(document: &Document, verdict: &Verdict) -> PageVerdict {
    let requested = verdict.sizes.first().map_or("", |size| size.name.as_str());
    let largest = verdict
        .sizes
        .iter()
        .rev()
        .find(|size| size.name.starts_with("Kubernetes") && size.fitness == Fitness::Fit);
    let headline = match (verdict.outcome, largest) {
        (Fitness::Fit, Some(size)) => format!("Fit for {requested}, and for {}", size.name),
        (Fitness::Fit, None) => match exception(verdict) {
            Some(size) => format!("Fit for {requested}, unfit for {}", size.name),
            None => format!("Fit for {requested}"),
        },
        (Fitness::Unfit, _) => format!("Unfit for {requested}"),
        (Fitness::CouldNotTell, _) => format!("Could not tell whether it is fit for {requested}"),
    };
    let findings =
        document.over_time.iter().flat_map(|time| time.findings.iter().map(overtime::Finding::text));
    let failed = verdict.sizes.first().into_iter().flat_map(|size| &size.demands);
    let failed = failed.filter(|requirement| requirement.fitness != Fitness::Fit).map(|requirement| {
        let (what, bound) = (&requirement.what, &requirement.bound);
        match (requirement.found.as_str(), requirement.fitness) {
            ("", _) => format!("{what}: {}, the bound is {bound}", requirement.found_text()),
            (found, Fitness::CouldNotTell) => {
                format!(
                    "{what}: {found} (the bound is {bound}), but the machine was busy with other work most of the time"
                )
            }
            (found, _) => format!("{what}: {found}, the bound is {bound}"),
        }
    });
    let mut figures = Vec::new();
    if let Some(time) = &document.over_time {
        figures.push(Fact::new("p99 of a sync", micros(time.sync.micros(0.99))));
    }
    if let Some(knee) = document.commit.as_ref().and_then(|commit| commit.knee) {
        figures.push(Fact::new("records/s at the knee", rounded(knee.per_second)));
    }
    for puts in document.prediction.iter().flat_map(|prediction| &prediction.puts) {
        figures.push(Fact::new(
            format!("puts/s, {}", counted(puts.clients, "client")),
            rounded(puts.per_second),
        ));
    }
    PageVerdict {
        tone: verdict.outcome.tone(),
        headline,
        reasons: failed.chain(findings).chain(verdict.doubts.iter().cloned()).collect(),
        figures,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::document::Timeouts;

    fn verdict(outcome: Fitness, kubernetes: Fitness) -> Verdict {
        let size = |name: &str, fitness| Size { name: name.to_owned(), fitness, demands: Vec::new() };
        let sizes = vec![size("etcd's guidance", outcome), size("Kubernetes, 100 nodes", kubernetes)];
        Verdict {
            outcome,
            doubts: Vec::new(),
            sizes,
            timeouts: Timeouts { heartbeat_ms: 100, election_ms: 1000 },
        }
    }

    #[test]
    fn names_a_size_with_a_different_result() {
        let text = |outcome, kubernetes| scope_text(&verdict(outcome, kubernetes));
        assert_eq!(text(Fitness::Fit, Fitness::Fit), ", for etcd's guidance");
        assert_eq!(text(Fitness::Unfit, Fitness::Unfit), ", for etcd's guidance");
        assert_eq!(
            text(Fitness::Fit, Fitness::Unfit),
            ", for etcd's guidance; unfit for Kubernetes, 100 nodes"
        );
    }
}
