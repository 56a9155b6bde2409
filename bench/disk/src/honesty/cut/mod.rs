//! The power-cut test: every acknowledged write must survive a power cut.
//!
//! `write` runs on the machine under test. Each lane is a thread with its own write pattern and sync method ([`plan`])
//! that writes self-describing sectors ([`lane::Sector`]). After each sync, the lane sends an ack to the witness over TCP
//! ([`protocol`]). `witness` runs on a machine that keeps its power; it syncs the acks to its own disk and confirms
//! them. A lane is never more than [`plan::WINDOW`] writes ahead of the witness. After the cut, `verify` compares the
//! files with the record.
//!
//! The seed determines all writes, so `verify` needs only the last acknowledged write of each lane. Later writes were
//! in flight and prove nothing. A missing earlier write proves a dishonest sync, because the sync had returned before
//! the ack was sent. A file name is durable only after a sync of its directory. Without a reboot or remount the test
//! proves nothing, because reads may come from memory ([`run_dir::Uptime`]).
//!
//! ```text
//! writer                         disk                witness                    record
//!   write 7 of lane 3  --------->  cache
//!   sync               --------->  medium (if the disk is honest)
//!   ack 3 7 ...        ---------------------------->  append, sync  ---------->  ack 3 7 ...
//!                      <----------------------------  recorded
//!   write 8 of lane 3  --------->  power cut
//! verify: writes 1 to 7 of lane 3 must be intact; write 8 may be intact, torn or missing.
//! ```

pub(super) mod lane;
pub(super) mod plan;
pub(super) mod protocol;
pub(super) mod record;
pub(super) mod reporter;
pub(super) mod run_dir;
pub(super) mod verify;
pub(super) mod witness;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io};

use bench::measure::units::{bytes, number};
use bench::measure::{Error, Result, Stop, Storage, guard, note, parse_duration, print_line};
use bench::runner::{POLL_INTERVAL, Runner};
use clap::Args;

use lane::LaneWriter;
use plan::Plan;
use protocol::Run;
use reporter::Reporter;
use run_dir::{RUN_DIR, RunDir, RunInfo, Uptime, location};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Args, Clone, Debug)]
pub(crate) struct WriteArguments {
    /// Directory on the disk to test. A subdirectory is created in it and kept for verify.
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    /// Address of the witness.
    #[arg(long, value_name = "HOST:PORT")]
    witness: String,
    /// Maximum total size of the files; 32MiB or more.
    #[arg(long, value_name = "SIZE", default_value = "64MiB", value_parser = crate::honesty::size)]
    size: u64,
    /// Stop after this time if the power was not cut.
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    duration: Option<Duration>,
    /// How long the witness may be unreachable.
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = parse_duration)]
    patience: Duration,
    /// Seed that determines the writes; random by default.
    #[arg(long, value_name = "NUMBER")]
    seed: Option<u64>,
    /// Remove the directory of an earlier run first.
    #[arg(long)]
    clean: bool,
    /// Allow DIR to be on a tmpfs.
    #[arg(long)]
    allow_tmpfs: bool,
}

/// Runs all lanes in parallel until the power is cut, the duration is over or a signal arrives. Leaves the written files
/// in place for `verify`.
pub(crate) fn write(arguments: &WriteArguments) -> Result<()> {
    let WriteArguments { dir, size, .. } = arguments;
    let plan = Plan::new(arguments.seed.unwrap_or_else(rand::random), *size)?;
    guard::check_dir(dir, arguments.allow_tmpfs)?;
    let run_dir = dir.join(RUN_DIR);
    let earlier = match run_dir.symlink_metadata() {
        Err(_) => None,
        Ok(_) if arguments.clean => Some(RunDir::open(&run_dir)?),
        Ok(_) => {
            return Err(Error::Usage(format!(
                "{} holds an earlier run: verify it first, or remove it with --clean",
                run_dir.display()
            )));
        }
    };
    let freed = earlier.as_ref().map_or(Ok(0), RunDir::bytes)?;
    guard::check_space(dir, size.saturating_sub(freed), "free some space, or give a smaller --size")?;
    let stop = Stop::listen()?;
    let run = Run {
        id: rand::random(),
        seed: plan.seed,
        size: plan.size,
        begun: u64::try_from(base::text::since_epoch().as_millis()).unwrap_or(u64::MAX),
        lanes: u32::try_from(plan.lanes.len()).expect("a plan has twelve lanes"),
        host: host(),
        dir: location(dir),
    };
    let reporter = Reporter::connect(&arguments.witness, run.clone(), arguments.patience)?;
    let (name, path, size) = (format!("run {:016x}", run.id), run_dir.display(), bytes(plan.size));
    note(format_args!(
        "{name}: writes to {path}, at most {size}, until the power is cut; seed {}",
        plan.seed
    ));
    // Remove the evidence of the previous run only after all checks have passed.
    earlier.map_or(Ok(()), RunDir::remove)?;
    let begun = Instant::now();
    // The lock is held until this function returns. A directory locked by another process is left alone.
    let locked_dir = RunDir::create(&run_dir)?;
    let writers = match prepare(&run_dir, &locked_dir, &plan, &run, begun) {
        Ok(writers) => writers,
        Err(error) => {
            // No write has been acknowledged yet.
            let _ = locked_dir.remove();
            return Err(error);
        }
    };
    if let Some(reason) = Storage::of(&run_dir).missing_journal {
        print_line(format_args!("unfit: {reason}"));
    }
    print_line(format_args!("{name} is writing: cut the power whenever you like, then verify"));
    let runner = Runner::bounded(&stop, u64::MAX, arguments.duration.unwrap_or(Duration::MAX));
    run_lanes(writers, &reporter, &runner).map_err(|error| {
        // Treat it like a power cut: the acknowledged writes must still exist.
        let writes = reporter.recorded();
        Error::Wrong(format!("{error} after {writes} recorded writes: these can still be verified"))
    })?;
    reporter
        .finish()
        .map_err(|why| Error::Wrong(format!("{why}: the earlier writes can still be verified")))?;
    note(format_args!("{name} ended without a power cut; {path} is kept for verify"));
    Ok(())
}

/// Creates and syncs the files that must exist before the first write.
fn prepare(
    run_dir: &Path,
    locked_dir: &RunDir,
    plan: &Plan,
    run: &Run,
    begun: Instant,
) -> Result<Vec<LaneWriter>> {
    locked_dir.write_info(&RunInfo { run: run.clone(), uptime: Uptime::now(run_dir) })?;
    let mut writers = Vec::new();
    for lane in &plan.lanes {
        let mut lane = LaneWriter::new(run_dir, *lane, run.id, plan.seed, begun);
        if let Some(notice) = lane.prepare().map_err(Error::io("write to", run_dir))? {
            note(notice);
        }
        writers.push(lane);
    }
    for dir in run_dir.ancestors().take(2) {
        base::files::sync_dir(dir).map_err(Error::io("sync", dir))?;
    }
    Ok(writers)
}

/// Runs the lanes until one fails or the run ends. An error names its lane.
fn run_lanes(writers: Vec<LaneWriter>, reporter: &Reporter, runner: &Runner<'_>) -> io::Result<()> {
    let run_lane = |mut writer: LaneWriter| {
        let mut sequence = 0;
        runner.repeat(|_| {
            sequence += 1;
            let ack = writer.write(sequence).map_err(|error| {
                io::Error::other(format!("lane {} cannot write ({error})", writer.lane.name()))
            })?;
            if !reporter.acknowledge(ack) {
                runner.end();
            }
            Ok(())
        })
    };
    let supervise = || {
        let mut reported_at = Instant::now();
        while runner.sleep(POLL_INTERVAL) && runner.is_running() && reporter.failure().is_none() {
            if reported_at.elapsed() >= PROGRESS_INTERVAL {
                reported_at = Instant::now();
                note(format_args!("{} writes recorded", number(reporter.recorded() as f64)));
            }
        }
        // A lane may be waiting for the witness.
        reporter.stop();
    };
    runner.supervise(writers, run_lane, supervise).map_err(io::Error::other)?.1.map(drop)
}

fn host() -> String {
    fs::read_to_string("/proc/sys/kernel/hostname")
        .map_or_else(|_| "unknown".to_owned(), |name| name.trim().to_owned())
}
