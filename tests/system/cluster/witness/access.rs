//! The status is `ok` only while both members could connect, log in and write.

use std::fs;

use harness::test_support::http;
use net::tls::testing::TestCa;

use super::*;

/// Each member has its own copy of the credentials.
async fn start_pair(hub: &Cluster) -> Result<Cluster> {
    let mut pair = Plan::of(2).real_timers().flags(&["--witness-user=shop"]).prepare()?;
    let dir = hub.dir();
    for member in pair.iter_mut() {
        let own = dir.join(format!("shop-{}", member.name()));
        fs::create_dir(&own)?;
        for (flag, file) in [("cacert", "client-ca.crt"), ("cert", "server.crt"), ("key", "server.key")] {
            fs::copy(dir.join(file), own.join(file))?;
            member.set_flag(&format!("--witness-{flag}={}", own.join(file).display()));
        }
        fs::write(own.join("password"), PASSWORD)?;
        member.set_flag(&format!("--witness-password-file={}", own.join("password").display()));
    }
    pair.start().await?;
    pair[0].ctl(&["witness", "add", &format!("{}{KEY}", hub[0].client_url())]).await?;
    expect_ok(&pair).await?;
    Ok(pair)
}

async fn expect_ok(pair: &Cluster) -> Result<()> {
    eventually("the witness is ok", async || {
        let text = pair[0].ctl(&["witness", "status"]).await?;
        ensure!(text.matches(" ok ").count() == 2 && text.contains("\nFailover: about "), "{text}");
        ensure!(status(&pair[1]).await?["failover_ms"].as_u64() >= Some(1000));
        Ok(())
    })
    .await
}

/// The second member has the problem, and both report it.
async fn expect_problem(pair: &Cluster, reason: &str) -> Result<()> {
    eventually(reason, async || {
        for member in pair.iter() {
            let text = member.ctl(&["witness", "status"]).await?;
            ensure!(
                text.contains(reason) && text.contains("not assured") && !text.contains(" ok "),
                "{text}"
            );
        }
        ensure!(http::get(pair[1].endpoint(), "/metrics")?.body.contains("\ngraven_witness_reachable 0\n"));
        Ok(())
    })
    .await
}

#[tokio::test]
#[ignore = "needs etcd in GRAVEN_ETCD"]
async fn beside_etcd_members_log_in_again_at_a_hub_whose_log_is_behind_their_tokens() -> Result<()> {
    let mut hub = start_secure_hub(&etcd()?).await?;
    for _ in 0..100 {
        hub.put("other", "value").await?;
    }
    let mut pair = start_pair(&hub).await?;
    pair[1].kill()?;
    pair.put("key", "alone").await?;
    pair[0].pause()?;
    let record = hub[0].client().get(KEY).await?.context("there is no record")?;
    hub[0].kill()?;
    hub[0].wipe()?;
    hub.start().await?;
    hub.put(KEY, &record).await?;
    enable_auth(&hub).await?;
    pair[0].resume()?;
    pair.start().await?;
    expect_ok(&pair).await
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn an_open_connection_hides_no_read_only_key_wrong_password_or_expired_certificate() -> Result<()> {
        let hub = start_secure_hub(server_binary()).await?;
        let pair = start_pair(&hub).await?;
        let own = hub.dir().join(format!("shop-{}", pair[1].name()));
        fs::write(own.join("password"), "wrong")?;
        expect_problem(&pair, "authentication failed").await?;
        grant(&hub, READ).await?;
        fs::write(own.join("password"), PASSWORD)?;
        expect_problem(&pair, "permission denied").await?;
        grant(&hub, READ_WRITE).await?;
        expect_ok(&pair).await?;

        let end = rcgen::date_time_ymd(2020, 1, 1);
        TestCa::new().identity_with("shop", |params| params.not_after = end).write(&own, "server");
        expect_problem(&pair, "--witness-cert has expired").await?;
        let report = format!("{:?}", pair[0].ctl(&["doctor", "-w=json", "--compare-data=false"]).await);
        assert!(report.contains("certificate-expired") && report.contains("witness-unreachable"), "{report}");
        Ok(())
    }
}

#[tokio::test]
async fn a_follower_that_was_frozen_is_ready_only_when_it_can_take_over() -> Result<()> {
    let (hub, mut pair) = (Plan::of(1).start().await?, Plan::of(2).real_timers().start().await?);
    pair[0].ctl(&["witness", "add", &format!("{}{KEY}", hub[0].client_url())]).await?;
    expect_ok(&pair).await?;
    let leader = pair.leader().await?;
    pair[1 - leader].pause()?;
    pair[leader].client().put("key", "alone").await?;
    pair[1 - leader].resume()?;
    harness::test_support::until("it is ready", async || {
        Ok(http::get(pair[1 - leader].endpoint(), "/readyz")?.status == 200)
    })
    .await?;
    pair[leader].kill()?;
    eventually("it takes over", async || Ok(pair[1 - leader].client().put("key", "later").await?))
        .await
        .map(drop)
}
