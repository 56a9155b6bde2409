//! Whenever `gravenctl witness status` says `ok` and `Copies: 2`, the loss of either member is survived.
//!
//! A run repeats three steps: random faults, a wait for that status, and the loss of a random member. The store is slow,
//! throttled or loses replies during all three. Each seed checks 50 states, so this checks 10,000:
//!
//! ```text
//! GRAVEN_SEEDS=200 cargo test -p graven-server --lib witness_promise::the_loss -- --nocapture
//! ```

use std::panic::catch_unwind;
use std::sync::atomic::Ordering;

use base::mutants::TakeoverFault;
use features::diagnosis;
use harness::test_size::sized;
use rand::RngExt as _;

use crate::simulation::plan::{ELECTION, Millis, TICK};
use crate::simulation::scenario::Scenario;
use crate::simulation::scenario_clients::put_request;
use crate::simulation::scenario_witness::seeded_pair;
use crate::simulation::witness_store::Behavior;

const STATES_PER_SEED: u64 = 50;
const SECOND: Millis = 1000;
/// The members check the store more often than this.
const HOUR: Millis = 3600 * SECOND;
/// Lost replies can make several elections in a row fail.
const MAX_WAIT: Millis = 120 * SECOND;
const BROKEN_PROMISE: &str = "does not take over";

struct Run {
    cluster: Scenario,
    /// The value of the last acknowledged put of "key".
    value: Option<String>,
}

impl Run {
    fn check(seed: u64, states: u64) {
        let cluster = seeded_pair(seed, 1, |settings| {
            // Heartbeats take most of the CPU time, so most runs have the fewest that the flags allow.
            (settings.tick, settings.election) = match seed % 12 {
                1 => (60, 300),
                2 => (TICK, ELECTION),
                3 | 6 | 8 => (400, 2000),
                _ => (200, ELECTION),
            };
        });
        let mut run = Run { cluster, value: None };
        for state in 0..states {
            run.cluster.world.witness.behavior = Behavior {
                delay: if run.one_of(&[false, false, false, true]) {
                    run.one_of(&[150, 400, 890, 1200])
                } else {
                    0
                },
                write_gap: run.one_of(&[0, 0, 0, SECOND]),
                lost_replies_percent: run.one_of(&[0, 0, 0, 0, 0, 15]),
                rejects_writes: false,
            };
            run.reach_promise();
            run.lose_member(state);
        }
    }

    fn one_of<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.cluster.world.rng.random_range(0..choices.len())]
    }

    /// Runs for a random time, up to one of these tenths of an election timeout.
    fn pause(&mut self, tenths: &[u64]) {
        let longest = self.one_of(tenths) * self.cluster.world.settings.election / 10;
        let time = self.cluster.world.rng.random_range(0..=longest);
        self.cluster.run_for(time);
    }

    fn within(&mut self, time: Millis, mut holds: impl FnMut(&mut Scenario) -> bool) -> bool {
        let deadline = self.cluster.world.now + time;
        while !holds(&mut self.cluster) {
            if self.cluster.world.now >= deadline {
                return false;
            }
            self.pause(&[1]);
        }
        true
    }

    /// Starts while the member that was lost last is still away.
    fn reach_promise(&mut self) {
        match self.cluster.world.rng.random_range(0..30) {
            0 if self.promises_without_writes() => return,
            1 | 2 => return self.return_without_the_store(),
            3 => return self.recover_from_corruption(),
            _ => self.cluster.end_faults(),
        }
        if self.one_of(&[false, true]) {
            self.wait_for_promise();
        }
        for _ in 0..self.one_of(&[0, 1, 1, 2, 3]) {
            self.begin_fault();
            self.pause(&[1, 8, 16]);
        }
        self.cluster.end_faults();
        self.cluster.world.witness.is_down = false;
        self.pause(&[0, 0, 1, 10]);
        self.wait_for_promise();
    }

    fn wait_for_promise(&mut self) {
        // Lost replies can also fail several probes in a row, which are up to a minute apart.
        assert!(self.within(5 * MAX_WAIT, promises), "the status stays bad: {}", describe(&mut self.cluster));
    }

    fn begin_fault(&mut self) {
        let member = self.one_of(&[1, 2]);
        let cluster = &mut self.cluster;
        if !cluster.world.running().contains(&member) {
            return;
        }
        let _put = cluster.send(member, put_request("other", ""));
        match cluster.world.rng.random_range(0..8) {
            0 => cluster.kill(member),
            1 => cluster.kill_process(member),
            2 => cluster.freeze(member),
            3 => cluster.partition(&[member]),
            4 => cluster.cut_peer_link(),
            5 => cluster.world.report_gone(member),
            6 => cluster.world.process(member).stepper.proposer.transfer_leader(3 - member),
            _ => cluster.world.witness.is_down = true,
        }
    }

    /// The store becomes read-only, and stays so if the status is still good after the members' next checks.
    fn promises_without_writes(&mut self) -> bool {
        self.cluster.end_faults();
        self.wait_for_promise();
        self.cluster.world.witness.behavior.rejects_writes = true;
        self.cluster.world.witness.behavior.lost_replies_percent = 0;
        self.skip_an_hour();
        // A check follows the next periodic read.
        self.cluster.run_for(5 * self.cluster.world.settings.election + 10 * SECOND);
        if self.within(5 * SECOND, promises) {
            return true;
        }
        self.cluster.world.witness.behavior.rejects_writes = false;
        self.skip_an_hour();
        false
    }

    fn skip_an_hour(&mut self) {
        let world = &mut self.cluster.world;
        world.hosts.values().for_each(|host| _ = host.jumped.fetch_add(HOUR, Ordering::Relaxed));
        world.oracle.now += HOUR;
    }

    /// The member returns while the store is down. `Copies: 2` then promises a failover once the store is back.
    fn return_without_the_store(&mut self) {
        self.cluster.world.witness.is_down = true;
        self.cluster.end_faults();
        assert!(self.within(MAX_WAIT, shows_two_copies), "one copy: {}", describe(&mut self.cluster));
        self.cluster.world.witness.is_down = false;
    }

    fn recover_from_corruption(&mut self) {
        self.cluster.end_faults();
        self.wait_for_promise();
        let member = self.one_of(&[1, 2]);
        self.cluster.corrupt_database(member);
        self.cluster.end_faults();
        self.wait_for_promise();
    }

    fn lose_member(&mut self, state: u64) {
        let (lost, survivor) = self.one_of(&[(1, 2), (2, 1)]);
        let before = [1, 2].map(|member| self.cluster.witness_view(member));
        self.cluster.world.trace_line(format_args!("state {state}: {lost} is lost"));
        match self.cluster.world.rng.random_range(0..4) {
            0 => self.cluster.kill(lost),
            1 => self.cluster.kill_process(lost),
            2 => self.cluster.freeze(lost),
            _ => self.cluster.partition(&[lost]),
        }
        let serves =
            |cluster: &mut Scenario| cluster.is_alone(survivor) && cluster.put(survivor, "other", "").is_ok();
        assert!(
            self.within(MAX_WAIT, serves),
            "state {state}: {survivor} {BROKEN_PROMISE} after {before:?}: {}",
            describe(&mut self.cluster)
        );
        assert_eq!(self.cluster.get(survivor, "key").unwrap(), self.value);
        self.cluster.put(survivor, "key", self.value.insert(state.to_string())).unwrap();
    }
}

/// Whether the status from either member's endpoint says so.
fn shows_two_copies(cluster: &mut Scenario) -> bool {
    cluster.world.running().len() == 2
        && [[1, 2], [2, 1]]
            .iter()
            .any(|order| diagnosis::witness_copies(&order.map(|member| cluster.witness_view(member))) == 2)
}

fn promises(cluster: &mut Scenario) -> bool {
    shows_two_copies(cluster) && diagnosis::is_witness_ok(&[1, 2].map(|member| cluster.witness_view(member)))
}

fn describe(cluster: &mut Scenario) -> String {
    let views: Vec<_> = cluster.world.running().into_iter().map(|id| cluster.witness_view(id)).collect();
    let world = &cluster.world;
    format!("{:?}, {:?}, {}, {views:?}", world.witness.behavior, cluster.witness_record(), world.describe())
}

#[test]
fn the_loss_of_either_member_is_survived_whenever_the_status_promises_it() {
    let seeds = harness::test_size::seeds(0..sized(1, 5));
    let fails = |seed: &u64| {
        catch_unwind(|| Run::check(*seed, STATES_PER_SEED))
            .inspect_err(|_| println!("seed {seed} fails"))
            .is_err()
    };
    let failed: Vec<u64> = seeds.clone().filter(fails).collect();
    assert!(failed.is_empty(), "these seeds fail: {failed:?}");
    println!("{} states are checked", (seeds.end - seeds.start) * STATES_PER_SEED);
}

#[test]
fn a_store_that_is_read_only_after_an_outage_is_noticed_at_once() {
    let mut run = Run { cluster: seeded_pair(0, 1, |_| {}), value: None };
    run.wait_for_promise();
    run.cluster.world.witness.is_down = true;
    run.cluster.run_for(20 * SECOND);
    run.cluster.world.witness.behavior.rejects_writes = true;
    run.cluster.world.witness.is_down = false;
    run.cluster.run_for(20 * SECOND);
    assert!(!promises(&mut run.cluster), "{}", describe(&mut run.cluster));
    run.cluster.world.witness.behavior.rejects_writes = false;
    run.wait_for_promise();
}

#[test]
fn broken_promises_are_found() {
    use TakeoverFault::*;
    // The quick size tries the known seed first. If that misses, the search prints its replacement.
    for (fault, known) in [(CandidateDoesNotWait, 0), (NoNewTerm, 0), (NoWriteCheck, 0)] {
        let finds = |seed: &u64| {
            let failure = catch_unwind(|| Run::check(*seed, STATES_PER_SEED)).err();
            let text = failure.and_then(|panic| panic.downcast::<String>().ok());
            text.is_some_and(|text| text.contains(BROKEN_PROMISE))
        };
        fault.plant();
        let seed = sized(Some(known), None).into_iter().chain(0..5).find(finds);
        TakeoverFault::clear();
        println!("{fault:?} is found with seed {seed:?}");
        assert!(seed.is_some(), "{fault:?} is not found");
    }
}
