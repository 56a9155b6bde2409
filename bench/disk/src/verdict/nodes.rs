//! The verdict of `check --find-nodes`, with its table and its chart.

use std::cmp::Ordering;

use bench::measure::report::{Block, Fact, Figure, Line, Lines, Section, Threshold};
use bench::measure::units::{counted, micros, number};
use bench::measure::{Cell, Table, Tone};

use super::rules::{P99_US, STALL_US, judge};
use super::{program_size, show};
use crate::document::{
    Capacity, Fitness, Kind, Measurement, NodeSearch, Program, Search, Step, Timeouts, Verdict,
};

/// `last` has the measurement of the last step of each program's lowest search.
pub(crate) fn conclude_search(search: &NodeSearch, last: &[Measurement; 2], program: Program) -> Verdict {
    let judgments = Program::ALL.map(|program| judge(&last[program as usize], program));
    let mut sizes = Program::ALL.map(|one| program_size(&last[one as usize], one, &judgments[one as usize]));
    sizes.swap(0, program as usize);
    let [graven, etcd] = Program::ALL.map(|program| count_text(search.of(program)));
    let (p99, longest) = (micros(P99_US), micros(STALL_US));
    let mut summary = vec![
        format!("The largest cluster that is fit, with a margin: {graven} with Graven, {etcd} with etcd"),
        format!("Fit means 99 % of the writes within {p99} and all within {longest}"),
    ];
    summary.extend(search_lines(search));
    summary.extend(show::judgment_lines(judgments.each_ref(), |program| {
        let (nodes, one) = (last[program as usize].nodes as usize, &judgments[program as usize]);
        format!("{}: p99 {}, longest {}", counted(nodes, "node"), micros(one.p99_us), micros(one.longest_us))
    }));
    if search.graven.searches.iter().chain(&search.etcd.searches).any(|one| one.at_least) {
        summary.push("A search ended at its highest count, which --nodes sets".to_owned());
    }
    let own = &last[program as usize];
    summary.extend(show::conditions(own, Kind::Check));
    let timeouts =
        Timeouts::of(own.of(program).sync_p99_us / 1e3, judgments[program as usize].longest_us / 1e3);
    let ([graven, etcd], doubts) = (judgments.map(Some), contradictions(search));
    Verdict { outcome: sizes[0].fitness, doubts, sizes: sizes.into(), timeouts, graven, etcd, summary }
}

/// The seed and the results of each search.
fn search_lines(search: &NodeSearch) -> Vec<String> {
    let mut lines = Vec::new();
    for (index, (graven, etcd)) in search.graven.searches.iter().zip(&search.etcd.searches).enumerate() {
        let (number, seed) = (index + 1, graven.seed);
        let [graven, etcd] = [graven, etcd].map(result_text);
        lines.push(format!("Search {number}, seed {seed}: {graven} with Graven, {etcd} with etcd"));
    }
    if lines.len() > 1 {
        lines.push("Plan with the low end of a range. The verdicts below are for it".to_owned());
    } else if search.graven.nodes.or(search.etcd.nodes).is_some() {
        let advice =
            "A single search gives no range, and a repeat can differ severalfold: give --duration 4m or more";
        lines.push(advice.to_owned());
    }
    lines
}

fn result_text(search: &Search) -> String {
    match search.nodes {
        Some(nodes) if search.at_least => format!("at least {}", counted(nodes as usize, "node")),
        Some(nodes) => counted(nodes as usize, "node"),
        None if search.found_none() => "none".to_owned(),
        None => "unknown".to_owned(),
    }
}

/// The range from the lowest result of a search to the highest.
pub(crate) fn count_text(capacity: &Capacity) -> String {
    let (lowest, searches) = (capacity.lowest(), capacity.all_searches());
    let highest = searches.iter().max_by_key(|search| (search.nodes, search.at_least)).unwrap_or(&lowest);
    let is_unknown = lowest.nodes.is_none() && !lowest.found_none();
    if is_unknown || lowest.at_least || highest.nodes.is_none() {
        result_text(&lowest)
    } else if highest.nodes != lowest.nodes {
        format!("{} to {}", number(f64::from(lowest.nodes.unwrap_or(0))), result_text(highest))
    } else if searches.len() > 1 {
        format!("{} ({} searches agree)", result_text(&lowest), searches.len())
    } else {
        format!("about {}", result_text(&lowest))
    }
}

/// A remark for each program that was unfit with no more nodes than it was fit with.
fn contradictions(search: &NodeSearch) -> Vec<String> {
    let remark = |program: Program| {
        let searches = search.of(program).all_searches();
        let counts = |fitness: Fitness| {
            let steps = searches.iter().flat_map(|search| &search.steps);
            steps.filter(move |step| step.judgment.fitness == fitness).map(|step| step.nodes)
        };
        let (unfit, fit) = (counts(Fitness::Unfit).min()?, counts(Fitness::Fit).max()?);
        let nodes = counted(unfit as usize, "node");
        let steps = match unfit.cmp(&fit) {
            Ordering::Less => format!("{nodes} were unfit, but {} were fit", number(f64::from(fit))),
            Ordering::Equal => format!("{nodes} were unfit in one step, and fit in another"),
            Ordering::Greater => return None,
        };
        let name = program.name();
        Some(format!(
            "The steps of {name} contradict each other: {steps}. Chance or a change of the disk decided them"
        ))
    };
    Program::ALL.into_iter().filter_map(remark).collect()
}

pub(super) fn figures(search: &NodeSearch) -> [Fact; 2] {
    Program::ALL
        .map(|one| Fact::new(format!("largest cluster with {}", one.name()), count_text(search.of(one))))
}

fn by_nodes(search: &Search) -> Vec<&Step> {
    let mut steps = Vec::from_iter(&search.steps);
    steps.sort_by_key(|step| step.nodes);
    steps
}

/// The steps and the remarks on them, for the terminal.
pub(super) fn table(search: &NodeSearch) -> String {
    let mut lines = vec![steps_table(search).to_string()];
    lines.extend(contradictions(search));
    lines.join("\n")
}

fn steps_table(search: &NodeSearch) -> Table {
    let mut table = Table::labeled(1, ["program", "search", "nodes", "p99", "longest", "verdict"]);
    for program in Program::ALL {
        for (index, search) in search.of(program).all_searches().iter().enumerate() {
            for Step { nodes, confirms, judgment, .. } in by_nodes(search) {
                let mark = if *confirms && search.nodes == Some(*nodes) { "result: " } else { "" };
                let close = if judgment.close { ", close" } else { "" };
                let verdict =
                    Cell::new(format!("{mark}{}{close}", judgment.fitness.text()), judgment.fitness.tone());
                let step = [program.name().to_owned(), (index + 1).to_string(), number(f64::from(*nodes))];
                let cells = step.into_iter().chain([judgment.p99_us, judgment.longest_us].map(micros));
                table.row(cells.map(Cell::from).chain([verdict]));
            }
        }
    }
    table
}

pub(super) fn section(search: &NodeSearch) -> Section {
    Section::new("verdict", "The search for the largest cluster")
        .with_all(Program::ALL.into_iter().filter_map(|program| chart(program, search.of(program))))
        .with_all(contradictions(search).into_iter().map(|remark| Block::Note(Tone::Warn, remark)))
        .with(steps_table(search))
}

/// A line for each search. `None` if none has two steps.
fn chart(program: Program, capacity: &Capacity) -> Option<Figure> {
    let line = |(index, search): (usize, &Search)| Line {
        name: format!("search {}", index + 1),
        points: by_nodes(search).iter().map(|step| (f64::from(step.nodes), step.judgment.p99_us)).collect(),
    };
    let mut lines = Lines::of_latencies("nodes", capacity.all_searches().iter().enumerate().map(line));
    lines.thresholds.push(Threshold { at: P99_US, label: "bound".to_owned() });
    let has_line = lines.lines.iter().any(|line| line.points.len() > 1);
    let title = format!("p99 of a write against the nodes: {}", program.name());
    let caption = "A result is below the highest count that was fit, because a real member is mostly slower.";
    has_line.then(|| Figure::new(title, lines).caption(caption))
}
