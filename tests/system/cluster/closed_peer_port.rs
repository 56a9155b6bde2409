//! A distant member that can dial its peers, but cannot be dialed. It has no stream to write to, and posts its messages.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use cluster_tests::{Client, Plan};
use harness::test_support::server_binary;
use tokio::task::JoinSet;

use super::snapshots::etcd;

const ROUND_TRIP: Duration = Duration::from_millis(40);
const DROPPED: &str = "dropped internal Raft message";

const CLIENTS: usize = 4;
const PUTS: usize = 15;

async fn put_and_get(client: Client, key: String) -> Result<()> {
    for value in (0..PUTS).map(|n| n.to_string()) {
        client.put(&key, &value).await?;
        assert_eq!(client.get(&key).await?, Some(value));
    }
    Ok(())
}

/// Closes the port of member 2, which is Graven, and uses it beside member 0.
async fn close_the_port(others: &Path, leader: usize) -> Result<()> {
    let mut cluster = Plan::mix(&[others, others, server_binary()]).proxied().prepare()?;
    cluster.network().set_distance(2, ROUND_TRIP);
    cluster.start().await?;
    cluster.move_leader(leader).await?;
    for caller in 0..2 {
        cluster.network().refuse(caller, 2);
    }
    cluster.put("port", "closed").await?;
    let mut revision = cluster.converged().await?;
    let drops = cluster[2].log().matches(DROPPED).count();

    for needs_its_vote in [false, true] {
        if needs_its_vote {
            cluster[1].kill()?;
        }
        let mut clients = JoinSet::new();
        for n in 0..2 * CLIENTS {
            clients.spawn(put_and_get(cluster[n % 2 * 2].client(), n.to_string()));
        }
        clients.join_all().await.into_iter().collect::<Result<()>>()?;
        // No proposal was applied twice.
        revision += (2 * CLIENTS * PUTS) as i64;
        assert_eq!(cluster.converged().await?, revision);
        if !needs_its_vote {
            assert_eq!(cluster[2].log().matches(DROPPED).count(), drops);
        }
    }
    Ok(())
}

#[tokio::test]
async fn a_follower_that_cannot_be_dialed_keeps_up_without_dropping_messages() -> Result<()> {
    close_the_port(server_binary(), 0).await
}

#[tokio::test]
async fn a_leader_that_cannot_be_dialed_keeps_up_without_dropping_messages() -> Result<()> {
    close_the_port(server_binary(), 2).await
}

#[tokio::test]
#[ignore = "needs etcd in GRAVEN_ETCD"]
async fn beside_etcd_a_member_that_cannot_be_dialed_keeps_up() -> Result<()> {
    for leader in [0, 2] {
        close_the_port(&etcd()?, leader).await?;
    }
    Ok(())
}
