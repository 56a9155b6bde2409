//! `--users-file`.

use std::fs;

use anyhow::Result;
use api::etcdserverpb::{AuthStatusRequest, AuthUserAddRequest, AuthUserListRequest};
use cluster_tests::{Client, Cluster, Member, Plan, eventually};
use test_support::until;

use super::bootstrap::expect_start_failure;
use super::retry::{expect_error, final_outcome};

const READY: &str = "ready to serve client requests";
const ROOT: &str = r#"{"name": "root", "passwordFile": "root"}"#;
const DENIED: &str = "permission denied";

fn declare(cluster: &mut Cluster, users: &[&str]) -> Result<()> {
    let path = cluster.dir().join("users.json");
    fs::write(cluster.dir().join("root"), "\u{feff}root's password\r\n")?;
    fs::write(&path, format!(r#"{{"users": [{}]}}"#, users.join(",")))?;
    cluster.iter_mut().for_each(|member| member.set_flag(&format!("--users-file={}", path.display())));
    Ok(())
}

async fn restart(member: &mut Member) -> Result<()> {
    member.kill()?;
    let before = member.log().len();
    member.start()?;
    until("it is ready", async || Ok(member.log()[before..].contains(READY))).await
}

async fn login(member: &Member, name: &str, password: &str) -> Result<Client> {
    eventually("a login", async || member.client().login(name, password).await).await
}

#[tokio::test]
async fn members_that_start_together_serve_only_the_declared_users() -> Result<()> {
    let mut cluster = Plan::of(3).flags(&["--bcrypt-cost=4"]).prepare()?;
    fs::write(cluster.dir().join("app"), "password")?;
    let permissions = r#"[{"prefix": "app/", "access": "readwrite"}, {"key": "shared", "access": "read"}]"#;
    let app = format!(r#"{{"name": "app", "passwordFile": "app", "permissions": {permissions}}}"#);
    declare(&mut cluster, &[ROOT, &app])?;
    cluster.iter_mut().try_for_each(Member::start)?;
    for member in cluster.iter() {
        // The first request that the member serves.
        expect_error("user name is empty", async || member.client().put("key", "value").await).await?;
    }
    let app = login(&cluster[1], "app", "password").await?;
    final_outcome(async || app.put("app/key", "value").await).await??;
    final_outcome(async || app.get("shared").await).await??;
    for key in ["app0", "app", "shared"] {
        expect_error(DENIED, async || app.put(key, "value").await).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_restart_applies_the_changes_of_the_file_and_nothing_else() -> Result<()> {
    let mut cluster = Plan::of(1).flags(&["--bcrypt-cost=4"]).prepare()?;
    let app = |prefix: &str| {
        let permission = format!(r#"{{"prefix": "{prefix}", "access": "write"}}"#);
        format!(r#"{{"name": "app", "passwordFile": "app", "permissions": [{permission}]}}"#)
    };
    fs::write(cluster.dir().join("app"), "first")?;
    declare(&mut cluster, &[ROOT, &app("old/"), r#"{"name": "former"}"#])?;
    restart(&mut cluster[0]).await?;
    let auth_revision = async |member: &Member| -> Result<u64> {
        let root = login(member, "root", "root's password").await?;
        Ok(root.auth().auth_status(AuthStatusRequest {}).await?.into_inner().auth_revision)
    };
    let manual =
        AuthUserAddRequest { name: "manual".into(), password: "manual".into(), ..Default::default() };
    login(&cluster[0], "root", "root's password").await?.auth().user_add(manual).await?;
    let before = auth_revision(&cluster[0]).await?;
    restart(&mut cluster[0]).await?;
    assert_eq!(auth_revision(&cluster[0]).await?, before);

    fs::write(cluster.dir().join("app"), "second")?;
    declare(&mut cluster, &[ROOT, &app("new/")])?;
    restart(&mut cluster[0]).await?;
    let root = login(&cluster[0], "root", "root's password").await?;
    let users = root.auth().user_list(AuthUserListRequest {}).await?.into_inner().users;
    assert_eq!(users, ["app", "manual", "root"]);
    let app = login(&cluster[0], "app", "second").await?;
    app.put("new/key", "value").await?;
    expect_error(DENIED, async || app.put("old/key", "value").await).await?;
    assert!(cluster[0].client().login("app", "first").await.is_err());
    Ok(())
}

#[tokio::test]
async fn rejects_a_bad_file_and_creates_nothing() -> Result<()> {
    let mut cluster = Plan::of(1).prepare()?;
    fs::write(cluster.dir().join("empty"), "\n")?;
    fs::write(cluster.dir().join("long"), "x".repeat(73))?;
    for (users, error) in [
        (&[][..], "is missing"),
        (&[ROOT, ROOT], "is listed twice"),
        (&[ROOT, "{"], "line 1 column"),
        (&[ROOT, r#"{"name": ""}"#], "a name must have"),
        (&[ROOT, r#"{"name": "a", "password": "x"}"#], "unknown field"),
        (&[ROOT, r#"{"name": "a", "passwordFile": "absent"}"#], "cannot read"),
        (&[ROOT, r#"{"name": "a", "passwordFile": "empty"}"#], "is empty"),
        (&[ROOT, r#"{"name": "a", "passwordFile": "long"}"#], "exceeds 72 bytes"),
        (&[ROOT, r#"{"name": "a", "permissions": [{"access": "read"}]}"#], "needs either a key"),
        (&[ROOT, r#"{"name": "a", "permissions": [{"key": "k", "access": "all"}]}"#], "unknown variant"),
    ] {
        declare(&mut cluster, users)?;
        expect_start_failure(&mut cluster[0], &[], error).await?;
        assert!(!cluster[0].data_dir().exists());
    }
    Ok(())
}
