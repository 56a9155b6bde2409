//! The rule for the number of loops and the spread of their work. It reads no clock and no file.
//!
//! | the loops | their number |
//! |---|---|
//! | are one, which is busy or has steady calls, and has several connections | becomes two |
//! | are busy, and get their cores | doubles, up to the idle cores and the active connections |
//! | wait for cores, or are throttled | falls to the cores that they got, but not below two; growth backs off |
//! | have had less work for a few seconds | falls until they are half busy |

use std::time::Duration;

use crate::front::call::STEADY_CALLS_PER_SECOND;

/// The time over which loads are measured. It is also the usual period of a CPU quota.
pub(super) const PERIOD: Duration = Duration::from_millis(100);

// Shares of a period.
const BUSY: f64 = 0.7;
const HALF_BUSY: f64 = 0.5;
const MAX_WAIT_TO_GROW: f64 = 0.1;
const MAX_WAIT: f64 = 0.25;
const MAX_IMBALANCE: f64 = 0.25;

const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(60);
/// Programs of a lower priority leave no core idle, but give way. So after this many busy periods more loops are tried.
const PERIODS_BEFORE_TRIAL: u32 = 100;

/// One loop in one period.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Load {
    /// The share in which it ran.
    pub(super) cpu: f64,
    /// The share in which it had work, but did not run.
    pub(super) wait: f64,
    pub(super) connections: usize,
    pub(super) active_connections: usize,
    pub(super) calls_per_second: f64,
}

impl Load {
    /// A loop that has not reported in time.
    pub(super) const BLOCKED: Load =
        Load { cpu: 0.0, wait: 1.0, connections: 1, active_connections: 1, calls_per_second: 0.0 };

    pub(super) fn busy(&self) -> f64 {
        self.cpu + self.wait
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Machine {
    /// Those that the process may use.
    pub(super) cores: usize,
    /// `None` if the system does not tell.
    pub(super) idle_cores: Option<f64>,
}

/// Times count from any fixed start.
#[derive(Default)]
pub(super) struct Scaling {
    max_loops: usize,
    shrink_after: Duration,
    busy_periods: u32,
    has_waited: bool,
    /// Since when fewer loops would do, and how many.
    surplus: Option<(Duration, usize)>,
    backoff: Duration,
    grows_from: Duration,
}

impl Scaling {
    pub(super) fn new(max_loops: usize, shrink_after: Duration) -> Scaling {
        Scaling { max_loops, shrink_after, ..Scaling::default() }
    }

    /// The number of loops for the next period. It asks for the `machine` only if it would grow.
    pub(super) fn decide(
        &mut self,
        now: Duration,
        loads: &[Load],
        machine: impl FnOnce() -> Machine,
    ) -> usize {
        let sum = |of: fn(&Load) -> f64| loads.iter().map(of).sum::<f64>();
        let (loops, cpu, busy) = (loads.len(), sum(|load| load.cpu), sum(Load::busy));
        let active: usize = loads.iter().map(|load| load.active_connections).sum();
        let (wait, calls) = (median_wait(loads), sum(|load| load.calls_per_second));
        let has_several = loads.iter().map(|load| load.connections).sum::<usize>() > 1;
        let needs_two =
            |factor: f64| has_several && (busy >= factor * BUSY || calls >= factor * STEADY_CALLS_PER_SECOND);
        let may_grow = loops < self.max_loops && now >= self.grows_from;
        let (busy_periods, surplus) = (std::mem::take(&mut self.busy_periods), self.surplus.take());
        let has_waited = std::mem::take(&mut self.has_waited);

        if loops == 1 {
            return if may_grow && needs_two(1.0) { 2 } else { 1 };
        }
        if loops > 2 && wait > MAX_WAIT {
            if !has_waited {
                self.has_waited = true;
                return loops;
            }
            self.back_off(now);
            return (cpu.round() as usize).clamp(2, loops - 1);
        }
        if may_grow && active > loops && cpu >= BUSY * loops as f64 && wait <= MAX_WAIT_TO_GROW {
            let Machine { cores, idle_cores } = machine();
            let idle_cores = idle_cores.filter(|_| busy_periods < PERIODS_BEFORE_TRIAL);
            let more = idle_cores.map_or(loops, |idle| loops.min((idle + MAX_WAIT) as usize));
            self.busy_periods = if more == 0 { busy_periods + 1 } else { 0 };
            return (loops + more).min(cores).min(active).clamp(loops, self.max_loops);
        }
        let needed = ((busy / HALF_BUSY).ceil() as usize).min(active).max(if needs_two(0.5) { 2 } else { 1 });
        let (since, needed) = surplus.map_or((now, needed), |(since, most)| (since, needed.max(most)));
        if needed < loops && now - since >= self.shrink_after {
            return needed;
        }
        self.surplus = (needed < loops).then_some((since, needed));
        loops
    }

    /// More loops have got no core or no thread.
    pub(super) fn back_off(&mut self, now: Duration) {
        let last = if now < self.grows_from + MAX_BACKOFF { self.backoff } else { Duration::ZERO };
        self.backoff = (4 * last).clamp(MIN_BACKOFF, MAX_BACKOFF);
        self.grows_from = now + self.backoff;
    }
}

/// The median, because one blocked loop says nothing about the cores.
fn median_wait(loads: &[Load]) -> f64 {
    let mut waits: Vec<_> = loads.iter().map(|load| load.wait).collect();
    *waits.select_nth_unstable_by(loads.len() / 2, f64::total_cmp).1
}

/// Pairs the busiest loops with the least busy. Returns from which loop to which, and what share of its work.
pub(super) fn transfers(loads: &[Load]) -> Vec<(usize, usize, f64)> {
    // A loop with one connection may wait for the disk itself, which ends with a second connection.
    let level = |load: &Load| {
        if load.connections == 1 && load.calls_per_second > 0.0 { load.cpu } else { load.busy() }
    };
    let mut sorted: Vec<_> = loads.iter().enumerate().collect();
    sorted.sort_by(|(_, one), (_, other)| level(one).total_cmp(&level(other)));
    let (mut targets, mut transfers) = (sorted.iter().peekable(), Vec::new());
    for &(from, source) in sorted.iter().rev().filter(|(_, load)| load.connections > 1) {
        let is_busy = source.busy() >= HALF_BUSY;
        let helps = |target: &Load| match target.connections {
            0 => is_busy || source.calls_per_second >= STEADY_CALLS_PER_SECOND,
            _ => is_busy && source.active_connections > 1 && source.busy() - level(target) > MAX_IMBALANCE,
        };
        if let Some(&(to, target)) = targets.next_if(|(_, target)| helps(target)) {
            transfers.push((from, to, (1.0 - level(target) / source.busy().max(f64::EPSILON)) / 2.0));
        }
    }
    transfers
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: usize = 10;

    /// Equal connections, all opened on the first loop, on a machine that shares its free cores fairly.
    struct Simulation {
        scaling: Scaling,
        now: Duration,
        connections: Vec<usize>,
        /// The share of a core that each connection could use.
        demand: f64,
        cores: usize,
        free_cores: f64,
        /// What the system reports, from the free cores that the loops leave.
        reported: fn(f64) -> Option<f64>,
    }

    fn busy_clients(cores: usize, free_cores: f64, reported: fn(f64) -> Option<f64>) -> Simulation {
        let scaling = Scaling::new(192, base::threads::IDLE_TIMEOUT);
        Simulation {
            scaling,
            now: Duration::ZERO,
            connections: vec![192],
            demand: 1.0,
            cores,
            free_cores,
            reported,
        }
    }

    impl Simulation {
        fn loads(&self) -> Vec<Load> {
            let wanted = |connections: &usize| (*connections as f64 * self.demand).min(1.0);
            let granted = (self.free_cores / self.connections.iter().map(wanted).sum::<f64>()).min(1.0);
            let load = |connections: &usize| Load {
                cpu: wanted(connections) * granted,
                wait: wanted(connections) * (1.0 - granted),
                connections: *connections,
                active_connections: if self.demand > 0.0 { *connections } else { 0 },
                calls_per_second: wanted(connections) * granted * 50_000.0,
            };
            self.connections.iter().map(load).collect()
        }

        fn used_cores(&self) -> f64 {
            self.loads().iter().map(|load| load.cpu).sum()
        }

        /// The number of loops after each period.
        fn run(&mut self, periods: usize) -> Vec<usize> {
            (0..periods).map(|_| self.step()).collect()
        }

        fn step(&mut self) -> usize {
            self.now += PERIOD;
            let (mut loads, idle_cores) =
                (self.loads(), (self.reported)(self.free_cores - self.used_cores()));
            let loops = self.scaling.decide(self.now, &loads, || Machine { cores: self.cores, idle_cores });
            let retired: usize = self.connections.iter().skip(loops).sum();
            self.connections.resize(loops, 0);
            (0..retired).for_each(|number| self.connections[number % loops] += 1);
            loads.resize(loops, Load::default());
            for (from, to, share) in transfers(&loads) {
                let moved = (self.connections[from] as f64 * share).round() as usize;
                self.connections[from] -= moved;
                self.connections[to] += moved;
            }
            loops
        }
    }

    #[test]
    fn full_load_uses_32_free_cores_within_a_second() {
        for mut simulation in
            [busy_clients(32, 32.0, Some), busy_clients(192, 32.0, Some), busy_clients(32, 32.0, |_| None)]
        {
            // One period passes before the first measurement, and one for the first reading of the machine.
            simulation.run(SECOND - 2);
            assert_eq!(simulation.used_cores(), 32.0);
            assert_eq!(simulation.run(5 * SECOND), [32; 5 * SECOND]);
        }
    }

    #[test]
    fn it_stays_at_two_where_only_two_cores_are_to_be_had() {
        // A small machine, and large ones where neighbors or a quota already make two loops wait.
        for mut simulation in [
            busy_clients(2, 2.0, Some),
            busy_clients(192, 1.6, Some),
            busy_clients(192, 1.6, |_| Some(190.0)),
            busy_clients(192, 1.6, |_| None),
        ] {
            assert_eq!(simulation.run(60 * SECOND), [2; 60 * SECOND]);
        }
        assert_eq!(busy_clients(192, 2.0, Some).run(10 * SECOND), [2; 10 * SECOND]);
    }

    #[test]
    fn a_raised_cpu_limit_is_used_within_a_second() {
        let mut simulation = busy_clients(2, 32.0, Some);
        assert_eq!(simulation.run(5 * SECOND), [2; 5 * SECOND]);
        simulation.cores = 12;
        assert_eq!(simulation.run(SECOND).pop(), Some(12));
    }

    #[test]
    fn a_bound_that_only_a_trial_shows_is_rarely_tried() {
        for reported in [Some, |_| Some(190.0), |_| None] {
            let loops = busy_clients(192, 2.0, reported).run(600 * SECOND);
            assert_eq!(loops.iter().max(), Some(&4));
            assert!(loops.iter().filter(|loops| **loops != 2).count() < loops.len() / 200);
        }
    }

    #[test]
    fn neighbors_of_a_lower_priority_only_delay_the_growth() {
        assert_eq!(busy_clients(8, 8.0, |_| Some(0.0)).run(25 * SECOND).pop(), Some(8));
    }

    #[test]
    fn loops_end_when_the_cores_or_the_load_go() {
        let mut simulation = busy_clients(32, 32.0, Some);
        for (free_cores, demand, seconds, loops) in [
            (32.0, 0.0, 9, 1),
            (32.0, 1.0, 1, 32),
            (6.0, 1.0, 1, 6),
            (32.0, 1.0, 1, 32),
            (32.0, 0.01, 6, 4),
            (32.0, 0.0001, 6, 2),
            (32.0, 0.0, 6, 1),
        ] {
            (simulation.free_cores, simulation.demand) = (free_cores, demand);
            simulation.run(seconds * SECOND);
            assert_eq!(
                simulation.run(6 * SECOND),
                [loops; 6 * SECOND],
                "{free_cores} cores, demand {demand}"
            );
        }
    }

    #[test]
    fn no_loop_starts_without_a_connection_for_it() {
        for connections in [1, 3, 5] {
            let mut simulation =
                Simulation { connections: vec![connections], ..busy_clients(32, 32.0, Some) };
            simulation.run(SECOND);
            assert_eq!(simulation.connections, vec![1; connections]);
        }
    }

    #[test]
    fn a_blocked_loop_gets_no_connections() {
        let busy = Load { cpu: 1.0, connections: 9, active_connections: 9, ..Load::default() };
        assert_eq!(transfers(&[busy, Load::BLOCKED, Load { cpu: 0.5, ..busy }]), [(0, 2, 0.25)]);
    }
}
