//! When a member that has restarted opens its client port.

use std::time::Duration;

use super::Result;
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
