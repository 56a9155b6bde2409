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
mod show;
mod slowdown;

use std::path::Path;
use std::time::{Duration, Instant};

use bench::measure::{Latencies, Progress, Result};
use bench::{PutLoad, Stages};
use serde::{Deserialize, Serialize};

use crate::overtime::OverTime;
use crate::phase::{Context, Cost, Settings};
use crate::writes::sync_file_system;
use member::Member;
pub(crate) use member::serve_if_member;
pub(crate) use show::{section, table};
use slowdown::{Level, scale_down, sustained_level};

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
