//! Renders the results of the `prediction` phase as a table and as an HTML section.

use bench::measure::Table;
use bench::measure::report::{Curve, Figure, Percentiles, Section};
use bench::measure::units::{counted, micros, number, percent, rounded};

use super::{Prediction, Puts};

pub(crate) fn table(prediction: &Prediction) -> String {
    let title = "A Graven member on this disk, puts of 256 bytes, clients on this machine";
    format!("{title}\n{}\n  {}\n", puts(prediction), lines(prediction).join("\n  "))
}

pub(super) fn puts(prediction: &Prediction) -> Table {
    let mut table =
        Table::labeled(0, ["clients", "puts/s", "mean", "p99", "puts per sync", "disk idle", "CPU per put"]);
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
    lines.extend(prediction.puts.last().into_iter().flat_map(bottleneck_lines));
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
        let (clients, [min, max]) =
            (counted(one.clients, "client"), [min, max].map(|puts| rounded(puts as f64)));
        format!("Unstable with {clients}: between {min} and {max} puts per second")
    })
}

pub(crate) fn section(prediction: &Prediction) -> Option<Section> {
    let many = prediction.at(64)?;
    let title = format!("A server reaches {} puts per second with 64 clients", rounded(many.per_second));
    let text = "A member ran on this disk in a separate process, under the load of graven-bench put. Each client sends \
        its next put when the previous one completes. Clients and server share this machine.";
    let curve =
        |one: &Puts| Some(Curve { name: counted(one.clients, "client"), latencies: one.latency.clone()? });
    let curves = Vec::from_iter(prediction.puts.iter().filter_map(curve));
    let figure = (!curves.is_empty()).then(|| {
        let title = many.latency.as_ref().map_or("Latency of a put".to_owned(), |latency| {
            format!("99 % of the puts of 64 clients take at most {}", micros(latency.micros(0.99)))
        });
        let caption =
            "Latency of a put by percentile, as the client sees it. The percentile axis is logarithmic.";
        Figure::new(title, Percentiles { curves, ..Percentiles::default() }).caption(caption)
    });
    let section = Section::new("prediction", title).with_all(prediction.connections.map(|_| text));
    Some(
        section
            .with(puts(prediction))
            .with_all(figure)
            .with_all(lines(prediction).into_iter().map(|line| line + ".")),
    )
}

/// From this utilization on, a thread or the machine is saturated.
const SATURATED: f64 = 0.8;
/// Below this share of idle time, the clients mostly wait for the disk.
const MAX_DISK_IDLE: f64 = 0.5;

/// Says whether the disk or the CPU limits a member.
///
/// The disk's idle time alone cannot tell: with group commit, a write is in flight most of the time even if the disk
/// could take much larger ones. So the CPU is checked first.
///
/// The verdict and the serial stages. Empty for a report without stages.
fn bottleneck_lines(puts: &Puts) -> Vec<String> {
    let (Some(stages), Some(cpus)) = (&puts.stages, puts.cpus) else { return Vec::new() };
    let busy = |cpu_us: f64| cpu_us * puts.per_second / 1e6;
    let (stage, client) = (puts.per_second / stages.max_per_second, busy(puts.client_cpu_us));
    let machine = (busy(puts.server_cpu_us) + client) / cpus.max(1) as f64 + puts.others_cpu;
    let share = |busy: f64| percent(busy.min(1.0));
    let verdict = if stage >= SATURATED {
        format!("the CPU limits the member: stage {} uses {} of a core", stages.limited_by, share(stage))
    } else if machine >= SATURATED && puts.others_cpu > 1.0 - SATURATED {
        format!("the CPU limits the member: other processes use {} of the machine", share(puts.others_cpu))
    } else if machine >= SATURATED {
        format!("the CPU limits the member: the machine is {} busy", share(machine))
    } else if client >= SATURATED {
        format!("the client's thread is the limit: it uses {} of a core", share(client))
    } else if puts.disk_idle < MAX_DISK_IDLE {
        format!("the disk limits the member: it is {} busy", share(1.0 - puts.disk_idle))
    } else {
        "neither the disk nor the CPU is saturated; more connections may reach more".to_owned()
    };
    vec![
        format!("With {}, {verdict}", counted(puts.clients, "client")),
        format!("Serial CPU per put: {}; with enough cores {}", stages.times(), stages.limit()),
    ]
}

#[cfg(test)]
mod tests {
    use bench::{Stage, Stages};

    use super::*;

    #[test]
    fn a_saturated_cpu_comes_before_a_busy_disk() {
        let each = vec![Stage { name: "apply".to_owned(), cpu_us: 2.0 }];
        let stages = Some(Stages { each, limited_by: "apply".to_owned(), max_per_second: 500_000.0 });
        let base = Puts { clients: 1000, server_cpu_us: 7.0, client_cpu_us: 3.0, stages, ..Puts::default() };
        for (per_second, cpus, disk_idle, expected) in [
            (450_000.0, 64, 0.1, "the CPU limits the member: stage apply"),
            (180_000.0, 2, 0.1, "the CPU limits the member: the machine"),
            (300_000.0, 64, 0.1, "the client's thread"),
            (50_000.0, 2, 0.1, "the disk limits"),
            (50_000.0, 2, 0.9, "neither"),
        ] {
            let lines = bottleneck_lines(&Puts { per_second, cpus: Some(cpus), disk_idle, ..base.clone() });
            assert!(lines[0].contains(expected) && lines[1].contains("limited by stage apply"), "{lines:?}");
        }
        let shared =
            bottleneck_lines(&Puts { per_second: 20_000.0, cpus: Some(2), others_cpu: 0.89, ..base });
        assert!(shared[0].contains("other processes use 89"), "{shared:?}");
        assert!(bottleneck_lines(&Puts::default()).is_empty());
    }
}
