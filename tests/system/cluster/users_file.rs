//! `--users-file`. The unit tests of `server/src/run/users/file.rs` cover its format.

use std::fs;

use anyhow::Result;
use api::etcdserverpb::{AuthStatusRequest, AuthUserAddRequest, AuthUserListRequest};
use cluster_tests::{Client, Cluster, Member, Plan, eventually};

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
