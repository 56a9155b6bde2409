//! The limits of `gravenctl limit` keep their times in a member that sleeps or is overloaded.

use std::sync::Arc;

use api::etcdserverpb::{AuthRoleAddRequest, PutRequest};
use net::front::grpc::Code;

use super::Result;
use crate::Member;
use crate::simulation::plan::Kind;
use crate::simulation::scenario::{Scenario, cluster};
use crate::simulation::scenario_clients::put_request;
use crate::tasks::maintain_limits;

/// `bound` gets the member's time in seconds.
fn limited(bound: impl FnOnce(u64) -> String) -> Result<(Scenario, Arc<Member>)> {
    let mut cluster = cluster(1);
    let member = Arc::clone(&cluster.world.process(1).member);
    let owned = Arc::clone(&member);
    member.tasks.spawn(async move { maintain_limits(&owned).await });
    let bound = bound(member.environment.unix_time().as_secs());
    cluster.call(1, AuthRoleAddRequest { name: format!("graven-limit:prefix=/,{bound},version=1") })?;
    cluster.run_until("the limit", |_| member.limiter.is_active() && !member.limiter.needs_scan());
    Ok((cluster, member))
}

fn is_limited(cluster: &mut Scenario) -> bool {
    cluster.put(1, "/key", "").is_err_and(|status| status.code == Code::ResourceExhausted)
}

#[test]
fn a_limit_expires_on_time_in_an_idle_member() -> Result {
    // At most one of them ends just before an idle poll.
    for seconds in [12, 17] {
        let (mut cluster, _) = limited(|now| format!("writes=0@{}", now + seconds))?;
        assert!(is_limited(&mut cluster));
        cluster.run_for(seconds * 1000 + 300);
        assert!(!is_limited(&mut cluster));
    }
    Ok(())
}

#[test]
fn the_reservation_of_a_failed_write_ends_on_time_in_an_idle_member() -> Result {
    let (mut cluster, _) = limited(|_| "keys=1".into())?;
    for _ in 0..4 {
        let failed =
            cluster.call(1, PutRequest { lease: 7, ..put_request(&format!("/{}", cluster.world.now), "") });
        assert_eq!(failed.unwrap_err().code, Code::NotFound);
        assert!(is_limited(&mut cluster));
        cluster.run_for(4500);
    }
    Ok(())
}

#[test]
fn a_write_that_waits_for_room_keeps_its_reservation() -> Result {
    let (mut cluster, member) = limited(|_| "keys=1".into())?;
    cluster.run_until_idle();
    cluster.world.begin_fault(1, Kind::StuckApply, cluster.world.now + 6000);
    member.handles.memory.set(engine::MemoryPressure::Overfull, false);
    let waiting = cluster.send(1, put_request("/other", ""));
    cluster.run_for(5000);
    assert!(is_limited(&mut cluster));
    cluster.wait(waiting).map(drop)
}
