//! `--users-file` and the root password. The unit tests of `server/src/run/users/file.rs` cover their formats.

use std::fs;

use anyhow::Result;
use api::etcdserverpb::{AuthDisableRequest, AuthStatusRequest, AuthUserAddRequest, AuthUserListRequest};
use cluster_tests::{Client, Cluster, Member, Plan, Role, eventually};
use harness::test_support::server_binary;

use super::retry::{expect_error, final_outcome};

/// Declares root, the `others`, and the user `app`, who may write below `prefix`.
fn declare(cluster: &mut Cluster, password: &str, prefix: &str, others: &[&str]) -> Result<()> {
    let path = cluster.dir().join("users.json");
    fs::write(cluster.dir().join("root"), "root's password")?;
    fs::write(cluster.dir().join("app"), password)?;
    let permissions =
        format!(r#"[{{"prefix": "{prefix}", "access": "write"}}, {{"key": "shared", "access": "read"}}]"#);
    let app = format!(r#"{{"name": "app", "passwordFile": "app", "permissions": {permissions}}}"#);
    let users = [&[r#"{"name": "root", "passwordFile": "root"}"#, &app][..], others].concat();
    fs::write(&path, format!(r#"{{"users": [{}]}}"#, users.join(",")))?;
    cluster.iter_mut().for_each(|member| member.set_flag(&format!("--users-file={}", path.display())));
    Ok(())
}

/// Starts all members together, and expects each to reject an anonymous client from its first request on. Returns a
/// client of root.
async fn restart(cluster: &mut Cluster) -> Result<Client> {
    cluster.iter_mut().try_for_each(Member::kill)?;
    cluster.iter_mut().try_for_each(Member::start)?;
    for member in cluster.iter() {
        expect_error("user name is empty", async || member.client().put("key", "value").await).await?;
    }
    login(&cluster[0], "root", "root's password").await
}

async fn login(member: &Member, name: &str, password: &str) -> Result<Client> {
    eventually("a login", async || member.client().login(name, password).await).await
}

async fn expect_access(app: &Client, allowed: &str, denied: &str) -> Result<()> {
    final_outcome(async || app.put(allowed, "value").await).await??;
    final_outcome(async || app.get("shared").await).await??;
    for key in [denied, "shared"] {
        expect_error("permission denied", async || app.put(key, "value").await).await?;
    }
    Ok(())
}

async fn auth_revision(root: &Client) -> Result<u64> {
    let status = final_outcome(async || root.auth().auth_status(AuthStatusRequest {}).await).await??;
    Ok(status.into_inner().auth_revision)
}

#[tokio::test]
async fn a_file_that_the_cluster_rejects_stops_the_start() -> Result<()> {
    let mut cluster = Plan::of(1).flags(&["--bcrypt-cost=4", "--max-request-bytes=2048"]).prepare()?;
    declare(&mut cluster, "password", "app/", &[])?;
    restart(&mut cluster).await?;
    declare(&mut cluster, "password", &"too long ".repeat(1000), &[])?;
    cluster[0].kill()?;
    cluster[0].start()?;
    assert!(!cluster[0].exited().await?.success());
    cluster[0].logs("cannot apply --users-file (etcdserver: request is too large)").await
}

#[tokio::test]
async fn a_file_that_cannot_remove_the_password_of_root_stops_the_start() -> Result<()> {
    let mut cluster = Plan::of(1).flags(&["--bcrypt-cost=4"]).prepare()?;
    declare(&mut cluster, "password", "app/", &[])?;
    restart(&mut cluster).await?;
    fs::write(cluster.dir().join("users.json"), r#"{"users": [{"name": "root"}]}"#)?;
    cluster[0].kill()?;
    cluster[0].start()?;
    assert!(!cluster[0].exited().await?.success());
    cluster[0].logs("--users-file cannot remove the password of root").await
}

#[tokio::test]
async fn members_that_start_together_apply_the_changes_of_the_file_and_nothing_else() -> Result<()> {
    let mut cluster = Plan::of(3).flags(&["--bcrypt-cost=4"]).prepare()?;
    declare(&mut cluster, "first", "old/", &[r#"{"name": "former"}"#])?;
    let root = restart(&mut cluster).await?;
    expect_access(&login(&cluster[1], "app", "first").await?, "old/key", "new/key").await?;

    let manual =
        AuthUserAddRequest { name: "manual".into(), password: "manual".into(), ..Default::default() };
    root.auth().user_add(manual).await?;
    let before = auth_revision(&root).await?;
    assert_eq!(auth_revision(&restart(&mut cluster).await?).await?, before);

    declare(&mut cluster, "second", "new/", &[])?;
    let root = restart(&mut cluster).await?;
    let users = final_outcome(async || root.auth().user_list(AuthUserListRequest {}).await).await??;
    assert_eq!(users.into_inner().users, ["app", "manual", "root"]);
    expect_access(&login(&cluster[1], "app", "second").await?, "new/key", "old/key").await?;
    assert!(cluster[1].client().login("app", "first").await.is_err());
    Ok(())
}

fn set_root_password(cluster: &mut Cluster, password: &str) -> Result<()> {
    let path = cluster.dir().join("root-password");
    cluster.iter_mut().for_each(|one| one.set_flag(&format!("--root-password-file={}", path.display())));
    Ok(fs::write(&path, password)?)
}

#[tokio::test]
async fn a_root_password_closes_a_new_cluster_and_later_changes_nothing() -> Result<()> {
    let mut cluster = Plan::of(3).flags(&["--bcrypt-cost=4"]).prepare()?;
    set_root_password(&mut cluster, "root's password\n")?;
    let before = auth_revision(&restart(&mut cluster).await?).await?;
    set_root_password(&mut cluster, "another")?;
    assert_eq!(auth_revision(&restart(&mut cluster).await?).await?, before);
    Ok(())
}

#[tokio::test]
async fn an_invalid_root_password_stops_the_start_only_if_it_would_be_set() -> Result<()> {
    let too_long = "x".repeat(88);
    let mut cluster = Plan::of(1).flags(&["--bcrypt-cost=4"]).prepare()?;
    cluster[0].start()?;
    cluster[0].ready().await?;
    cluster[0].kill()?;
    set_root_password(&mut cluster, &too_long)?;
    cluster[0].start()?;
    assert_eq!(cluster[0].exited().await?.code(), Some(1));
    cluster[0].logs("password length exceeds 72 bytes").await?;

    set_root_password(&mut cluster, "root's password")?;
    let before = auth_revision(&restart(&mut cluster).await?).await?;
    for invalid in [too_long.as_str(), "", " two\nlines"] {
        set_root_password(&mut cluster, invalid)?;
        assert_eq!(auth_revision(&restart(&mut cluster).await?).await?, before);
    }
    cluster[0].logs("the invalid root password is ignored").await?;
    assert!(!cluster[0].log().contains(&too_long));
    Ok(())
}

#[tokio::test]
async fn a_replica_with_a_root_password_serves_once_its_cluster_has_authentication() -> Result<()> {
    let mut cluster = Plan::of(1).flags(&["--bcrypt-cost=4"]).start().await?;
    let replica = cluster.add(server_binary(), Role::Learner).await?;
    cluster[replica].set_flag("--replica=true");
    set_root_password(&mut cluster, "root's password")?;
    cluster[0].kill()?;
    cluster[0].start()?;
    login(&cluster[0], "root", "root's password").await?;
    cluster[replica].start()?;
    expect_error("user name is empty", async || cluster[replica].client().get_local("key").await).await
}

/// A crash in the first start leaves the effect of some of these commands.
#[tokio::test]
async fn a_root_password_completes_an_interrupted_start() -> Result<()> {
    let steps: [&[&str]; 3] =
        [&["user", "add", "root:first"], &["role", "add", "root"], &["user", "grant-role", "root", "root"]];
    for done in 0..=steps.len() {
        let mut cluster = Plan::of(1).flags(&["--bcrypt-cost=4"]).prepare()?;
        cluster[0].start()?;
        cluster[0].ready().await?;
        for step in &steps[..done] {
            cluster[0].ctl(step).await?;
        }
        set_root_password(&mut cluster, "root's password")?;
        restart(&mut cluster).await?.put("key", "value").await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_root_password_leaves_the_users_of_a_file_alone() -> Result<()> {
    let mut cluster = Plan::of(1).flags(&["--bcrypt-cost=4"]).prepare()?;
    declare(&mut cluster, "first", "app/", &[])?;
    set_root_password(&mut cluster, "ignored")?;
    restart(&mut cluster).await?.auth().auth_disable(AuthDisableRequest {}).await?;
    cluster[0].logs("is ignored, because --users-file is set too").await?;
    cluster[0].unset_flag("--users-file");
    set_root_password(&mut cluster, "root's password")?;
    restart(&mut cluster).await?;
    expect_access(&login(&cluster[0], "app", "first").await?, "app/key", "key").await
}
