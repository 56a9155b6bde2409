//! The allowed names of peer certificates also apply to the peers that a member dials.

use std::fs;

use anyhow::Result;
use cluster_tests::{Plan, Role};
use test_support::server_binary;
use tls::testing::TestCa;

/// A joining member dials before it accepts connections, so the rejection here cannot come from its listener.
#[tokio::test]
async fn a_dialed_peer_must_have_an_allowed_common_name() -> Result<()> {
    let mut cluster = Plan::of(1).peer_tls().prepare()?;
    let ca = TestCa::new();
    fs::write(cluster.dir().join("ca.crt"), ca.pem())?;
    ca.identity_at("common", &["host.test", "127.0.0.1"]).write(cluster.dir(), "peer");
    cluster.start().await?;
    let new = cluster.add(server_binary(), Role::Learner).await?;

    cluster[new].set_flag("--peer-cert-allowed-cn=host.test");
    cluster[new].start()?;
    let dial = cluster[0].peer_url().replace("https://", "dial ");
    cluster[new].logs(&format!("{dial}: client certificate authentication failed")).await?;
    assert_eq!(cluster[new].exited().await?.code(), Some(1));

    cluster[new].set_flag("--peer-cert-allowed-cn=host.test,common");
    cluster.start().await
}
