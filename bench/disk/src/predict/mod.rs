//! The `prediction` phase: measures the put rate of a real member on this disk with 1, 64 and 1,000 clients.
//!
//! No model is used, because its constants would be guesses for another machine. A member runs as a separate process on
//! the directory under test ([`member`]). The load uses the client and
//! defaults of `graven-bench put`, so users can reproduce the figures.
//!
//! If the run found a lasting slowdown, the slower level is the one that matters. This phase directly follows the one
//! that detects it and warms up each load, so the disk cannot regain burst credits. The member's sync latency shows
//! whether the disk recovered anyway. If so, the rates are scaled down.
//!
//! Clients and server share this machine. Remote clients would free CPU for the server but add a round trip.

mod member;

use std::path::Path;
use std::time::{Duration, Instant};

use bench::measure::report::{Curve, Figure, Percentiles, Section};
use bench::measure::units::{counted, micros, number, percent, rounded};
use bench::measure::{Latencies, Progress, Result, Table};
use bench::{PutLoad, Stages};
use serde::{Deserialize, Serialize};

use crate::overtime::{Finding, OverTime};
use crate::phase::{Context, Cost, Settings};
use crate::writes::sync_file_system;
use member::Member;
pub(crate) use member::serve_if_member;

pub(crate) const CLIENTS: [usize; 3] = [1, 64, 1_000];
const TIME: Duration = Duration::from_secs(4);
const MIN_TIME: Duration = Duration::from_millis(300);
/// A longer load adds no information and needs more disk space.
const MAX_TIME: Duration = Duration::from_secs(6);
/// The default of `graven-bench put`.
const WARM_UP: Duration = Duration::from_secs(1);
const START_TIME: Duration = Duration::from_secs(1);
/// The longest wait for a new member to fill its log with zeros.
const SETTLE_TIME: Duration = Duration::from_secs(60);
/// An upper bound on the puts per second of one client thread on one connection.
const MAX_PUT_RATE: f64 = 250_000.0;
/// Bytes written per put at that rate, to the log and in checkpoints.
const WRITTEN_BYTES: f64 = 1_200.0;
/// Database growth per put.
const KEPT_BYTES: f64 = 450.0;
/// The number of log segments under full load, when the log reaches back to the second-to-last checkpoint.
const SEGMENTS: u64 = 20;

/// The result of the phase, for puts with 256-byte values.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Prediction {
    /// The number of connections that the clients share. `None` in version 1 reports, whose figures came from a model.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) connections: Option<usize>,
    #[serde(default)]
    pub(crate) method: String,
    /// One entry for each of [`CLIENTS`].
    pub(crate) puts: Vec<Puts>,
    /// Set if the run found a lasting slowdown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) level: Option<Level>,
}

/// The closed-loop result for one number of clients.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Puts {
    pub(crate) clients: usize,
    pub(crate) per_second: f64,
    pub(crate) mean_us: f64,
    /// Puts per durable write.
    pub(crate) batch: f64,
    /// The share of time without a durable write in flight. Near 0 the disk is the bottleneck, near 1 the CPU.
    pub(crate) disk_idle: f64,
    /// The mean latency of a durable write.
    #[serde(default)]
    pub(crate) sync_us: f64,
    /// The latency measured by the clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) latency: Option<Latencies>,
    /// Puts in each second. The last second may be partial.
    #[serde(default)]
    pub(crate) by_second: Vec<u64>,
    /// The CPU time per put of the server process and of the client.
    #[serde(default)]
    pub(crate) server_cpu_us: f64,
    #[serde(default)]
    pub(crate) client_cpu_us: f64,
    /// The share of this machine's CPU that other processes used.
    #[serde(default)]
    pub(crate) others_cpu: f64,
    /// The CPU time per put of the member's serial stages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) stages: Option<Stages>,
    /// The number of CPUs that the member and the client could use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cpus: Option<usize>,
}

impl Prediction {
    /// The result for `clients`, which must be one of [`CLIENTS`].
    pub(crate) fn at(&self, clients: usize) -> Option<&Puts> {
        self.puts.iter().find(|puts| puts.clients == clients)
    }
}

fn time(settings: &Settings) -> Duration {
    settings.scaled(TIME).clamp(MIN_TIME, MAX_TIME)
}

fn warm_up(settings: &Settings) -> Duration {
    settings.scaled(WARM_UP).clamp(MIN_TIME, WARM_UP)
}

pub(crate) fn cost(settings: &Settings) -> Cost {
    let each = time(settings) + warm_up(settings);
    // Ignore the single-client load. Its puts each write a log block, but the estimate has enough margin for them.
    let puts = (each * (CLIENTS.len() as u32 - 1)).as_secs_f64() * MAX_PUT_RATE;
    let segments = SEGMENTS * wal::Options::default().segment_bytes;
    Cost {
        written: (puts * WRITTEN_BYTES) as u64 + segments,
        peak_bytes: (puts * KEPT_BYTES) as u64 + segments,
        time: START_TIME + each * CLIENTS.len() as u32,
    }
}

/// Whether the member is writing a new segment. One that has run for a while recycles its segments instead.
fn is_filling_log(data_dir: &Path) -> bool {
    let mut files = std::fs::read_dir(data_dir.join("member/wal")).into_iter().flatten().flatten();
    files.any(|file| file.path().extension().is_some_and(|extension| extension == "new"))
}

pub(crate) fn run(
    context: &Context,
    method: wal::Method,
    over_time: Option<&OverTime>,
) -> Result<Prediction> {
    let (time, warm_up) = (time(&context.settings), warm_up(&context.settings));
    if cfg!(debug_assertions) {
        bench::measure::note(format_args!("the member of a debug build is slow: build with --release"));
    }
    sync_file_system(context.dir.path())?;
    let stop = &context.stop;
    let mut progress = Progress::new(CLIENTS.len());
    let dir = context.dir.scratch_dir("member")?;
    // Declared after `dir`, so the member stops before its directory is removed.
    let (mut member, endpoint) = Member::start(dir.path(), method, stop)?;
    let mut prediction = Prediction { method: method.name().to_owned(), ..Prediction::default() };
    let one = PutLoad { endpoint, pid: member.pid(), clients: 1, warm_up: Duration::ZERO, time: WARM_UP };
    // A client writes meanwhile, so that the disk regains no credit.
    let deadline = Instant::now() + context.settings.scaled(SETTLE_TIME).min(SETTLE_TIME);
    while is_filling_log(&dir.path().join("data")) {
        if Instant::now() > deadline {
            progress.note("the member still prepares its log, so the prediction may be too low");
            break;
        }
        member::run_load(&mut member, one, stop, &mut Progress::silent())?;
    }
    for clients in CLIENTS {
        progress.stage(&format!("a server, {}", bench::measure::units::counted(clients, "client")));
        let (puts, connections) =
            member::run_load(&mut member, PutLoad { clients, warm_up, time, ..one }, stop, &mut progress)?;
        prediction.connections = Some(connections);
        prediction.puts.push(puts);
    }
    prediction.level = over_time.and_then(|time| sustained_level(&prediction, time));
    if let Some(level) = prediction.level {
        scale_down(&mut prediction.puts, level);
    }
    Ok(prediction)
}

// Adjusts the prediction if the run found a lasting slowdown.
//
// Each put of a single client is one small durable write, like the writes that revealed the slowdown, so its sync
// latency is near one of the two levels. If it is near the faster level, the disk has recovered and the rates are
// scaled down. The disk's part of a put's time grows by the ratio of the sync latencies, and the rest is unchanged:
//
// ```text
// rate after = rate / (busy * (sync after / sync seen) + idle)
// ```

/// Compares the latency of a small durable write during the prediction with the sustained level.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Level {
    /// The latency after the slowdown.
    pub(crate) sustained_us: f64,
    /// The latency in the member's log with a single client.
    pub(crate) seen_us: f64,
    /// The factor applied to the measured sync latency. It is 1 if the member saw the slower level.
    pub(crate) scaled: f64,
}

/// `None` if there was no slowdown or no single-client result.
fn sustained_level(prediction: &Prediction, time: &OverTime) -> Option<Level> {
    let fall = time.findings.iter().find_map(|finding| match finding {
        Finding::Fall { before_us, after_us, .. } => Some((*before_us, *after_us)),
        _ => None,
    });
    let (before_us, sustained_us) = fall?;
    let seen_us = prediction.at(1)?.sync_us;
    // Choose the nearer level on a logarithmic scale, as the detector does.
    let recovered = seen_us < (before_us * sustained_us).sqrt();
    let scaled = if recovered { (sustained_us / seen_us.max(1e-3)).max(1.0) } else { 1.0 };
    Some(Level { sustained_us, seen_us, scaled })
}

/// Recomputes the disk-dependent figures for syncs that take `level.scaled` times as long.
fn scale_down(puts: &mut [Puts], level: Level) {
    for one in puts {
        let longer = (1.0 - one.disk_idle) * level.scaled + one.disk_idle;
        one.per_second /= longer;
        one.mean_us *= longer;
        one.disk_idle /= longer;
        one.sync_us *= level.scaled;
    }
}

// Renders the results of the `prediction` phase as a table and as an HTML section.

pub(crate) fn table(prediction: &Prediction) -> String {
    let title = "A Graven member on this disk, puts of 256 bytes, clients on this machine";
    format!("{title}\n{}\n  {}\n", puts(prediction), lines(prediction).join("\n  "))
}

fn puts(prediction: &Prediction) -> Table {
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

    fn puts(clients: usize, per_second: f64, sync_us: f64, disk_idle: f64) -> Puts {
        let mean_us = clients as f64 * 1e6 / per_second;
        Puts { clients, per_second, mean_us, sync_us, disk_idle, batch: 1.0, ..Puts::default() }
    }

    #[test]
    fn scales_down_the_rates_of_a_recovered_disk() {
        // Syncs took 2 ms before the slowdown and 10 ms after. The single client saw 2 ms syncs in puts of 2.5 ms.
        let level = Level { sustained_us: 10_000.0, seen_us: 2_000.0, scaled: 5.0 };
        let mut all = [puts(1, 400.0, 2_000.0, 0.2), puts(64, 10_000.0, 2_000.0, 1.0)];
        scale_down(&mut all, level);
        assert!((all[0].per_second - 1e6 / 10_500.0).abs() < 0.1, "{all:?}");
        assert!(
            (all[0].mean_us - 10_500.0).abs() < 1.0 && (all[0].disk_idle - 0.5 / 10.5).abs() < 1e-3,
            "{all:?}"
        );
        assert!(
            (all[1].per_second - 10_000.0).abs() < 1.0,
            "the rate with an idle disk is unchanged: {all:?}"
        );
        let same = all.clone();
        scale_down(&mut all, Level { scaled: 1.0, ..level });
        assert_eq!(all, same);
    }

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
