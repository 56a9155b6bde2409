//! The real driver, with its pool, queue, core and log, under seeded thread schedules.
//!
//! Only the threads and the clock (`scheduler.rs`), the disk and the network (`cluster.rs`) and the state machine
//! (`history.rs`) are replaced. In every run of `scenario.rs`, no wake-up is lost and nothing deadlocks, each request gets
//! one response, each caller's proposals stay in order, and nothing is published before it is durable.
//!
//! A failure names its seed. For a long search:
//!
//! ```text
//! GRAVEN_SEEDS=100000 cargo test -p graven-replication --lib driver::tests::schedules -- --nocapture
//! ```

mod cluster;
mod history;
mod safety;
mod scenario;
pub(crate) mod scheduler;
#[path = "../../../../wal/base/src/threads/pool.rs"]
#[allow(dead_code, unreachable_pub, reason = "it is the file of another crate")]
mod thread_pool;
mod workers;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Duration;

use base::mutants::{DriverFault, Fault, Mutant, plant_fault};
use base::threads::Kind;
use base::thresholds::inherited;
use harness::test_size;
use harness::test_size::sized;

use self::cluster::{APPLY_COST, Caller, Cluster, FLUSH_COST, QUEUE_COST, Route, Setup, WRITE_COST};
use self::scenario::{FIRST_ID, Scenario};
use self::scheduler as sync;
use crate::WritePolicy;
use crate::simulation::check;

const SINGLE_MEMBER_SEEDS: u64 = 2000;
const THREE_MEMBER_SEEDS: u64 = 300;
const MANY_LOOPS_SEEDS: u64 = 60;

/// Runs the selected seeds. Returns how many runs took each rare path, unless the selection is too small to tell.
fn explore(
    draw: fn(u64, usize) -> Scenario,
    members: usize,
    quick_seeds: Range<u64>,
    full_seeds: u64,
) -> Option<BTreeMap<&'static str, u64>> {
    let usual = sized(quick_seeds, 0..full_seeds);
    let seeds = test_size::seeds(usual.clone());
    let mut runs_by_path = BTreeMap::new();
    for seed in seeds.clone() {
        let scenario = draw(seed, members);
        match scenario.run(seed) {
            Ok(paths) => paths.into_iter().for_each(|path| *runs_by_path.entry(path).or_default() += 1),
            Err(why) => panic!("GRAVEN_SEED={seed} GRAVEN_SEEDS=1: {why}\n{scenario:?}"),
        }
    }
    println!("seeds {seeds:?}: {runs_by_path:#?}");
    (seeds.end - seeds.start >= full_seeds || seeds == usual).then_some(runs_by_path)
}

#[test]
fn schedules_of_a_single_member() {
    let paths = explore(Scenario::random, 1, 0..100, SINGLE_MEMBER_SEEDS);
    assert!(paths.is_none_or(|paths| paths.len() == 8), "every rare path is taken");
}

#[test]
fn schedules_of_three_members() {
    if let Some(paths) = explore(Scenario::random, 3, 0..15, THREE_MEMBER_SEEDS) {
        assert!(paths.contains_key("several writes are in flight") && paths.contains_key("a write fails"));
        assert!(!paths.contains_key("an event loop completes a proposal"), "it would wait for the peers");
        assert!(!paths.contains_key("an entry is applied early"), "another leader could replace it");
    }
}

#[test]
fn schedules_of_sixteen_event_loops() {
    // Few seeds take this path. Those of the quick size are known to.
    if let Some(paths) = explore(Scenario::with_many_loops, 1, 50..53, MANY_LOOPS_SEEDS) {
        assert!(paths.contains_key("another worker prepares entries"));
    }
    explore(Scenario::with_many_loops, 3, 10..11, MANY_LOOPS_SEEDS / 4);
}

/// Whether a seed fails with the fault, and passes without it. The quick size tries the known seed first. If that misses,
/// the search prints its replacement.
fn is_found(fault: Fault, known: u64, seeds: u64, draw: impl Fn(u64) -> Scenario) -> bool {
    plant_fault(Some(fault));
    let mut seeds = sized(Some(known), None).into_iter().chain(0..seeds);
    let found = seeds.find_map(|seed| Some((seed, draw(seed).run(seed).err()?)));
    plant_fault(None);
    let Some((seed, why)) = found else { return false };
    println!("found {fault:?} with seed {seed} (known: {known}): {why:.100}");
    assert_eq!(draw(seed).run(seed).err(), None, "seed {seed} fails without {fault:?}");
    true
}

#[test]
fn planted_faults_of_many_event_loops_are_found() {
    // With the number of members, and the known seed.
    let faults = [
        (DriverFault::BufferWakesNoWorker, 1, 51),
        (DriverFault::LosesFinishing, 1, 12),
        (DriverFault::OffersOtherPreparation, 1, 12),
        (DriverFault::SkipsBroadcast, 3, 1),
        (DriverFault::ResolvesTooFewEntries, 3, 1),
    ];
    let is_missed = |&(fault, members, known): &(DriverFault, usize, u64)| {
        let seeds = if members == 1 { 20 * MANY_LOOPS_SEEDS } else { MANY_LOOPS_SEEDS / 4 };
        !is_found(fault.into(), known, seeds, |seed| Scenario::with_many_loops(seed, members))
    };
    let missed: Vec<_> = faults.into_iter().filter(is_missed).collect();
    assert_eq!(missed, []);
}

#[test]
fn a_seed_repeats_its_run() {
    let run = |seed| Scenario::random(seed, 1).run(seed);
    assert!((0..sized(5, 50)).all(|seed| run(seed) == run(seed)));
}

#[test]
fn planted_faults_are_found() {
    // With the number of members, and the known seed.
    let faults: [(Fault, usize, u64); _] = [
        (DriverFault::SkipsWakeup.into(), 1, 1),
        (DriverFault::OverlooksJob.into(), 1, 0),
        (DriverFault::CallerStaysActive.into(), 1, 78),
        (DriverFault::MissesDeadline.into(), 3, 1),
        (DriverFault::SkipsTimerWakeup.into(), 1, 67),
        (DriverFault::LosesStateMachine.into(), 1, 42),
        (DriverFault::ReversesBatches.into(), 1, 25),
        (DriverFault::SkipsFlush.into(), 3, 2),
        (DriverFault::StartsNoWorker.into(), 1, 22),
        (Mutant::AnsweredBeforeDurable.into(), 1, 2),
        (Mutant::LogNotSynced.into(), 3, 0),
    ];
    let mut missed = Vec::new();
    for (fault, members, known) in faults {
        let seeds = if members == 1 { SINGLE_MEMBER_SEEDS } else { THREE_MEMBER_SEEDS };
        if !is_found(fault, known, seeds, |seed| Scenario::random(seed, members)) {
            missed.push(fault);
        }
    }
    assert_eq!(missed, []);
}

const IDLE_MEMBER: Setup = Setup {
    members: 1,
    write_depth: 1,
    write_latency: Duration::ZERO,
    has_async_writes: true,
    policy: WritePolicy::FewCores,
    applies_early: true,
    is_detached: true,
    has_flusher: true,
};

/// Gets a caller of the first member, which leads.
type IdleTest = fn(&Cluster, &Caller) -> Result<(), String>;

fn run_idle(setup: Setup, seed: u64, test: IdleTest) -> Result<(), String> {
    let run = move || {
        let cluster = Cluster::start(setup);
        scheduler::settle();
        test(&cluster, &cluster.caller(0))
    };
    scheduler::run(seed, run).flatten()
}

/// Runs `test` on an idle single member, under several schedules.
fn with_idle_member(test: IdleTest) {
    for seed in test_size::seeds(0..sized(2, 20)) {
        run_idle(IDLE_MEMBER, seed, test).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    }
}

fn tick_times(count: u32) {
    for _ in 0..count {
        scheduler::tick();
        scheduler::settle();
    }
}

fn ticks_stop_until_work_comes(_: &Cluster, caller: &Caller) -> Result<(), String> {
    let runs = || caller.history.events().members[0].maintenance_runs;
    caller.history.events().members[0].maintenance_delay = Duration::MAX;
    for (id, route) in (FIRST_ID..).zip([Route::Worker, Route::EventLoop]) {
        let before = runs();
        tick_times(110);
        check!(runs() <= before + 2, "{} runs of maintenance", runs() - before);
        check!(scheduler::ticking_timers() == 0, "the timer ticks without work");
        check!(caller.propose(id, 40, route).is_ok(), "the proposal is rejected");
        scheduler::settle();
        check!(scheduler::ticking_timers() == 1, "no tick will seal the log");
    }
    Ok(())
}

#[test]
fn an_idle_single_member_does_not_tick() {
    with_idle_member(ticks_stop_until_work_comes);
    plant_fault(Some(DriverFault::TicksStayOff.into()));
    let is_found = (0..20).any(|seed| run_idle(IDLE_MEMBER, seed, ticks_stop_until_work_comes).is_err());
    plant_fault(None);
    assert!(is_found);
}

#[test]
fn the_ticks_of_an_idle_cluster_run_no_maintenance_before_it_is_due() {
    with_idle_cluster(|cluster, _| {
        let runs =
            || Vec::from_iter(cluster.history.events().members.iter().map(|member| member.maintenance_runs));
        cluster
            .history
            .events()
            .members
            .iter_mut()
            .for_each(|member| member.maintenance_delay = 9 * scheduler::TICK);
        tick_times(1);
        let before = runs();
        tick_times(30);
        check!(runs().into_iter().eq(before.iter().map(|runs| runs + 3)), "{before:?}, then {:?}", runs());
        Ok(())
    });
}

fn has_inline_response(caller: &Caller, id: u8) -> bool {
    caller
        .history
        .events()
        .responses
        .get(&id)
        .is_some_and(|response| response.is_inline && response.result.is_ok())
}

#[test]
fn an_event_loop_completes_a_small_proposal_on_an_idle_member() {
    with_idle_member(|cluster, caller| {
        for (id, (bytes, is_inline)) in (FIRST_ID..).zip([(40, true), (5000, true), (17_000, false)]) {
            check!(caller.propose(id, bytes, Route::EventLoop) == Ok(is_inline), "{bytes} bytes");
            check!(has_inline_response(caller, id) == is_inline, "the response for {bytes} bytes");
            scheduler::settle();
        }
        check!(cluster.drivers[0].status.inline_iterations() == 2, "both are counted");
        check!(!caller.proposer.run_inline_or_wake(true), "no proposal is waiting");
        Ok(())
    });
}

/// If the next segment is not ready, a write near the end of the current one may have to wait for it.
#[test]
fn an_event_loop_leaves_a_write_to_a_worker_unless_it_certainly_has_space() {
    with_idle_member(|cluster, caller| {
        let mut inline = Vec::new();
        for id in FIRST_ID..FIRST_ID + 20 {
            inline.push(caller.propose(id, 5000, Route::EventLoop) == Ok(true));
            scheduler::settle();
            check!(caller.history.events().responses[&id].result.is_ok(), "proposal {id} is rejected");
            cluster.history.disks[0].configure(|disk| disk.full = true);
        }
        check!(inline[0] && !inline[19] && inline.iter().rev().is_sorted(), "{inline:?}");
        Ok(())
    });
}

#[test]
fn propose_and_work_completes_a_small_proposal_inline_and_leaves_a_large_one_to_a_worker() {
    with_idle_member(|_, caller| {
        for (id, (bytes, is_inline)) in (FIRST_ID..).zip([(40, true), (5000, true), (17_000, false)]) {
            check!(caller.propose(id, bytes, Route::InlineAtOnce).is_ok(), "{bytes} bytes are rejected");
            check!(has_inline_response(caller, id) == is_inline, "the response for {bytes} bytes");
            scheduler::settle();
            check!(caller.history.events().responses[&id].result.is_ok(), "{bytes} bytes have failed");
        }
        Ok(())
    });
}

/// Runs `test` on an idle cluster of three, under several schedules.
fn with_idle_cluster(test: IdleTest) {
    for seed in test_size::seeds(0..sized(1, 5)) {
        let setup = Setup { members: 3, ..IDLE_MEMBER };
        run_idle(setup, seed, test).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    }
}

#[test]
fn the_proposals_of_a_batch_are_applied_in_one_call() {
    with_idle_member(|_, caller| {
        caller.propose_all(&Vec::from_iter((FIRST_ID..FIRST_ID + 12).map(|id| (id, 40))));
        scheduler::settle();
        let events = caller.history.events();
        check!(events.longest_run == 12 && events.responses.len() == 12, "{} in a call", events.longest_run);
        check!(events.violations.is_empty(), "{:?}", events.violations);
        Ok(())
    });
}

#[test]
fn a_leader_steps_once_before_its_write_and_once_after_it() {
    with_idle_cluster(|cluster, caller| {
        cluster.history.is_network_paused.store(true, Ordering::Relaxed);
        let steps = || cluster.drivers[0].status.cells().steps.load(Ordering::Relaxed);
        let before = steps();
        check!(caller.propose(FIRST_ID, 40, Route::EventLoop).is_ok(), "the proposal is rejected");
        scheduler::settle();
        check!(steps() == before + 2, "{} steps", steps() - before);
        Ok(())
    });
}

#[test]
fn each_stage_is_charged_only_its_own_cpu_time() {
    with_idle_cluster(|cluster, caller| {
        let status = &cluster.drivers[0].status;
        let cells = status.cells();
        for time in [&cells.raft_time, &cells.log_time, &cells.apply_time, &cells.send_time] {
            time.total_nanos.store(0, Ordering::Relaxed);
            // After such long sections, all are measured.
            time.mean_nanos.store(1 << 50, Ordering::Relaxed);
        }
        check!(caller.propose(FIRST_ID, 40, Route::Worker).is_ok(), "the proposal is rejected");
        scheduler::settle();
        let times = BTreeMap::from_iter(status.stage_cpu_times());
        let costs = [("raft", QUEUE_COST), ("send", FLUSH_COST), ("log", WRITE_COST), ("apply", APPLY_COST)];
        check!(costs.iter().all(|&(stage, cost)| (cost..10 * cost).contains(&times[stage])), "{times:?}");
        Ok(())
    });
}

#[test]
fn the_thread_that_delivers_peer_messages_applies_nothing() {
    with_idle_cluster(|_, caller| {
        for id in FIRST_ID..FIRST_ID + 30 {
            check!(caller.propose(id, 40, Route::EventLoop).is_ok(), "proposal {id} is rejected");
            scheduler::settle();
            check!(!caller.history.events().responses[&id].is_from_delivery, "proposal {id}");
        }
        Ok(())
    });
}
