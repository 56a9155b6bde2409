//! Learners that serve clients, and what no learner may do to the voters.

use std::panic::catch_unwind;
use std::sync::Arc;

use api::etcdserverpb::*;
use base::mutants::ReplicaFault;
use net::front::grpc::{self, Code};
use peers::Request;

use super::Result;
use crate::Member;
use crate::member::RENEWALS_PATH;
use crate::run::{ReplicaFile, can_serve_alone};
use crate::simulation::plan::{ELECTION, Kind, Millis, Settings};
use crate::simulation::scenario::{Scenario, cluster_with};
use crate::simulation::scenario_clients::{get_request, put_request};

fn finds(fault: ReplicaFault, scenario: fn() -> Result) -> Result {
    scenario()?;
    fault.plant();
    let result = catch_unwind(scenario);
    ReplicaFault::clear();
    assert!(!matches!(result, Ok(Ok(()))), "{fault:?} is not found");
    Ok(())
}

/// Also returns the leader and the replica.
fn with_replica(voters: u64, adjust: impl FnOnce(&mut Settings)) -> (Scenario, u64, u64) {
    let mut cluster = cluster_with(voters, |settings| {
        (settings.latency, settings.sync_time, settings.log_delay, settings.apply_delay) = (1, 1, 0, 0);
        settings.has_replicas = true;
        adjust(settings);
    });
    let (leader, replica) = (cluster.leader(), cluster.add_learner());
    cluster.start(replica);
    cluster.run_until_idle();
    (cluster, leader, replica)
}

fn member(cluster: &mut Scenario, id: u64) -> Arc<Member> {
    Arc::clone(&cluster.world.process(id).member)
}

#[test]
fn a_replica_serves_clients_and_stays_a_learner() -> Result {
    finds(ReplicaFault::RejectsClients, || {
        let (mut cluster, leader, replica) = with_replica(3, |_| {});
        let revision = cluster.put(replica, "key", "old")?;
        cluster.put(leader, "key", "new")?;
        assert_eq!(cluster.get(replica, "key")?.as_deref(), Some("new"));
        let lease = cluster.grant(replica, 60)?;
        assert_eq!((cluster.keep_alive(replica, lease)?, cluster.keep_alive(replica, 7)?), (60, 0));
        assert!(cluster.time_to_live(replica, lease)? > 0);
        cluster.call(replica, CompactionRequest { revision, physical: true })?;
        cluster.call(replica, DefragmentRequest {})?;
        cluster.call(replica, AuthRoleListRequest {})?;
        assert!(cluster.call(replica, StatusRequest {})?.is_learner);
        Ok(())
    })
}

#[test]
fn concurrent_writes_and_reads_take_one_round_trip() -> Result {
    const ONE_WAY: Millis = 40;
    let (mut cluster, _, replica) = with_replica(1, |_| {});
    cluster.world.network.distance = ONE_WAY;
    // The pacing of reads remembers the short round trip for a minute.
    cluster.run_for(62 * ELECTION);
    let mut calls = Vec::new();
    for step in 0..60 {
        calls
            .push((cluster.send(replica, put_request("key", "")), cluster.send(replica, get_request("key"))));
        cluster.run_for(ONE_WAY / 10);
        if step >= 26 {
            let (put, get) = calls.remove(0);
            assert!(cluster.has_result(&put) && cluster.has_result(&get), "step {step}");
            cluster.wait(put)?;
            cluster.wait(get)?;
        }
    }
    Ok(())
}

#[test]
fn concurrent_renewals_share_a_request_and_get_their_own_results() -> Result {
    let (mut cluster, leader, replica) = with_replica(1, |_| {});
    for id in 100..140 {
        cluster.call(leader, LeaseGrantRequest { id, ttl: id })?;
    }
    let before = cluster.count("requests to peers");
    let renewals: Vec<_> = (100..141).map(|id| cluster.send(replica, LeaseKeepAliveRequest { id })).collect();
    for (renewal, ttl) in renewals.into_iter().zip((100..140).chain([0])) {
        assert_eq!(cluster.wait(renewal)?.ttl, ttl);
    }
    assert!(cluster.count("requests to peers") - before < 10);
    let mut post = |to, body: String| cluster.call_as_peer(to, Request::post(RENEWALS_PATH).body(body));
    assert_eq!(post(replica, "[100]".into()).body, "[null]");
    assert_eq!(["{".into(), format!("{:?}", [1; 1001])].map(|body| post(leader, body).status), [400; 2]);
    Ok(())
}

#[test]
fn its_clients_see_no_error_in_a_failover_or_a_planned_move() {
    let (mut cluster, leader, replica) = with_replica(3, |_| {});
    cluster.under_load(replica, |cluster| {
        cluster.kill(leader);
        cluster.run_for(3 * ELECTION);
        cluster.remove(leader);
        cluster.promote(replica);
        cluster.run_for(ELECTION);
        cluster.move_leader(replica);
        cluster.run_for(4 * ELECTION);
    });
    assert!(!member(&mut cluster, replica).replica_status().is_replica);
}

#[test]
fn any_learner_forgets_a_silent_leader() -> Result {
    finds(ReplicaFault::KeepsSilentLeader, || {
        for has_replicas in [false, true] {
            let (mut cluster, leader, learner) =
                with_replica(1, |settings| settings.has_replicas = has_replicas);
            let term = cluster.status(leader).term();
            cluster.partition(&[learner]);
            cluster.run_for(2 * ELECTION);
            assert_eq!(cluster.call(learner, StatusRequest {})?.leader, 0);
            cluster.get_local(learner, "key")?;
            cluster.heal();
            cluster.run_for(ELECTION);
            assert_eq!((cluster.status(learner).leader(), cluster.status(learner).term()), (leader, term));
        }
        Ok(())
    })
}

#[test]
fn the_age_covers_a_write_that_a_connected_replica_has_not_applied() -> Result {
    finds(ReplicaFault::TrustsHeartbeats, || {
        let (mut cluster, leader, replica) = with_replica(1, |_| {});
        assert!(member(&mut cluster, replica).staleness_ms().unwrap() < ELECTION);
        cluster.world.begin_fault(replica, Kind::StuckApply, cluster.world.now + 10 * ELECTION);
        cluster.put(leader, "key", "value")?;
        cluster.run_for(3 * ELECTION);
        assert_eq!((cluster.status(replica).leader(), cluster.get_local(replica, "key")?), (leader, None));
        assert!(member(&mut cluster, replica).staleness_ms().unwrap() >= 3 * ELECTION);
        Ok(())
    })
}

#[test]
fn a_replica_restarts_alone_and_knows_the_age_of_its_data() -> Result {
    finds(ReplicaFault::WaitsForLeader, || {
        let (mut cluster, leader, replica) = with_replica(1, |_| {});
        let dir = tempfile::tempdir().unwrap();
        let load = |member: &Member| ReplicaFile::load(dir.path().join("replica"), member);
        let older_disk = cluster.copy_disk(replica);
        cluster.put(replica, "key", "value")?;
        cluster.run_for(2 * ELECTION);
        load(&member(&mut cluster, replica)).save_if_due(&member(&mut cluster, replica));
        cluster.kill(leader);
        cluster.run_for(5 * ELECTION);
        cluster.restart(&[replica]);
        assert!(can_serve_alone(&member(&mut cluster, replica)));
        assert_eq!(cluster.get_local(replica, "key")?.as_deref(), Some("value"));
        load(&member(&mut cluster, replica));
        assert!((5000..7000).contains(&member(&mut cluster, replica).staleness_ms().unwrap()));

        cluster.replace_disk(replica, older_disk);
        cluster.start(replica);
        load(&member(&mut cluster, replica));
        assert_eq!(member(&mut cluster, replica).staleness_ms(), None);
        Ok(())
    })
}

#[test]
fn the_quota_of_a_learner_neither_raises_an_alarm_nor_compacts() -> Result {
    finds(ReplicaFault::RaisesNoSpace, || {
        for (has_replicas, compacts) in [(true, false), (true, true), (false, true)] {
            let (mut cluster, leader, learner) = with_replica(1, |settings| {
                settings.has_replicas = has_replicas;
                settings.quota_of_joiners = Some(40_000);
            });
            if compacts {
                member(&mut cluster, learner).start_quota_compaction();
            }
            while member(&mut cluster, learner).handles.quota.has_capacity(1) {
                cluster.put(leader, "key", &"v".repeat(3000))?;
            }
            if has_replicas {
                assert_eq!(cluster.put(learner, "key", "value"), Err(grpc::NO_SPACE));
                assert!(member(&mut cluster, learner).replica_status().is_over_quota);
            }
            cluster.run_for(3 * ELECTION);
            cluster.put(leader, "key", "value")?;
            cluster.call(leader, RangeRequest { revision: 2, ..get_request("key") })?;
        }
        Ok(())
    })
}

#[test]
fn the_hash_of_a_learner_raises_no_alarm() -> Result {
    finds(ReplicaFault::ComparesLearners, || {
        let (mut cluster, leader, learner) = with_replica(1, |settings| {
            settings.has_replicas = false;
            settings.hash_check_interval = 2000;
        });
        cluster.falsify_hashes(learner, None);
        let revision = cluster.put(leader, "key", "value")?;
        cluster.call(leader, CompactionRequest { revision, physical: true })?;
        cluster.run_until_idle();
        cluster.put(leader, "key", "value").map(drop)
    })
}

#[test]
fn a_replica_whose_hash_differs_serves_no_data_and_is_not_promoted() -> Result {
    for check in ["start", "compaction", "periodic"] {
        let interval = if check == "periodic" { 2000 } else { 0 };
        let (mut cluster, leader, replica) =
            with_replica(3, |settings| settings.hash_check_interval = interval);
        let revision = cluster.put(replica, "key", "value")?;
        cluster.falsify_hashes(replica, None);
        match check {
            "start" => cluster.restart(&[replica]),
            "compaction" => _ = cluster.call(leader, CompactionRequest { revision, physical: true })?,
            _ => {}
        }
        cluster.run_until(check, |cluster| member(cluster, replica).is_diverged());
        assert_eq!(cluster.get_local(replica, "key").unwrap_err().code, Code::DataLoss);
        assert!(cluster.call(replica, StatusRequest {})?.errors[0].contains("differs"));
        assert_eq!(cluster.call(leader, MemberPromoteRequest { id: replica }), Err(grpc::LEARNER_NOT_READY));
        // An etcd leader would raise an alarm for this hash.
        assert_eq!(cluster.call_as_peer(replica, Request::get("/members/hashkv").body("{}")).status, 503);
        cluster.put(leader, "key", "value")?;

        let dir = tempfile::tempdir().unwrap();
        let load = |member: &Member| ReplicaFile::load(dir.path().join("replica"), member);
        load(&member(&mut cluster, leader)).save_if_due(&member(&mut cluster, replica));
        cluster.partition(&[replica]);
        cluster.restart(&[replica]);
        load(&member(&mut cluster, replica));
        assert!(member(&mut cluster, replica).is_diverged());
        cluster.world.oracle.diverged = None;
        cluster.heal();
        cluster.run_until("equal hashes", |cluster| !member(cluster, replica).is_diverged());
    }
    Ok(())
}

#[test]
fn a_replica_that_agrees_with_a_voter_goes_on() -> Result {
    let (mut cluster, leader, replica) = with_replica(3, |_| {});
    cluster.falsify_hashes(leader, None);
    cluster.restart(&[replica]);
    cluster.run_until_idle();
    cluster.put(replica, "key", "value").map(drop)
}

#[test]
fn a_frozen_full_or_corrupt_replica_fails_no_request_elsewhere() {
    let corrupt = |cluster: &mut Scenario, replica| {
        cluster.corrupt_database(replica);
        cluster.start(replica);
    };
    let faults: [fn(&mut Scenario, u64); 3] = [Scenario::freeze, Scenario::fill_disk, corrupt];
    for (voters, fault) in [1, 3].into_iter().flat_map(|voters| faults.map(|fault| (voters, fault))) {
        let (mut cluster, leader, replica) = with_replica(voters, |_| {});
        let pause = cluster.under_load(leader, |cluster| {
            fault(cluster, replica);
            for _ in 0..50 {
                cluster.put(leader, "key", &"v".repeat(3000)).unwrap();
                cluster.run_for(50);
            }
        });
        assert!(pause < ELECTION / 4, "{pause} ms with {voters} voters");
    }
}

#[test]
fn the_leader_reports_the_lag_of_a_frozen_replica() -> Result {
    let (mut cluster, leader, replica) = with_replica(1, |_| {});
    let lag = |cluster: &mut Scenario| {
        let lag = member(cluster, leader).replica_status().learners[0];
        (lag.lag_entries, lag.lag_ms, lag.is_active)
    };
    cluster.freeze(replica);
    cluster.put(leader, "key", "value")?;
    assert_eq!(lag(&mut cluster), (1, 0, true));
    cluster.run_for(3000);
    assert_eq!(lag(&mut cluster), (1, 3000, false));
    cluster.resume(replica);
    cluster.run_for(ELECTION);
    assert_eq!(lag(&mut cluster), (0, 0, true));
    Ok(())
}

#[test]
fn a_lost_replica_delays_neither_an_upgrade_nor_lease_checkpoints() -> Result {
    let (mut cluster, leader, replica) = with_replica(1, |settings| settings.outdated_member = 1);
    let version = member(&mut cluster, leader).members().get().version();
    cluster.kill(replica);
    cluster.restart(&[leader]);
    cluster.run_until("an upgrade", |cluster| member(cluster, leader).members().get().version() > version);
    cluster.grant(leader, 60)?;
    cluster.run_until("a checkpoint", |cluster| cluster.count("task: lease checkpoint") > 0);
    Ok(())
}

#[test]
fn an_older_replica_that_has_responded_keeps_the_cluster_version_while_it_is_silent() {
    let (mut cluster, leader, replica) = with_replica(1, |settings| settings.outdated_member = 1);
    let version = member(&mut cluster, leader).members().get().version();
    cluster.kill(replica);
    cluster.world.host(replica).version = cluster.world.host(leader).version;
    cluster.start(replica);
    cluster.restart(&[leader]);
    cluster.run_until_idle();
    cluster.freeze(replica);
    cluster.run_for(15 * ELECTION);
    assert_eq!(member(&mut cluster, leader).members().get().version(), version);
}
