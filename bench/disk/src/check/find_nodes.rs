//! Runs the steps of `--find-nodes`. A step is one turn of one program.
//!
//! Each step has new files, and starts after all writes of the previous one have ended. It first uses up the credit
//! that the disk has regained.

use std::io;
use std::time::Duration;

use measure::{Error, PauseMonitor, Result, Stop, WorkDir};
use wal::Method;

use super::load::Clock;
use super::search::{self, MAX_CONFIRMATIONS, MAX_SEARCH_STEPS, RareStalls};
use super::summary::{Burst, has_credit_ended, summarize};
use super::turns::{BURST_SLICE, BURST_WRITES, Checkpoint, MIN_NODES, Plan, Run};
use crate::document::{Measurement, NodeSearch, Program, Step};
use crate::phase::Cost;
use crate::stall_monitor::StallMonitor;
use crate::terminal::counted;
use crate::verdict::judge;
use crate::verdict::rules::STALL_US;

/// Lengths in units of a step of the search: of a confirmation, and of the longest run, with its probes and its burst.
const CONFIRMATION_UNITS: usize = 2;
const ALL_UNITS: usize = 2 + 2 * (MAX_SEARCH_STEPS + MAX_CONFIRMATIONS * CONFIRMATION_UNITS);
/// The most writes of the first burst, for each second of a unit. That is the burst of a `check` of five units.
const FIRST_BURST_WRITES: f64 = 5.0 * BURST_WRITES;
/// The most time of a step that uses up credit.
const BURST_SHARE: f64 = 0.3;
/// The single client only gives the latency of a write that runs alone.
const SINGLE_CLIENT_SHARE: f64 = 0.03;
/// The writes just after the burst do not count: under a load below its limit, a disk always has a little credit.
const WARM_UP_SHARE: f64 = 0.12;
/// The credit is used up when the burst is at most this much faster than it was without credit.
const MAX_RATE_RATIO: f64 = 1.5;
/// A member writes the requests of about this time to its database at once, which can exceed a disk's credit.
const CHECKPOINT_SECONDS: f64 = 40.0;
/// Keeps a very short step within the announced bytes.
const MAX_CHECKPOINT_STEPS: f64 = 5.0;

pub(super) struct Finder {
    pub(super) top: u32,
    /// The search ends earlier if it needs fewer steps.
    pub(super) time: Duration,
}

impl Finder {
    fn unit(&self) -> f64 {
        self.time.as_secs_f64() / ALL_UNITS as f64
    }

    /// A program has half of the time of a plan.
    fn plan(&self, nodes: u32, units: usize, method: Method) -> Plan {
        Plan { nodes, time: Duration::from_secs_f64(2.0 * self.unit() * units as f64), method }
    }

    pub(super) fn cost(&self) -> Cost {
        let cost = |units| self.plan(search::ceiling(self.top), units, Method::Auto).cost();
        let written =
            cost(ALL_UNITS / 2).written + cost(0).written * (MAX_SEARCH_STEPS + MAX_CONFIRMATIONS) as u64;
        Cost { written, peak_bytes: cost(CONFIRMATION_UNITS).peak_bytes, time: self.time }
    }

    /// Also returns the measurement of each program's last step. Removes `work`.
    pub(super) fn run(
        &self,
        work: WorkDir,
        stop: &Stop,
        stalls: &StallMonitor,
    ) -> Result<(NodeSearch, [Measurement; 2])> {
        let clock = Clock { started: stalls.started(), pauses: PauseMonitor::start(), stop };
        let mut session = Session::begin(self, &work, &clock)?;
        let mut found: [(Vec<Step>, Measurement); 2] = Default::default();
        // The confirmations come last, so that both programs meet a late slowdown.
        for (programs, may_confirm) in [(Program::ALL, false), ([Program::Etcd, Program::Graven], true)] {
            for program in programs {
                session.run_steps(program, may_confirm, stalls, &mut found[program as usize])?;
            }
        }
        let mut disk = session.disk;
        stalls.time(|| drop(work));
        // A stall at any moment counts for both programs.
        stalls.add_to(&mut disk);
        let [graven, etcd] = Program::ALL.map(|program| {
            let (steps, last) = &mut found[program as usize];
            last.longest_stall_us = last.longest_stall_us.max(disk.longest_stall_us);
            if let Some(step) = steps.last_mut() {
                step.judgment = judge(last, program);
            }
            search::capacity(std::mem::take(steps), self.top)
        });
        Ok((NodeSearch { graven, etcd }, found.map(|(_, last)| last)))
    }
}

struct Session<'a> {
    finder: &'a Finder,
    work: &'a WorkDir,
    clock: &'a Clock<'a>,
    method: Method,
    /// What holds for all steps.
    disk: Measurement,
    rare_stalls: RareStalls,
}

impl<'a> Session<'a> {
    fn begin(finder: &'a Finder, work: &'a WorkDir, clock: &'a Clock<'a>) -> Result<Session<'a>> {
        let scratch = work.scratch_dir("probes")?;
        let (dir, unit) = (scratch.path(), finder.unit());
        clock.with_progress("using up burst credit", unit, || {
            let plan = finder.plan(MIN_NODES, 1, Method::Auto);
            let (method, mut disk) = plan.probe(dir, clock.stop)?;
            let mut burst = Burst::default();
            plan.prepare(dir, method, clock)?
                .burst(&mut burst, (FIRST_BURST_WRITES * unit) as usize, clock.now() + unit)
                .map_err(Error::io("write in", dir))?;
            disk.credit_ended = has_credit_ended(&burst.syncs);
            disk.burst_bytes_per_second = burst.bytes_per_second();
            Ok(Session { finder, work, clock, method, disk, rare_stalls: RareStalls::default() })
        })
    }

    fn run_steps(
        &mut self,
        program: Program,
        may_confirm: bool,
        stalls: &StallMonitor,
        (steps, last): &mut (Vec<Step>, Measurement),
    ) -> Result<()> {
        while let Some(next) = search::next(steps, program, self.finder.top) {
            self.clock.stop.check()?;
            let mut disk = self.disk.clone();
            stalls.add_to(&mut disk);
            let is_never_fit = disk.lost_writes.is_some() || disk.longest_stall_us > STALL_US;
            let (nodes, confirms) = if is_never_fit { (MIN_NODES, true) } else { next };
            if confirms && !may_confirm {
                break;
            }
            let units = if confirms { CONFIRMATION_UNITS } else { 1 };
            let seconds = self.finder.unit() * units as f64;
            let verb = if confirms { "confirming" } else { "trying" };
            let stage = format!(
                "{}, step {}: {verb} {}",
                program.name(),
                steps.len() + 1,
                counted(nodes as usize, "node")
            );
            let (clock, plan) = (self.clock, self.finder.plan(nodes, units, self.method));
            *last = clock.with_progress(&stage, seconds, || self.step(&plan, program, seconds))?;
            self.rare_stalls.apply(last, program, confirms);
            steps.push(Step { nodes, seconds, confirms, judgment: judge(last, program) });
        }
        Ok(())
    }

    fn step(&mut self, plan: &Plan, program: Program, seconds: f64) -> Result<Measurement> {
        let end = self.clock.now() + seconds;
        let scratch = self.work.scratch_dir("step")?;
        let dir = scratch.path();
        // A pause of the machine in one step says nothing about the next.
        let clock = Clock { pauses: PauseMonitor::start(), ..*self.clock };
        let mut run = plan.prepare(dir, self.method, &clock)?;
        run.single_client_share = SINGLE_CLIENT_SHARE;
        self.use_up_credit(&run, seconds).map_err(Error::io("write in", dir))?;
        let from = self.clock.now();
        let checkpoint = Checkpoint::Seconds(CHECKPOINT_SECONDS.min(MAX_CHECKPOINT_STEPS * seconds));
        let turn = run.turn(program, 0, Some(checkpoint), (end - from).max(seconds / 2.0));
        let mut turn = turn.map_err(Error::io("write in", dir))?;
        turn.writes.retain(|write| write.from >= from + seconds * WARM_UP_SHARE);
        let mut turns = [Vec::new(), Vec::new()];
        turns[program as usize].push(turn);
        self.clock.stop.check()?;
        Ok(run.finish(from, &self.disk, summarize(&Burst::default(), &turns, self.disk.credit_ended)))
    }

    fn use_up_credit(&mut self, run: &Run<'_>, seconds: f64) -> io::Result<()> {
        let end = self.clock.now() + seconds * BURST_SHARE;
        let (writes, mut burst) = ((BURST_WRITES * seconds) as usize, Burst::default());
        while self.clock.is_before(end) && burst.syncs.len() < writes {
            let left = writes - burst.syncs.len();
            run.burst(&mut burst, left, end.min(self.clock.now() + BURST_SLICE))?;
            if let Some((rate, slowest)) = burst.bytes_per_second().zip(self.disk.burst_bytes_per_second)
                && rate <= slowest * MAX_RATE_RATIO
            {
                // A long credit may end only now.
                self.disk.burst_bytes_per_second = Some(rate.min(slowest));
                break;
            }
        }
        Ok(())
    }
}
