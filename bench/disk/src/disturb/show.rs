//! Renders the results of the `disturbance` phase as a table and as an HTML section.

use bench::measure::Table;
use bench::measure::report::{Bar, Bars, Figure, Picture, Scale, Section};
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
        let latency = one.latency.summary();
        table.row([
            one.name.clone(),
            micros(latency.p50_us),
            micros(latency.p99_us),
            micros(latency.p999_us),
            micros(latency.max_us),
            format!("{:.1}", one.ratio(&disturbance.alone)),
            if one.sync.count() > 0 { micros(one.sync.micros(0.99)) } else { String::new() },
            format!("{}/s", bytes(one.companion_bytes as u64)),
        ]);
    }
    table
}

pub(crate) fn section(disturbance: &Disturbance) -> Option<Section> {
    let worst = disturbance
        .beside
        .iter()
        .max_by(|one, other| one.ratio(&disturbance.alone).total_cmp(&other.ratio(&disturbance.alone)))?;
    let title = format!("The {} multiplies the p99 by {:.1}", worst.name, worst.ratio(&disturbance.alone));
    let bars = all(disturbance).map(|one| Bar {
        name: one.name.clone(),
        value: one.latency.micros(0.99),
        range: Some((one.latency.micros(0.5), one.latency.micros(0.999))),
        ..Bar::default()
    });
    let bars = Bars { unit: "us".into(), bars: bars.collect(), scale: Scale::Log, ..Bars::default() };
    Some(
        Section::new("disturbance", title)
            .with("The same load runs alone and with three kinds of background I/O: Graven's own checkpoint, a reader \
                 of a large file, and another program that syncs continuously. The load is a quarter of the knee, \
                 and at most 20,000 records per second. The cases alternate in short slices.")
            .with(
                Figure::new(
                    format!(
                        "With the {} the p99 of a record is {}, and alone it is {}",
                        worst.name,
                        micros(worst.latency.micros(0.99)),
                        micros(disturbance.alone.latency.micros(0.99))
                    ),
                    Picture::Bars(bars),
                )
                .caption("p99 of records; the lines reach from p50 to p99.9. The scale is logarithmic."),
            )
            .with(slices(disturbance)),
    )
}
