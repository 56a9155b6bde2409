//! Renders the results of the `prediction` phase as a table and as an HTML section.

use bench::measure::report::{Curve, Figure, Percentiles, Picture, Section};
use bench::measure::units::{micros, number, percent, rounded};
use bench::measure::{Align, Table};

use super::{Prediction, Puts, bottleneck};
use crate::terminal::counted;

pub(crate) fn table(prediction: &Prediction) -> String {
    let title = "A Graven member on this disk, puts of 256 bytes, clients on this machine";
    format!("{title}\n{}\n  {}\n", puts(prediction), lines(prediction).join("\n  "))
}

fn puts(prediction: &Prediction) -> Table {
    let mut table = Table::new([
        ("clients", Align::Right),
        ("puts/s", Align::Right),
        ("mean", Align::Right),
        ("p99", Align::Right),
        ("puts per sync", Align::Right),
        ("disk idle", Align::Right),
        ("CPU per put", Align::Right),
    ]);
    // Version 1 reports have no percentiles or CPU times.
    for one in &prediction.puts {
        table.row([
            rounded(one.clients as f64),
            rounded(one.per_second),
            micros(one.mean_us),
            one.latency.as_ref().map_or(String::new(), |latency| micros(latency.micros(0.99))),
            number(one.batch),
            percent(one.disk_idle),
            if one.server_cpu_us > 0.0 { micros(one.server_cpu_us) } else { String::new() },
        ]);
    }
    table
}

/// Notes on how to read the figures.
fn lines(prediction: &Prediction) -> Vec<String> {
    let Some(connections) = prediction.connections else {
        return vec![
            "Computed from a model by an earlier graven-disk; newer ones measure a server".to_owned(),
        ];
    };
    let mut lines = vec![format!(
        "Measured on a member in a separate process, with the log method {}, under the load of graven-bench put with \
         {}",
        prediction.method,
        if connections == 1 { "one connection".to_owned() } else { format!("{connections} connections") }
    )];
    lines.extend(prediction.puts.last().into_iter().flat_map(bottleneck::lines));
    lines.extend(prediction.puts.iter().filter_map(uneven));
    let others = prediction.puts.iter().map(|one| one.others_cpu).fold(0.0, f64::max);
    if others > MAX_OTHERS_CPU {
        let others = (others * 100.0).round();
        lines.push(format!(
            "Other processes used up to {others} % of the CPU, so an idle machine reaches more"
        ));
    }
    if let Some(level) = prediction.level {
        let sustained = micros(level.sustained_us);
        lines.push(if level.scaled > 1.0 {
            format!(
                "The rates are scaled down to the disk's speed after its slowdown (syncs of {sustained}), because \
                 syncs had recovered to {} during this load",
                micros(level.seen_us)
            )
        } else {
            format!("The rates apply to the disk after its slowdown: syncs took {sustained} then, and {} during this load", micros(level.seen_us))
        });
    }
    lines
}

/// Above this CPU share, other processes are worth a note.
const MAX_OTHERS_CPU: f64 = 0.1;
/// The rate is unreliable if the fastest and slowest second differ by this factor.
const UNEVEN_RATIO: f64 = 1.5;

/// A note if the rate varied widely between seconds.
fn uneven(one: &Puts) -> Option<String> {
    // The last second is usually partial.
    let whole = &one.by_second[..one.by_second.len().saturating_sub(1)];
    let (min, max) = (*whole.iter().min()?, *whole.iter().max()?);
    (max as f64 > min as f64 * UNEVEN_RATIO).then(|| {
        let clients = counted(one.clients, "client");
        format!(
            "Unstable with {clients}: between {} and {} puts per second",
            rounded(min as f64),
            rounded(max as f64)
        )
    })
}

pub(crate) fn section(prediction: &Prediction) -> Option<Section> {
    let many = prediction.at(64)?;
    let title = format!("A server reaches {} puts per second with 64 clients", rounded(many.per_second));
    let mut section = Section::new("prediction", title);
    if prediction.connections.is_some() {
        section = section.with("A member ran on this disk in a separate process, under the load of graven-bench put. Each client sends \
             its next put when the previous one completes. Clients and server share this machine.");
    }
    section = section.with(puts(prediction));
    let curves: Vec<Curve> = prediction
        .puts
        .iter()
        .filter_map(|one| {
            Some(Curve { name: counted(one.clients, "client"), latencies: one.latency.clone()? })
        })
        .collect();
    if !curves.is_empty() {
        let title = many.latency.as_ref().map_or("Latency of a put".to_owned(), |latency| {
            format!("99 % of the puts of 64 clients take at most {}", micros(latency.micros(0.99)))
        });
        let picture = Percentiles { curves, ..Percentiles::default() };
        section = section.with(Figure::new(title, Picture::Percentiles(picture)).caption(
            "Latency of a put by percentile, as the client sees it. The percentile axis is logarithmic.",
        ));
    }
    Some(lines(prediction).iter().fold(section, |section, line| section.with(format!("{line}."))))
}
