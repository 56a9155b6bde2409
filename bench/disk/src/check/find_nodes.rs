//! Runs the steps of `--find-nodes`. A step is one turn of one program.
//!
//! Each step has new files, and starts after all writes of the previous one have ended. It first uses up the credit
//! that the disk has regained. The whole search is repeated with other arrivals, and its results give a range.

use std::io;
use std::time::Duration;

use bench::measure::units::counted;
use bench::measure::{Error, PauseMonitor, Result, Stop, WorkDir};
use wal::Method;

use super::load::Clock;
use super::node_counts::{
    MAX_CONFIRMATIONS, MAX_SEARCH_STEPS, RareStalls, capacity_of, conclude_search, highest_count,
    lowest_search, next_step,
};
use super::summary::{Burst, has_credit_ended, summarize};
use super::turns::{BURST_SLICE, BURST_WRITES, Checkpoint, MIN_NODES, Plan, Run};
use crate::document::{Measurement, NodeSearch, Program, Search, Step};
use crate::phase::Cost;
use crate::stall_monitor::StallMonitor;
use crate::verdict::judge;
use crate::verdict::rules::STALL_US;

const MAX_SEARCHES: usize = 3;
/// In a shorter search, the smallest cluster makes too few writes for a verdict.
const MIN_SEARCH_SECONDS: u64 = 120;
/// Lengths in units of a step of the search: of a confirmation, and of the longest search, with its probes and its burst.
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
    /// Of all searches. They end earlier if they need fewer steps.
    pub(super) time: Duration,
    /// Each further search takes the next number.
    pub(super) first_seed: u32,
}

/// A search of one program, and the measurement of its last step.
type Outcome = (Search, Measurement);

impl Finder {
    fn searches(&self) -> usize {
        ((self.time.as_secs() / MIN_SEARCH_SECONDS) as usize).clamp(1, MAX_SEARCHES)
    }

    fn unit(&self) -> f64 {
        self.time.as_secs_f64() / (self.searches() * ALL_UNITS) as f64
    }

    /// A program has half of the time of a plan.
    fn plan(&self, nodes: u32, units: usize, method: Method) -> Plan {
        Plan { nodes, time: Duration::from_secs_f64(2.0 * self.unit() * units as f64), method }
    }

    pub(super) fn cost(&self) -> Cost {
        let cost = |units| self.plan(highest_count(self.top), units, Method::Auto).cost();
        let written =
            cost(ALL_UNITS / 2).written + cost(0).written * (MAX_SEARCH_STEPS + MAX_CONFIRMATIONS) as u64;
        let written = written * self.searches() as u64;
        Cost { written, peak_bytes: cost(CONFIRMATION_UNITS).peak_bytes, time: self.time }
    }

    /// Also returns the measurement of the last step of each program's lowest search. Removes `work`.
    pub(super) fn run(
        &self,
        work: WorkDir,
        stop: &Stop,
        stalls: &StallMonitor,
    ) -> Result<(NodeSearch, [Measurement; 2])> {
        let clock = Clock { started: stalls.started(), pauses: PauseMonitor::start(), stop };
        let mut session = Session::begin(self, &work, &clock)?;
        let mut found: [Vec<Outcome>; 2] = Default::default();
        for number in 0..self.searches() {
            for (found, outcome) in found.iter_mut().zip(session.search(number, stalls)?) {
                found.push(outcome);
            }
            if session.is_never_fit(stalls) {
                break;
            }
        }
        let mut disk = session.disk;
        stalls.time(|| drop(work));
        // A stall at any moment counts for both programs, and in every search.
        stalls.add_to(&mut disk);
        let [graven, etcd] = Program::ALL.map(|program| {
            let (mut searches, mut lasts) = (Vec::new(), Vec::new());
            for (Search { seed, mut steps, .. }, mut last) in std::mem::take(&mut found[program as usize]) {
                last.longest_stall_us = last.longest_stall_us.max(disk.longest_stall_us);
                if let Some(step) = steps.last_mut() {
                    step.judgment = judge(&last, program);
                }
                searches.push(conclude_search(seed, steps, self.top));
                lasts.push(last);
            }
            let last = lasts.swap_remove(lowest_search(&searches));
            (capacity_of(searches), last)
        });
        Ok((NodeSearch { graven: graven.0, etcd: etcd.0 }, [graven.1, etcd.1]))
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

    fn search(&mut self, number: usize, stalls: &StallMonitor) -> Result<[Outcome; 2]> {
        let seed = self.finder.first_seed.wrapping_add(number as u32);
        // Searches that shared their stalls would agree better than separate runs do.
        self.rare_stalls = RareStalls::default();
        let mut found = Program::ALL.map(|_| (Search { seed, ..Search::default() }, Measurement::default()));
        // The confirmations come last, so that both programs meet a late slowdown.
        for (programs, may_confirm) in [(Program::ALL, false), ([Program::Etcd, Program::Graven], true)] {
            for program in programs {
                self.run_steps(number, program, may_confirm, stalls, &mut found[program as usize])?;
            }
        }
        Ok(found)
    }

    fn is_never_fit(&self, stalls: &StallMonitor) -> bool {
        let mut disk = self.disk.clone();
        stalls.add_to(&mut disk);
        disk.is_never_fit() || disk.longest_stall_us > STALL_US
    }

    fn run_steps(
        &mut self,
        number: usize,
        program: Program,
        may_confirm: bool,
        stalls: &StallMonitor,
        (Search { seed, steps, .. }, last): &mut Outcome,
    ) -> Result<()> {
        while let Some(next) = next_step(steps, program, self.finder.top) {
            self.clock.stop.check()?;
            let (nodes, confirms) = if self.is_never_fit(stalls) { (MIN_NODES, true) } else { next };
            if confirms && !may_confirm {
                break;
            }
            let units = if confirms { CONFIRMATION_UNITS } else { 1 };
            let seconds = self.finder.unit() * units as f64;
            let verb = if confirms { "confirming" } else { "trying" };
            let search = format!("search {} of {}, {}", number + 1, self.finder.searches(), program.name());
            let stage =
                format!("{search}, step {}: {verb} {}", steps.len() + 1, counted(nodes as usize, "node"));
            let (clock, plan) = (self.clock, self.finder.plan(nodes, units, self.method));
            *last = clock
                .with_progress(&stage, seconds, || self.step(&plan, program, *seed, steps.len(), seconds))?;
            self.rare_stalls.apply(last, program, confirms);
            steps.push(Step { nodes, seconds, confirms, judgment: judge(last, program) });
        }
        Ok(())
    }

    fn step(
        &mut self,
        plan: &Plan,
        program: Program,
        seed: u32,
        number: usize,
        seconds: f64,
    ) -> Result<Measurement> {
        let end = self.clock.now() + seconds;
        let scratch = self.work.scratch_dir("step")?;
        let dir = scratch.path();
        // A pause of the machine in one step says nothing about the next.
        let clock = Clock { pauses: PauseMonitor::start(), ..*self.clock };
        let mut run = plan.prepare(dir, self.method, &clock)?;
        run.single_client_share = SINGLE_CLIENT_SHARE;
        run.seed = seed;
        self.use_up_credit(&run, seconds).map_err(Error::io("write in", dir))?;
        let from = self.clock.now();
        let checkpoint = Checkpoint::Seconds(CHECKPOINT_SECONDS.min(MAX_CHECKPOINT_STEPS * seconds));
        let turn = run.turn(program, number, Some(checkpoint), (end - from).max(seconds / 2.0));
        let mut turn = turn.map_err(Error::io("write in", dir))?;
        turn.writes.retain(|write| write.from >= from + seconds * WARM_UP_SHARE);
        let mut turns = [Vec::new(), Vec::new()];
        turns[program as usize].push(turn);
        self.clock.stop.check()?;
        Ok(run.finish(from, summarize(&Burst::default(), &turns, self.disk.clone())))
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

#[cfg(test)]
mod search_tests {
    use super::*;
    use crate::document::Fitness;
    use crate::verdict::count_text;

    /// `limit` gives the most nodes that are fit in the step with that number.
    fn search(top: u32, limit: impl Fn(usize) -> u32) -> Search {
        let mut steps = Vec::new();
        while let Some((nodes, confirms)) = next_step(&steps, Program::Graven, top) {
            let mut disk = Measurement { seconds: 60.0, ..Measurement::default() };
            disk.graven.writes = 600;
            // The second step has no verdict.
            disk.pauses.share = if steps.len() == 1 && !confirms { 0.9 } else { 0.0 };
            disk.graven.p99_us = if nodes <= limit(steps.len()) { 5e3 } else { 90e3 };
            steps.push(Step { nodes, seconds: 1.0, confirms, judgment: judge(&disk, Program::Graven) });
            assert!(steps.len() <= MAX_SEARCH_STEPS + MAX_CONFIRMATIONS && nodes <= highest_count(top));
        }
        conclude_search(0, steps, top)
    }

    #[test]
    fn the_result_is_fit_and_twice_as_many_nodes_are_not() {
        for limit in (50..6_600).step_by(7) {
            let Search { nodes, at_least, .. } = search(5_000, |_| limit);
            assert!((limit / 2 + 1..=limit).contains(&nodes.unwrap()) && !at_least, "{nodes:?} of {limit}");
        }
    }

    #[test]
    fn both_ends_of_the_range_are_measured() {
        for top in [50, 51, 1_234, 100_000] {
            let [all, none] = [u32::MAX, 49].map(|limit| search(top, |_| limit));
            assert_eq!((all.nodes, all.at_least), (Some(top), true));
            assert_eq!((none.nodes, none.steps.last().unwrap().nodes), (None, MIN_NODES));
        }
    }

    #[test]
    fn counts_that_were_fit_only_with_credit_are_not_reported() {
        for (steps, limit) in [(1, 100), (2, 600), (3, 2_000), (3, 60)] {
            let found = search(5_000, |step| if step < steps { u32::MAX } else { limit });
            assert!(found.nodes.unwrap() <= limit && !found.at_least, "{found:?}");
        }
    }

    #[test]
    fn repeats_give_a_range_whose_low_end_decides() {
        let of = |limits: &[u32]| capacity_of(limits.iter().map(|limit| search(5_000, |_| *limit)).collect());
        for (limits, nodes, text) in [
            (&[300, 60, 6_000][..], Some(50), "50 to 4,100 nodes"),
            (&[60, 60, 60], Some(50), "50 nodes (3 searches agree)"),
            (&[60], Some(50), "about 50 nodes"),
            (&[u32::MAX, 60], Some(50), "50 to at least 5,000 nodes"),
            (&[u32::MAX; 2], Some(5_000), "at least 5,000 nodes"),
            (&[60, 49], None, "0 to 50 nodes"),
            (&[49, 49], None, "none"),
        ] {
            let found = of(limits);
            assert_eq!((found.nodes, count_text(&found).as_str()), (nodes, text));
            assert_eq!(found.steps.last().unwrap().nodes, nodes.unwrap_or(MIN_NODES));
        }
        let mut unknown = search(5_000, |_| 49);
        unknown.steps.last_mut().unwrap().judgment.fitness = Fitness::CouldNotTell;
        assert_eq!(count_text(&capacity_of(vec![search(5_000, |_| 300), unknown.clone()])), "unknown");
        assert_eq!(lowest_search(&[unknown, search(5_000, |_| 49)]), 1);
    }

    #[test]
    fn a_confirmation_between_two_stalls_still_counts_them() {
        let mut stalls = RareStalls::default();
        let verdicts = [false, false, false, true].map(|confirms| {
            let mut step = Measurement { seconds: 12.0, ..Measurement::default() };
            step.graven.writes = 600;
            step.rare_stalls_us.extend((!confirms).then_some(500e3));
            stalls.apply(&mut step, Program::Graven, confirms);
            judge(&step, Program::Graven).fitness
        });
        assert_eq!(verdicts, [Fitness::Fit, Fitness::Fit, Fitness::Fit, Fitness::Unfit]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_searches_share_the_time_and_a_short_run_has_one() {
        let finder = |seconds| Finder { top: 5_000, time: Duration::from_secs(seconds), first_seed: 1 };
        let plans = [30, 239, 240, 720, 3600]
            .map(|seconds| (finder(seconds).searches(), finder(seconds).unit() as u32));
        assert_eq!(plans, [(1, 1), (1, 7), (2, 4), (3, 8), (3, 40)]);
        assert_eq!(finder(360).cost().written, 3 * finder(120).cost().written);
    }
}
