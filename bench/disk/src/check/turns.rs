//! The schedule of a measurement: a burst that uses up short credits, then turns of Graven and etcd.
//!
//! A turn begins with a single client, which also spends the credit that the other program has left. The load of the
//! control plane follows. Each turn takes its share of the remaining time, so a slow disk takes no longer.

use std::io;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use base::host::{Cgroups, IoLimit};
use base::threads::lock;
use bench::measure::disks::DeviceStack;
use bench::measure::{Arrivals, BLOCK, Error, PauseMonitor, Result, Stop, Storage, WorkDir, read_trimmed};
use bench::runner::Runner;
use wal::{MAX_WRITES_IN_FLIGHT, Method, WriteDepth};

use super::files::{Files, SEGMENT_BYTES};
use super::load::{COMMIT_INTERVAL, Clock};
use super::summary::{Burst, Span, Turn, has_credit_ended, summarize};
use super::write_slots::WriteSlots;
use crate::commit::RECORD_BYTES;
use crate::document::{Measurement, Program};
use crate::honesty::Plausibility;
use crate::member_calls;
use crate::neighbors::Neighbors;
use crate::phase::Cost;

/// The multiple of the normal load, as headroom for a rollout, a failing rack or a starting API server.
const SPEED: f64 = 2.0;
/// Fewer nodes would write too seldom for a p99.
pub(super) const MIN_NODES: u32 = 50;
/// The relative lengths of the turns. The last ones are short, so that both programs meet a late slowdown.
const TURNS: [f64; 8] = [3.0, 3.0, 3.0, 3.0, 3.0, 3.0, 1.0, 1.0];
const CHECKPOINT_TURN: usize = 4;
/// Graven writes to its database about once in this many seconds, however long a turn is.
const DATABASE_INTERVAL: f64 = 9.0;
/// The shares of the whole time after which the burst and the last turn end. The rest is for removing the files.
const BURST_END: f64 = 0.2;
const END: f64 = 0.97;
/// A batch of the burst, which becomes a write of 32 KiB.
const BURST_BYTES: usize = 128 << 10;
/// The seconds of the burst between two single puts.
pub(super) const BURST_SLICE: f64 = 0.4;
/// For each second of the whole time: the most writes of the burst, and the most puts of a single client in a turn.
pub(super) const BURST_WRITES: f64 = 100.0;
const PUTS: f64 = 15.0;
const SINGLE_CLIENT_SHARE: f64 = 0.15;
/// Bounds what the probes of honesty and of the method write.
const PROBE_BYTES: u64 = 12 << 20;

pub(crate) struct Plan {
    pub(crate) nodes: u32,
    pub(crate) time: Duration,
    pub(crate) method: Method,
}

impl Plan {
    fn model(&self) -> [(f64, usize); 6] {
        bench::control_plane_writes(self.nodes.max(MIN_NODES), SPEED)
    }

    /// Bounds the growth of each file. A program has less than half of the time.
    fn file_bytes(&self) -> u64 {
        let per_second: f64 = self.model().iter().map(|(rate, bytes)| rate * *bytes as f64).sum();
        ((per_second + PUTS * (TURNS.len() * RECORD_BYTES) as f64) * self.time.as_secs_f64() * 0.6) as u64
            + (1 << 20)
    }

    pub(crate) fn cost(&self) -> Cost {
        let syncs = self.model().iter().map(|(rate, _)| rate).sum::<f64>() + PUTS * TURNS.len() as f64;
        let per_second =
            BURST_WRITES * (BURST_BYTES / 4) as f64 + (syncs + 4.0 / COMMIT_INTERVAL) * BLOCK as f64;
        let files = 3 * self.file_bytes() + PROBE_BYTES;
        let written = (per_second * self.time.as_secs_f64()) as u64 + files;
        Cost { written, peak_bytes: files + SEGMENT_BYTES as u64, time: self.time }
    }

    pub(crate) fn measure(&self, work: &WorkDir, stop: &Stop) -> Result<Measurement> {
        self.measure_since(Instant::now(), work, stop)
    }

    /// The time since `started` is a part of the plan's time.
    pub(super) fn measure_since(&self, started: Instant, work: &WorkDir, stop: &Stop) -> Result<Measurement> {
        let clock = Clock { started, pauses: PauseMonitor::start(), stop };
        let dir = work.scratch_dir("check")?;
        clock.with_progress("writing as Graven and etcd do", self.time.as_secs_f64(), || {
            self.run(dir.path(), &clock)
        })
    }

    /// Chooses the method, and examines whether a member can start, and whether syncs are durable.
    pub(super) fn probe(&self, dir: &Path, stop: &Stop) -> Result<(Method, Measurement)> {
        let refused_call = member_calls::refusal(dir)?;
        let (durability, reason) = crate::honesty::examine(dir, Duration::from_millis(400), stop)?;
        let mut disk = Measurement {
            in_memory: durability == Plausibility::InMemory,
            lacks_journal: durability == Plausibility::NoJournal,
            syncs_doubted: durability == Plausibility::Doubtful,
            refused_call,
            ..Measurement::default()
        };
        match durability {
            Plausibility::Plausible => {}
            Plausibility::CannotTell | Plausibility::Doubtful => disk.unknown_durability = Some(reason),
            Plausibility::InMemory | Plausibility::Suspicious | Plausibility::NoJournal => {
                disk.lost_writes = Some(reason)
            }
        }
        let method = match self.method {
            Method::Auto => wal::probe(dir, &wal::OsIo::new(), Instant::now).picked,
            method => method,
        };
        Ok((method, disk))
    }

    pub(super) fn prepare<'a>(&self, dir: &Path, method: Method, clock: &'a Clock<'a>) -> Result<Run<'a>> {
        Ok(Run {
            clock,
            nodes: self.nodes,
            neighbors: Neighbors::watch(dir),
            io_limits: IoLimits::of(dir),
            files: Files::create(dir, method, self.file_bytes()).map_err(Error::io("write in", dir))?,
            graven_slots: WriteSlots::new(WriteDepth::Adaptive),
            devices: DeviceStack::below(dir),
            model: self.model(),
            single_client_share: SINGLE_CLIENT_SHARE,
            seed: 0,
            max_puts: (PUTS * self.time.as_secs_f64()) as usize,
        })
    }

    fn run(&self, dir: &Path, clock: &Clock<'_>) -> Result<Measurement> {
        let (stop, time) = (clock.stop, self.time.as_secs_f64());
        let (method, mut disk) = self.probe(dir, stop)?;
        let failed = || Error::io("write in", dir);
        disk.probes_until = clock.now();
        let run = self.prepare(dir, method, clock)?;
        let (began, burst_writes) = (clock.now(), (BURST_WRITES * time) as usize);
        // Without this put, slow syncs that end with a short burst would look like a limit on the bytes.
        let mut burst = Burst { puts: run.single_put().map_err(failed())?, ..Burst::default() };
        run.burst(&mut burst, burst_writes, time * BURST_END).map_err(failed())?;
        disk.credit_ended = has_credit_ended(&burst.syncs);
        if burst.syncs.is_empty() {
            // Even after a slow preparation there must be a rate, which tells a large write from a stall.
            burst.syncs = run.large_writes(MAX_WRITES_IN_FLIGHT, f64::INFINITY).map_err(failed())?;
        }
        disk.burst_bytes_per_second = burst.bytes_per_second();
        let spare_writes = if disk.credit_ended { burst_writes - burst.syncs.len() } else { 0 };
        let mut turns = [Vec::new(), Vec::new()];
        for (number, length) in TURNS.iter().enumerate() {
            stop.check()?;
            let program = Program::ALL[number % 2];
            if program == Program::Etcd {
                // Graven needs less than etcd, so the disk may have regained credit.
                let end = (clock.now() + time / 100.0).min(time * END);
                run.burst(&mut burst, 2 * spare_writes / TURNS.len(), end).map_err(failed())?;
            }
            let length = (time * END - clock.now()) * length / TURNS[number..].iter().sum::<f64>();
            let checkpoint =
                (number == CHECKPOINT_TURN).then_some(Checkpoint::Turns(CHECKPOINT_TURN / 2 + 1));
            let turn = run.turn(program, number, checkpoint, length.max(time / 100.0));
            turns[program as usize].push(turn.map_err(failed())?);
        }
        stop.check()?;
        Ok(run.finish(began, summarize(&burst, &turns, disk)))
    }
}

/// The requests for which Graven writes a checkpoint.
#[derive(Clone, Copy)]
pub(super) enum Checkpoint {
    Turns(usize),
    /// Including the recent requests, whose values are written just before it.
    Seconds(f64),
}

impl Checkpoint {
    fn bytes(self, recent_bytes: usize, recent_seconds: f64) -> usize {
        match self {
            Checkpoint::Turns(turns) => recent_bytes * turns,
            Checkpoint::Seconds(seconds) => (recent_bytes as f64 * (seconds / recent_seconds - 1.0)) as usize,
        }
    }
}

pub(super) struct Run<'a> {
    clock: &'a Clock<'a>,
    nodes: u32,
    neighbors: Neighbors,
    io_limits: IoLimits,
    files: Files,
    graven_slots: WriteSlots,
    devices: DeviceStack,
    model: [(f64, usize); 6],
    max_puts: usize,
    pub(super) single_client_share: f64,
    /// Decides the arrivals. A single verdict always has the same, so that all disks get the same load.
    pub(super) seed: u32,
}

impl Run<'_> {
    /// Adds the conditions of a load that began at `load_from` to its `summary`.
    pub(super) fn finish(self, load_from: f64, summary: Measurement) -> Measurement {
        Measurement {
            nodes: self.nodes,
            writes_per_second: self.model.iter().map(|(rate, _)| rate).sum(),
            load_from,
            seconds: self.clock.now() - load_from,
            reached_io_limit: self.io_limits.reached(),
            neighbors: self.neighbors.finish(),
            pauses: self.clock.pauses.pauses(),
            ..summary
        }
    }

    /// Adds at most `writes` to `burst`.
    pub(super) fn burst(&self, burst: &mut Burst, mut writes: usize, end: f64) -> io::Result<()> {
        while writes > 0 && self.clock.is_before(end) {
            let slice = self.large_writes(writes, end.min(self.clock.now() + BURST_SLICE))?;
            writes -= slice.len();
            burst.syncs.extend(slice);
            burst.puts.extend(self.single_put()?);
        }
        Ok(())
    }

    fn large_writes(&self, count: usize, end: f64) -> io::Result<Vec<Span>> {
        self.clock.closed_loop(self.files.graven_log(MAX_WRITES_IN_FLIGHT)?, BURST_BYTES, count, end)
    }

    fn single_put(&self) -> io::Result<Vec<Span>> {
        self.clock.closed_loop(self.files.graven_log(1)?, RECORD_BYTES, 1, f64::INFINITY)
    }

    /// `number` decides the arrivals, with the seed.
    pub(super) fn turn(
        &self,
        program: Program,
        number: usize,
        checkpoint: Option<Checkpoint>,
        length: f64,
    ) -> io::Result<Turn> {
        let Run { clock, files, .. } = self;
        let (mut turn, start) = (Turn::default(), clock.now());
        turn.puts = self.single_client(program, start + length * self.single_client_share)?;
        // A mirror's disks each get all bytes.
        let device_bytes = || self.devices.counts()?.iter().map(|counts| counts.written_bytes).max();
        let (device_before, before, from) = (device_bytes(), files.written_bytes.load(Relaxed), clock.now());
        turn.seconds = (start + length - from).max(length / 4.0);
        let requests = requests(&self.model, self.seed, number, from, turn.seconds);
        ((turn.writes, turn.syncs), turn.commits) = self.io_limits.observe(|| match program {
            Program::Etcd => {
                let slots = WriteSlots::new(WriteDepth::Fixed(1));
                clock.with_backend(files, |writer, _| clock.open_loop(vec![writer], &slots, &requests))
            }
            Program::Graven => {
                let slots = &self.graven_slots;
                let writer = |_| files.graven_writer(|| slots.wants_padding());
                let writers = (0..MAX_WRITES_IN_FLIGHT).map(writer).collect::<io::Result<_>>()?;
                let count = (turn.seconds / DATABASE_INTERVAL).round().max(1.0) as usize;
                let recent = requests.iter().map(|(_, bytes)| bytes).sum::<usize>() / count;
                let checkpoint = checkpoint.map(|size| size.bytes(recent, turn.seconds / count as f64));
                let go_on = || clock.is_before(from + turn.seconds);
                let commit = |at: usize| {
                    clock.sleep_until(from + turn.seconds * (at as f64 + 0.5) / count as f64);
                    let began = clock.now();
                    files.graven_database(recent, checkpoint, &go_on)?;
                    Ok(clock.since(began, recent + checkpoint.unwrap_or(0)))
                };
                let database = || (0..count).take_while(|_| go_on()).map(commit).collect::<io::Result<_>>();
                let (commits, log) = Runner::endless(clock.stop)
                    .beside(|| clock.open_loop(writers, slots, &requests), database)
                    .map_err(io::Error::other)?;
                Ok((log?, commits?))
            }
        })?;
        turn.bytes = (files.written_bytes.load(Relaxed) - before) as u64;
        turn.device_bytes =
            device_bytes().zip(device_before).map(|(after, before)| after.saturating_sub(before));
        Ok(turn)
    }

    /// Measures the puts of one client.
    fn single_client(&self, program: Program, end: f64) -> io::Result<Vec<Span>> {
        let Run { clock, files, .. } = self;
        if program == Program::Etcd {
            let (puts, _) = clock.with_backend(files, |mut append, committing| {
                let put = |bytes| append(bytes).map(|()| drop(lock(committing)));
                clock.closed_loop(vec![Box::new(put)], RECORD_BYTES, self.max_puts, end)
            })?;
            return Ok(puts);
        }
        let puts = clock.closed_loop(files.graven_log(1)?, RECORD_BYTES, self.max_puts, end)?;
        // The policy compares overlapping writes with these.
        for put in &puts {
            self.graven_slots.acquire().finish(put.duration());
        }
        Ok(puts)
    }
}

/// The requests of a turn: random arrivals for each kind of write of the control plane.
///
/// The due time and the size of each request, in order. `model` has the rate and the size of each kind.
fn requests(model: &[(f64, usize)], seed: u32, turn: usize, from: f64, seconds: f64) -> Vec<(f64, usize)> {
    let mut requests = Vec::new();
    for (kind, &(rate, bytes)) in model.iter().enumerate() {
        let stream = (u64::from(seed) << 32) + (turn * model.len() + kind) as u64;
        let times = Arrivals::poisson(rate, stream).map(|at| at.as_secs_f64());
        requests.extend(times.take_while(|at| *at < seconds).map(|at| (from + at, bytes)));
    }
    requests.sort_by(|one, other| one.0.total_cmp(&other.0));
    requests
}

/// The kernel enforces a limit in slices of 100 ms, so writes wait well before their mean reaches it.
const REACHED_SHARE: f64 = 0.6;

/// The cgroup's limits on writes to any device below a directory. They, and not the disk, may have slowed a load.
pub(super) struct IoLimits {
    limits: Vec<IoLimit>,
    /// The highest share of its limit that a load has used, and the number of that limit.
    highest: Mutex<Option<(f64, usize)>>,
}

impl IoLimits {
    pub(super) fn of(dir: &Path) -> IoLimits {
        let mut limits = Cgroups::own().io_limits();
        limits.retain(|limit| limit.resource.is_of_writes());
        if !limits.is_empty() {
            let storage = Storage::of(dir);
            let volume = storage.top_devices().top.and_then(|top| read_trimmed(&top.join("dev")));
            let numbers: Vec<_> = storage.disks().into_iter().map(|disk| disk.number).chain(volume).collect();
            limits.retain(|limit| numbers.contains(&limit.device));
        }
        IoLimits { limits, highest: Mutex::default() }
    }

    /// Runs `load`, and notes how much of each limit the cgroup has used meanwhile.
    fn observe<T>(&self, load: impl FnOnce() -> T) -> T {
        let before: Vec<_> = self.limits.iter().map(IoLimit::used).collect();
        let started = Instant::now();
        let result = load();
        let seconds = started.elapsed().as_secs_f64();
        let mut highest = lock(&self.highest);
        for (number, (limit, before)) in self.limits.iter().zip(before).enumerate() {
            let Some((after, before)) = limit.used().zip(before) else { continue };
            let share = after.saturating_sub(before) as f64 / (limit.per_second as f64 * seconds);
            if share >= highest.map_or(REACHED_SHARE, |(highest, _)| highest) {
                *highest = Some((share, number));
            }
        }
        result
    }

    /// The limit that a load has reached, with its device: `40 writes/s on device 7:0`.
    fn reached(&self) -> Option<String> {
        let limit = &self.limits[(*lock(&self.highest))?.1];
        Some(format!("{limit} on device {}", limit.device))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_seed_and_each_turn_has_its_own_arrivals() {
        let of = |seed, turn| requests(&[(100.0, 1), (100.0, 2)], seed, turn, 0.0, 1.0);
        assert_eq!(of(7, 0), of(7, 0));
        let mut times = Vec::from_iter([of(7, 0), of(7, 1), of(8, 0)].concat().iter().map(|(at, _)| *at));
        times.retain(|at| *at > 0.0);
        times.sort_by(f64::total_cmp);
        assert!(times.len() > 400 && times.windows(2).all(|pair| pair[0] < pair[1]));
    }
}
