//! Renders the results of the `recipes` phase as a table and as an HTML section.

use bench::measure::report::Section;
use bench::measure::units::{micros, rounded};
use bench::measure::{Align, Cell, Table, Tone};

use super::Recipes;
use crate::terminal::wrapped;

fn rows(recipes: &Recipes) -> Table {
    let heads = [
        ("recipe", Align::Left),
        ("syncs", Align::Right),
        ("p50", Align::Right),
        ("p99", Align::Right),
        ("p99.9", Align::Right),
        ("longest", Align::Right),
        ("bound", Align::Right),
        ("passes", Align::Left),
    ];
    let mut table = Table::new(heads);
    for row in &recipes.rows {
        let (passes, tone) = if row.passes() { ("yes", Tone::Good) } else { ("no", Tone::Bad) };
        let time = |share| Cell::from(micros(row.sync.micros(share)));
        table.row([
            Cell::from(row.name.clone()),
            Cell::from(row.sync.count().to_string()),
            time(0.5),
            time(0.99),
            time(0.999),
            time(1.0),
            Cell::from(micros(row.bound_us)),
            Cell::new(passes, tone),
        ]);
    }
    table
}

pub(crate) fn table(recipes: &Recipes) -> String {
    let table = rows(recipes);
    let mut out =
        format!("Known recipes (one writer, write + fdatasync; latency of the fdatasync)\n{table}\n");
    for row in &recipes.rows {
        let end = if row.complete { "" } else { ", stopped at the time limit" };
        let rate = rounded(row.writes_per_second());
        let text = format!("{}: {}; {rate} writes/s{end}", row.name, row.by);
        wrapped(&text, 80).iter().for_each(|line| out += &format!("{line}\n"));
    }
    out
}

pub(crate) fn section(recipes: &Recipes) -> Section {
    let passed = recipes.rows.iter().filter(|row| row.passes()).count();
    let title = match (passed, recipes.rows.len()) {
        (passed, all) if passed == all => "The disk passes the known recipes".to_owned(),
        (0, _) => "The disk fails the known recipes".to_owned(),
        (passed, all) => format!("The disk passes {passed} of {all} known recipes"),
    };
    let text = "The recipes run as in fio: one writer calls fdatasync after each write, and the table shows the latency of \
         that call. They do not cover several writers, background I/O, or changes over time.";
    let mut section = Section::new("recipes", title).with(text).with(rows(recipes));
    for row in &recipes.rows {
        let end = if row.complete { "" } else { ", stopped at the time limit" };
        section = section.with(format!("{}: {}{end}.", row.name, row.by));
    }
    section
}
