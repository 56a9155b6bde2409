//! A member catches up before it decides about a client.

use api::etcdserverpb::LeaseKeepAliveRequest;
use net::front::grpc;

use super::Result;
use crate::simulation::scenario::cluster;
use crate::simulation::scenario_clients::{Client, get_request, put_request};

#[test]
fn a_lagging_member_accepts_a_new_token_and_rejects_anonymous_clients() -> Result {
    let mut cluster = cluster(3);
    let [leader, lagging, _] = cluster.leader_first();
    cluster.partition(&[lagging]);
    let root = Client::with_token(lagging, &cluster.enable_auth(leader));
    let put = cluster.send(&root, put_request("key", "value"));
    let renewal = cluster.send(&root, LeaseKeepAliveRequest { id: 7 });
    let anonymous = cluster.send(lagging, get_request("key"));

    cluster.heal();
    cluster.wait(put)?;
    cluster.wait(renewal)?;
    assert_eq!(cluster.wait(anonymous), Err(grpc::USER_EMPTY));
    Ok(())
}
