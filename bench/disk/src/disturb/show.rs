//! Renders the results of the `disturbance` phase as a table and as an HTML section.

use bench::measure::Table;
use bench::measure::report::{Bar, Bars, Figure, Scale, Section};
use bench::measure::units::{bytes, micros, rounded};

use super::{Disturbance, Slices};

pub(crate) fn table(disturbance: &Disturbance) -> String {
    let rate = rounded(disturbance.rate);
    format!(
        "Under disturbance, {rate} records/s offered; record latency (ratio: p99 / alone)\n{}",
        slices(disturbance)
    )
}

fn all(disturbance: &Disturbance) -> impl Iterator<Item = &Slices> {
    std::iter::once(&disturbance.alone).chain(&disturbance.beside)
}

fn slices(disturbance: &Disturbance) -> Table {
    let mut table =
        Table::labeled(1, ["with", "p50", "p99", "p99.9", "max", "p99 ratio", "sync p99", "its I/O"]);
    for one in all(disturbance) {
        let (ratio, times) = (one.ratio(&disturbance.alone), one.latency.texts([0.5, 0.99, 0.999, 1.0]));
        let sync = if one.sync.count() > 0 { micros(one.sync.micros(0.99)) } else { String::new() };
        let rest = [format!("{ratio:.1}"), sync, format!("{}/s", bytes(one.companion_bytes as u64))];
        table.row([one.name.clone()].into_iter().chain(times).chain(rest));
    }
    table
}

pub(crate) fn section(disturbance: &Disturbance) -> Option<Section> {
    let Disturbance { alone, beside, .. } = disturbance;
    let worst = beside.iter().max_by(|one, other| one.ratio(alone).total_cmp(&other.ratio(alone)))?;
    let title = format!("The {} multiplies the p99 by {:.1}", worst.name, worst.ratio(alone));
    let bars = all(disturbance).map(|one| Bar {
        name: one.name.clone(),
        value: one.latency.micros(0.99),
        range: Some((one.latency.micros(0.5), one.latency.micros(0.999))),
        ..Bar::default()
    });
    let bars = Bars { unit: "us".into(), bars: bars.collect(), scale: Scale::Log, ..Bars::default() };
    let text = "The same load runs alone and with three kinds of background I/O: Graven's own checkpoint, a reader \
        of a large file, and another program that syncs continuously. The load is a quarter of the knee, \
        and at most 20,000 records per second. The cases alternate in short slices.";
    let [beside, alone] = [worst, alone].map(|slices| micros(slices.latency.micros(0.99)));
    let finding = format!("With the {} the p99 of a record is {beside}, and alone it is {alone}", worst.name);
    let caption = "p99 of records; the lines reach from p50 to p99.9. The scale is logarithmic.";
    let figure = Figure::new(finding, bars).caption(caption);
    Some(Section::new("disturbance", title).with(text).with(figure).with(slices(disturbance)))
}
