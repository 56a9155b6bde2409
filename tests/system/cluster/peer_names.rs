//! The allowed names of peer certificates.

use std::fs;

use anyhow::Result;
use cluster_tests::{Member, Plan, Role};
use harness::test_support::{server_binary, until};
use net::tls::testing::TestCa;

#[tokio::test]
async fn a_peer_must_have_an_allowed_common_name_and_both_sides_log_a_rejection() -> Result<()> {
    let mut cluster = Plan::of(1).peer_tls().prepare()?;
    let ca = TestCa::new();
    fs::write(cluster.dir().join("ca.crt"), ca.pem())?;
    ca.identity_at("common", &["host.test", "127.0.0.1"]).write(cluster.dir(), "peer");
    cluster.start().await?;
    let new = cluster.add(server_binary(), Role::Learner).await?;

    // A joining member dials before it accepts connections, so this rejection cannot come from its listener.
    cluster[new].set_flag("--peer-cert-allowed-cn=host.test");
    cluster[new].start()?;
    let dial = cluster[0].peer_url().replace("https://", "dial ");
    cluster[new].logs(&format!("{dial}: client certificate authentication failed")).await?;
    assert_eq!(cluster[new].exited().await?.code(), Some(1));

    cluster[new].set_flag("--peer-cert-allowed-cn=host.test,common");
    cluster.start().await?;

    // The rejected member logs the reason although it has logged another error before: its peer was down.
    cluster.iter_mut().try_for_each(Member::kill)?;
    let before = cluster[new].log().len();
    cluster[new].start()?;
    let logs = async |member: &Member, text: &str| {
        until(text, async || Ok(member.log()[before..].contains(text))).await
    };
    logs(&cluster[new], "failed to reach remote peer").await?;
    cluster[0].set_flag("--peer-cert-allowed-cn=other");
    cluster[0].start()?;
    logs(&cluster[new], "remote error: tls: bad certificate").await
}
