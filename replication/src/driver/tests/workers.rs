//! The number of workers, and members that can start no thread.

use harness::test_size;

use super::*;

/// The timer and the required workers.
const REQUIRED_THREADS: usize = 4;

/// Each proposal gets a write of its own, if the log may start one.
fn propose_each(caller: &Caller, ids: Range<u8>) {
    for id in ids {
        caller.propose(id, 40, Route::Worker).unwrap();
        scheduler::settle();
    }
}

fn successes(caller: &Caller) -> usize {
    caller.history.events().responses.values().filter(|response| response.result.is_ok()).count()
}

fn usual_seeds() -> std::ops::Range<u64> {
    0..sized(2, 20)
}

fn run_with_parallel_writes(
    mut seeds: std::ops::Range<u64>,
    members: usize,
    test: IdleTest,
) -> Result<(), String> {
    seeds.try_for_each(|seed| {
        let policy = if seed % 2 == 0 { WritePolicy::FewCores } else { WritePolicy::ManyCores };
        let setup = Setup { members, write_depth: 8, policy, ..IDLE_MEMBER };
        run_idle(setup, seed, test).map_err(|why| format!("seed {seed}: {why}"))
    })
}

fn keep_only_required_threads(cluster: &Cluster) {
    scheduler::fail_next_spawns(usize::MAX);
    tick_times(6);
    assert_eq!(scheduler::threads(), REQUIRED_THREADS * cluster.drivers.len());
}

#[test]
fn a_rested_member_writes_without_a_new_thread_or_a_tick() {
    with_idle_member(|cluster, caller| {
        caller.history.events().members[0].maintenance_delay = Duration::MAX;
        tick_times(340);
        keep_only_required_threads(cluster);
        propose_each(caller, FIRST_ID..FIRST_ID + 3);
        check!(successes(caller) == 3, "a proposal waits");
        Ok(())
    });
}

#[test]
fn workers_follow_the_writes_in_flight_also_after_failed_starts() {
    let test: IdleTest = |cluster, caller| {
        for (first, failures, writes) in [(FIRST_ID, usize::MAX, 1), (FIRST_ID + 6, 0, 6)] {
            keep_only_required_threads(cluster);
            scheduler::fail_next_spawns(failures);
            cluster.devices[0].lock().unwrap().max_writes_in_flight = 0;
            let gate = cluster.devices[0].lock().unwrap().gate.clone();
            let hung_disk = gate.lock();
            propose_each(caller, first..first + 6);
            drop(hung_disk);
            scheduler::settle();
            let in_flight = cluster.devices[0].lock().unwrap().max_writes_in_flight;
            check!(in_flight == writes, "{in_flight} writes were in flight");
        }
        check!(successes(caller) == 12, "a proposal waits");
        keep_only_required_threads(cluster);
        Ok(())
    };
    run_with_parallel_writes(test_size::seeds(usual_seeds()), 1, test).unwrap();
}

#[test]
fn the_required_workers_commit_and_elect_beside_a_hung_disk_and_a_long_apply() {
    let test: IdleTest = |cluster, caller| {
        keep_only_required_threads(cluster);
        let status = &cluster.drivers[0].status;
        let gate = cluster.devices[0].lock().unwrap().gate.clone();
        let _hung_disk = gate.lock();
        propose_each(caller, FIRST_ID..FIRST_ID + 5);
        check!(successes(caller) == 5, "apply waits for the leader's disk");

        let _long_apply = cluster.history.apply_gate.lock();
        propose_each(caller, FIRST_ID + 5..FIRST_ID + 10);
        check!(cluster.history.events().members[1].published.len() == 10, "raft waits for a job");
        cluster.caller(1).read(FIRST_ID + 10);
        scheduler::settle();
        check!(successes(caller) == 6, "the leader confirms no read");
        caller.proposer.transfer_leader(2);
        scheduler::settle();
        check!(cluster.drivers[1].status.is_leader() && !status.is_leader(), "no leader is elected");
        Ok(())
    };
    run_with_parallel_writes(test_size::seeds(usual_seeds()), 3, test).unwrap();
    plant_fault(Some(DriverFault::LogTakesAllWorkers.into()));
    let result = run_with_parallel_writes(usual_seeds(), 3, test);
    plant_fault(None);
    assert!(result.unwrap_err().contains("apply waits"));
}
