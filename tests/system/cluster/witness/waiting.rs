//! What a member serves while it waits for its peer after a start.

use std::fs;

use anyhow::{Result, ensure};
use cluster_tests::{Member, Plan, eventually};
use harness::test_support::http::{self, Response};

use super::super::admission::{Denials, STATUS, proxy_of};
use super::super::retry::expect_error;
use super::{KEY, status, wait_for_copies};

/// The record shows the text of a warning only to root.
const WARNING: &str = "serving client traffic insecurely";

fn post(member: &Member, method: &str, body: &str) -> Result<Response> {
    Ok(http::call(member.endpoint(), "POST", &format!("/v3/graven/{method}"), &[], body)?)
}

fn read_record(member: &Member) -> Result<Response> {
    post(member, "recorder/read", r#"{"seconds": 3600, "with_events": true}"#)
}

async fn start_waiting(member: &mut Member) -> Result<()> {
    member.start()?;
    let status = eventually("it accepts clients", async || Ok(member.client().status().await?)).await?;
    assert_eq!(status.leader, 0);
    Ok(())
}

#[tokio::test]
async fn it_treats_nobody_as_root_and_with_a_new_root_password_serves_only_its_status() -> Result<()> {
    let flags = ["--bcrypt-cost=4"];
    let (hub, mut pair) = (Plan::of(1).start().await?, Plan::of(2).flags(&flags).start().await?);
    let url = format!("{}{KEY}", hub[0].client_url());
    pair[0].ctl(&["witness", "add", &url]).await?;
    wait_for_copies(&pair[0], 2).await?;
    eventually("the record has the warning", async || {
        let record = read_record(&pair[1])?.body;
        ensure!(record.contains(WARNING), "{record}");
        Ok(())
    })
    .await?;
    pair[1].terminate().await?;
    pair.put("key", "alone").await?;
    pair[0].kill()?;

    start_waiting(&mut pair[1]).await?;
    let record = read_record(&pair[1])?.body;
    assert!(record.contains(r#""stop""#) && !record.contains(WARNING), "{record}");
    assert_eq!(post(&pair[1], "doctor/diagnose", "{}")?.status, 200);
    assert_eq!(status(&pair[1]).await?["url"], url);
    assert_eq!(http::get(pair[1].endpoint(), "/debug/vars")?.status, 503);

    pair[1].kill()?;
    let password = pair.dir().join("root-password");
    fs::write(&password, "secret")?;
    pair[1].set_flag(&format!("--root-password-file={}", password.display()));
    start_waiting(&mut pair[1]).await?;
    for method in ["doctor/diagnose", "recorder/read", "usage/revisiontimes", "usage/space", "witness/remove"]
    {
        let response = post(&pair[1], method, "{}")?;
        assert!(response.status == 503 && response.body.contains("not ready"), "{method}: {response:?}");
    }
    assert_eq!(status(&pair[1]).await?["url"], "(only the root role sees the URL)");

    pair[0].start()?;
    expect_error("user name is empty", async || pair[1].client().get_local("key").await).await
}

#[tokio::test]
async fn its_proxy_serves_only_the_status_and_the_diagnosis_after_a_missed_auth_enable() -> Result<()> {
    let hub = Plan::of(1).start().await?;
    let mut pair = Plan::of(2).flags(&["--bcrypt-cost=4"]).start().await?;
    pair[0].ctl(&["witness", "add", &format!("{}{KEY}", hub[0].client_url())]).await?;
    wait_for_copies(&pair[0], 2).await?;
    pair.put("a", "secret").await?;
    pair[1].terminate().await?;
    pair.put("key", "alone").await?;
    let denials = Denials::of(&pair[0]).await?;
    pair[0].kill()?;

    start_waiting(&mut pair[1]).await?;
    let witness = ["Witness/Status", "Witness/Failover"];
    let doctor =
        ["Doctor/Diagnose", "Doctor/Examine", "Doctor/Explain", "Recorder/Read", "Usage/RevisionTimes"];
    let exceptions = [STATUS, &witness, &doctor].concat();
    denials.check(&proxy_of(&pair[1]).await?, "waiting for its peer", &exceptions).await
}
