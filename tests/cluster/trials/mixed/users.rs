//! Three users, each with a role and a password of the same name. Their permissions change constantly.

use api::authpb::{Permission, UserAddOptions};
use api::etcdserverpb::*;
use cluster_tests::{Client, eventually};
use tests::SeededRng;
use tonic::{Code, Status};

/// Root is the first.
pub(super) const NAMES: [&str; 3] = ["root", "ann", "bob"];

/// These cover the keys of the twin run.
const RANGES: [(&str, &str); 6] =
    [("\0", "\0"), ("a", ""), ("a", "c"), ("b", "\0"), ("key/", "key0"), ("c", "key/4")];

pub(crate) async fn create(client: &Client) -> anyhow::Result<()> {
    for name in NAMES {
        let options = Some(UserAddOptions::default());
        let user =
            AuthUserAddRequest { name: name.into(), password: name.into(), options, ..Default::default() };
        eventually("a user is added", async || {
            ignore_already_exists(client.auth().user_add(user.clone()).await)?;
            ignore_already_exists(client.auth().role_add(AuthRoleAddRequest { name: name.into() }).await)?;
            Ok(client
                .auth()
                .user_grant_role(AuthUserGrantRoleRequest { user: name.into(), role: name.into() })
                .await?)
        })
        .await?;
    }
    Ok(())
}

/// Ignores "already exists", because an attempt that timed out may have succeeded.
fn ignore_already_exists<T>(result: Result<T, Status>) -> Result<(), Status> {
    result
        .map(drop)
        .or_else(|status| if status.code() == Code::FailedPrecondition { Ok(()) } else { Err(status) })
}

/// Logs in as root again, because a snapshot invalidates old tokens. Returns an anonymous client while auth is
/// disabled.
pub(super) async fn as_root(client: &Client) -> anyhow::Result<Client> {
    match client.login(NAMES[0], NAMES[0]).await {
        Err(error) if error.to_string().contains("authentication is not enabled") => Ok(client.clone()),
        login => login,
    }
}

/// Enables auth and logs in all users.
pub(crate) async fn enable(client: &Client) -> anyhow::Result<Vec<Client>> {
    eventually("auth is enabled", async || {
        as_root(client).await?.auth().auth_enable(AuthEnableRequest {}).await?;
        let mut logins = Vec::new();
        for name in NAMES {
            logins.push(client.login(name, name).await?);
        }
        Ok(logins)
    })
    .await
}

pub(crate) async fn disable(client: &Client) -> anyhow::Result<()> {
    eventually("auth is disabled", async || {
        as_root(client).await?.auth().auth_disable(AuthDisableRequest {}).await?;
        Ok(())
    })
    .await
}

/// Waits until a member has caught up, with auth enabled or disabled.
pub(super) async fn wait_until_caught_up(client: &Client) -> anyhow::Result<()> {
    eventually("a member catches up", async || Ok(as_root(client).await?.members().await?)).await.map(drop)
}

/// Makes a random change to a user or role other than root. Returns whether it was accepted.
pub(crate) async fn change(root: &Client, rng: &mut SeededRng) -> bool {
    let [user, role] = [(); 2].map(|()| rng.pick(&NAMES[1..]).to_string());
    let (key, range_end) = *rng.pick(&RANGES);
    let (key, range_end) = (key.into(), range_end.into());
    let mut auth = root.auth();
    match rng.weighted(&[12, 5, 6, 2, 4, 1]) {
        0 => {
            let perm = Some(Permission { perm_type: *rng.pick(&[0, 1, 2, 2]), key, range_end });
            auth.role_grant_permission(AuthRoleGrantPermissionRequest { name: role, perm }).await.is_ok()
        }
        1 => auth
            .role_revoke_permission(AuthRoleRevokePermissionRequest { role, key, range_end })
            .await
            .is_ok(),
        2 => auth.user_grant_role(AuthUserGrantRoleRequest { user, role }).await.is_ok(),
        3 => auth.user_revoke_role(AuthUserRevokeRoleRequest { name: user, role }).await.is_ok(),
        4 => auth.role_add(AuthRoleAddRequest { name: role }).await.is_ok(),
        _ => auth.role_delete(AuthRoleDeleteRequest { role }).await.is_ok(),
    }
}
