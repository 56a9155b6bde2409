//! The cluster version falls with a downgrade, and rises when that is canceled.

use api::etcdserverpb::downgrade_request::DowngradeAction::{self, Cancel, Enable, Validate};
use api::etcdserverpb::{DowngradeRequest, StatusRequest};
use net::front::grpc;

use super::Result;
use crate::simulation::scenario::{Scenario, cluster};

/// Returns the cluster version.
fn downgrade(cluster: &mut Scenario, action: DowngradeAction, version: &str) -> Result<String> {
    Ok(cluster.call(1, DowngradeRequest { action: action as i32, version: version.into() })?.version)
}

#[track_caller]
fn expect_version(cluster: &mut Scenario, version: &str, downgrade_target: &str) {
    cluster.run_until_idle();
    for member in 1..=2 {
        let status = cluster.call(member, StatusRequest {}).unwrap();
        assert_eq!(status.storage_version, version);
        assert_eq!(status.downgrade_info.unwrap().target_version, downgrade_target);
    }
}

#[test]
fn a_downgrade_is_validated_enabled_and_canceled() -> Result {
    let cluster = &mut cluster(2);
    expect_version(cluster, "3.7.0", "");
    assert_eq!(downgrade(cluster, Validate, "3"), Err(grpc::WRONG_DOWNGRADE_VERSION_FORMAT));
    assert_eq!(downgrade(cluster, Enable, "3.5"), Err(grpc::INVALID_DOWNGRADE_TARGET_VERSION));
    for action in [Cancel, Validate] {
        assert_eq!(downgrade(cluster, action, "3.6.9")?, "3.7");
    }
    downgrade(cluster, Enable, "3.6")?;
    expect_version(cluster, "3.6.0", "3.6.0");
    assert_eq!(downgrade(cluster, Enable, "3.5"), Err(grpc::DOWNGRADE_IN_PROCESS));
    downgrade(cluster, Cancel, "")?;
    expect_version(cluster, "3.7.0", "");
    Ok(())
}
