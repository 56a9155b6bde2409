//! The verdict of `check --find-nodes`, with its table and its chart.

use measure::report::{Fact, Figure, Line, Lines, Scale, Section, Threshold};
use measure::units::{micros, number};
use measure::{Cell, Table};

use super::rules::{P99_US, STALL_US, judge};
use super::{program_size, show};
use crate::document::{Capacity, Fitness, Kind, Measurement, NodeSearch, Program, Step, Timeouts, Verdict};
use crate::terminal::counted;

/// `last` has the measurement of each program's last step.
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
    summary.extend(show::judgment_lines(judgments.each_ref(), |program| {
        let (nodes, one) = (last[program as usize].nodes as usize, &judgments[program as usize]);
        format!("{}: p99 {}, longest {}", counted(nodes, "node"), micros(one.p99_us), micros(one.longest_us))
    }));
    if search.graven.at_least || search.etcd.at_least {
        summary.push("The search ended at the top of its range, which --nodes sets".to_owned());
    }
    let own = &last[program as usize];
    summary.extend(show::conditions(own, Kind::Check));
    let timeouts =
        Timeouts::of(own.of(program).sync_p99_us / 1e3, judgments[program as usize].longest_us / 1e3);
    let [graven, etcd] = judgments.map(Some);
    Verdict {
        outcome: sizes[0].fitness,
        doubts: Vec::new(),
        sizes: sizes.into(),
        timeouts,
        graven,
        etcd,
        summary,
    }
}

pub(crate) fn count_text(capacity: &Capacity) -> String {
    let is_unfit = capacity.steps.last().is_some_and(|step| step.judgment.fitness == Fitness::Unfit);
    match capacity.nodes {
        Some(nodes) if capacity.at_least => format!("at least {}", counted(nodes as usize, "node")),
        Some(nodes) => counted(nodes as usize, "node"),
        None if is_unfit => "none".to_owned(),
        None => "unknown".to_owned(),
    }
}

pub(super) fn figures(search: &NodeSearch) -> [Fact; 2] {
    Program::ALL
        .map(|one| Fact::new(format!("largest cluster with {}", one.name()), count_text(search.of(one))))
}

fn by_nodes(capacity: &Capacity) -> Vec<&Step> {
    let mut steps = Vec::from_iter(&capacity.steps);
    steps.sort_by_key(|step| step.nodes);
    steps
}

pub(super) fn table(search: &NodeSearch) -> Table {
    let mut table = Table::labeled(1, ["program", "nodes", "p99", "longest", "verdict"]);
    for program in Program::ALL {
        let capacity = search.of(program);
        for Step { nodes, confirms, judgment, .. } in by_nodes(capacity) {
            let mark = if *confirms && capacity.nodes == Some(*nodes) { "result: " } else { "" };
            let close = if judgment.close { ", close" } else { "" };
            let verdict =
                Cell::new(format!("{mark}{}{close}", judgment.fitness.text()), judgment.fitness.tone());
            let cells = [
                program.name().to_owned(),
                number(f64::from(*nodes)),
                micros(judgment.p99_us),
                micros(judgment.longest_us),
            ];
            table.row(cells.map(Cell::from).into_iter().chain([verdict]));
        }
    }
    table
}

pub(super) fn section(search: &NodeSearch) -> Section {
    let line = |program: Program| Line {
        name: program.name().to_owned(),
        points: by_nodes(search.of(program))
            .iter()
            .map(|step| (f64::from(step.nodes), step.judgment.p99_us))
            .collect(),
    };
    let lines = Lines {
        x: "nodes".to_owned(),
        unit: "us".to_owned(),
        scale: Scale::Log,
        lines: Program::ALL.map(line).into(),
        thresholds: vec![Threshold { at: P99_US, label: "bound".to_owned() }],
        ..Lines::default()
    };
    let mut section = Section::new("verdict", "The search for the largest cluster");
    if lines.lines.iter().any(|line| line.points.len() > 1) {
        let caption =
            "The result is below the highest count that was fit, because a real member is mostly slower.";
        section = section.with(Figure::new("p99 of a write against the nodes", lines).caption(caption));
    }
    section.with(table(search))
}
