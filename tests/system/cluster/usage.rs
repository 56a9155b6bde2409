//! The accounts of several members.

use std::process::Command;

use anyhow::Result;
use cluster_tests::{Member, Plan, eventually};
use harness::test_support::{TestCommand, binary, http, poll};
use serde_json::{Value, json};

fn revision_times(member: &Member, request: &Value) -> Value {
    let response =
        http::call(member.endpoint(), "POST", "/v3/graven/usage/revisiontimes", &[], request.to_string());
    serde_json::from_str(&response.unwrap().body).unwrap()
}

fn report(member: &Member, words: &[&str]) -> Value {
    let mut command = Command::for_test(binary("gravenctl"));
    command
        .env_reset()
        .args(["--endpoints", &member.endpoint(), "--command-timeout=2m", "-w", "json"])
        .args(words);
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

#[tokio::test]
async fn accounts_add_up_need_no_quorum_and_admit_the_time_that_a_member_missed() -> Result<()> {
    let mut cluster = Plan::of(3).start().await?;
    for member in cluster.iter() {
        eventually("a put", async || Ok(member.client().put("/app/key", "value").await?)).await?;
    }
    cluster.converged().await?;
    let top = report(&cluster[0], &["top", "--cluster", "--window=1h"]);
    assert_eq!(
        (&top["members_asked"], &top["prefixes"][0]["prefix"]),
        (&json!(3), &json!("/app/key")),
        "{top}"
    );

    let away = cluster.follower().await?;
    cluster[away].terminate().await?;
    let missed = cluster.put("/app/missed", "").await?;
    let then = revision_times(&cluster[(away + 1) % 3], &json!({}))["now_ms"].clone();
    cluster[away].start()?;
    cluster[away].ready().await?;
    let request = json!({"revisions": [missed], "times_ms": [then]});
    let known = |found: &Value| found["times"][0]["latest_ms"].is_string();
    let found = poll(|| Some(revision_times(&cluster[away], &request)).filter(known)).unwrap();
    assert_eq!(found["revisions"][0]["at_most"], missed.to_string(), "{found}");

    (1..3).try_for_each(|other| cluster[(away + other) % 3].kill())?;
    assert_eq!(report(&cluster[away], &["du"])["total"]["keys"], 2);
    assert_eq!(report(&cluster[away], &["top"])["members_in_cluster"], 3);
    Ok(())
}
