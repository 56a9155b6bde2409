//! When a member that has restarted opens its client port, and what it serves before it is ready.

use std::time::Duration;

use api::etcdserverpb::StatusRequest;
use bytes::Bytes;
use net::front::grpc::{Code, Status};

use super::Result;
use crate::member::{LEARNER_NOT_READY, StartPhase, WAITS_FOR_PEER};
use crate::run::not_ready_reason;
use crate::simulation::plan::{ELECTION, Kind};
use crate::simulation::scenario::{Scenario, cluster};

fn is_ready(cluster: &mut Scenario) -> bool {
    not_ready_reason(&cluster.world.process(1).member, "m1", &[], Duration::ZERO).is_none()
}

/// The commit index of the last write is not on disk, and the first write after the start is slow.
#[test]
fn a_sole_member_is_ready_only_with_all_that_it_has_acknowledged() -> Result {
    let mut cluster = cluster(1);
    cluster.put(1, "key", "value")?;
    cluster.kill(1);
    cluster.world.begin_fault(1, Kind::StalledDisk, cluster.world.now + 3 * ELECTION);
    cluster.start(1);
    assert_eq!(cluster.get_local(1, "key")?, None);
    cluster.run_until("readiness", is_ready);
    assert_eq!(cluster.get_local(1, "key")?.as_deref(), Some("value"));
    Ok(())
}

/// The names of Graven's own methods that do not fail with `rejection`, sorted. The request is malformed, so an
/// admitted call ends before its handler, which may need a real thread.
fn admitted_methods(cluster: &mut Scenario, member: u64, rejection: &Status) -> Vec<&'static str> {
    let mut admitted = Vec::new();
    for call in server_base::admin_api::calls() {
        let error = cluster.call_own_method(member, call.path, Bytes::from_static(b"\xff")).unwrap_err();
        if error != *rejection {
            assert_eq!(error.code, Code::Internal, "{}", call.path);
            admitted.push(call.path.trim_start_matches("/gravenpb."));
        }
    }
    admitted.sort_unstable();
    admitted
}

#[test]
fn a_learner_that_is_not_ready_serves_only_what_endpoint_status_shows() -> Result {
    let mut cluster = cluster(2);
    let learner = cluster.add_learner();
    cluster.start(learner);
    cluster.run_until_idle();
    cluster.world.process(learner).member.health.availability.set_start_phase(StartPhase::ReceivesSnapshot);

    let admitted = admitted_methods(&mut cluster, learner, &LEARNER_NOT_READY);
    assert_eq!(admitted, ["About/Version", "Replica/Status"]);
    assert!(cluster.call(learner, StatusRequest {})?.is_learner);
    Ok(())
}

#[test]
fn a_member_that_waits_for_its_peer_serves_only_its_diagnosis() -> Result {
    let mut cluster = cluster(1);
    cluster.world.process(1).member.health.availability.set_start_phase(StartPhase::WaitsForPeer);

    let expected = [
        "About/Version",
        "Doctor/Diagnose",
        "Doctor/Examine",
        "Doctor/Explain",
        "Recorder/Read",
        "Replica/Status",
        "Usage/RevisionTimes",
        "Witness/Failover",
        "Witness/Status",
    ];
    assert_eq!(admitted_methods(&mut cluster, 1, &WAITS_FOR_PEER), expected);
    cluster.call(1, StatusRequest {})?;
    Ok(())
}

#[test]
fn a_member_that_has_yet_to_enable_authentication_serves_only_its_status() -> Result {
    let mut cluster = cluster(1);
    cluster.world.process(1).member.health.availability.set_start_phase(StartPhase::WaitsToEnableAuth);

    let expected = ["About/Version", "Replica/Status", "Witness/Failover", "Witness/Status"];
    assert_eq!(admitted_methods(&mut cluster, 1, &WAITS_FOR_PEER), expected);
    cluster.call(1, StatusRequest {})?;
    Ok(())
}

#[test]
fn a_method_without_a_row_is_rejected() {
    let error = cluster(1).call_own_method(1, "/gravenpb.Keys/Unlisted", Bytes::new()).unwrap_err();
    assert_eq!(error.code, Code::Unimplemented);
}
