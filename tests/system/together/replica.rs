//! The steps of a replica that follows the member through a run.

use anyhow::Result;
use cluster_tests::Role;
use harness::test_support::server_binary;

use super::run::{Run, block_on};
use super::{history, quota};
use crate::library::directory::publish_peer_url;

const REQUESTS_PER_ROUND: usize = 8;

pub(crate) fn add(run: &mut Run) -> Result<bool> {
    block_on(publish_peer_url(run.member()))?;
    run.replica = Some(block_on(run.cluster.join(server_binary(), Role::Replica))?);
    run.limits.peers = 1;
    Ok(false)
}

/// The replica gets the requests that add no data, because the models of limits and quota are those of one member.
/// `conditions::replace_member` sends it the others too.
pub(crate) fn share_requests(run: &mut Run) -> Result<bool> {
    let Some(replica) = run.replica else { return Ok(false) };
    let mut served = 0;
    while served < REQUESTS_PER_ROUND {
        let request = run.requests.next(&run.model);
        if quota::cost(&request) == 0 {
            run.through(replica, |run| run.send(&request))?;
            served += 1;
        } else {
            run.send(&request)?;
        }
    }
    Ok(true)
}

/// The replica, if there is one, must have the model's history and the member's hash.
pub(crate) fn compare_and_remove(run: &mut Run) -> Result<()> {
    let Some(replica) = run.replica.take() else { return Ok(()) };
    run.through(replica, history::compare)?;
    block_on(run.cluster.converged())?;
    block_on(run.cluster.remove(replica))?;
    run.limits.peers = 0;
    run.cluster[replica].kill()
}
