//! `--users-file`: a starting member creates the declared users and enables authentication before it serves clients.
//!
//! The member proposes the same requests as an operator would, and only those that change something. So several members
//! may do this at once, and the next start completes what a crash has interrupted. Each user other than root gets the
//! role `users-file:NAME`. That role holds the permissions, and marks the user for deletion once the file omits it.
//! A root password declares only root, and changes nothing once authentication is enabled. So an invalid one
//! stops the start only if the member finds authentication off.

mod file;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use api::authpb::UserAddOptions;
use api::etcdserverpb::*;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use net::front::grpc::{self, Code, Status};
use prost::Message;
use state::auth::AuthPolicy;
use state::kv::Operation;
use tracing::{error, warn};

use super::hosting::Hosting;
use crate::Member;
use crate::config::Config;
use file::{DeclaredUser, read_root, read_users_file};

const ROOT: &str = "root";
const USERS_FILE: &str = "--users-file";
const ROLE_PREFIX: &str = "users-file:";

/// After this many failures the start fails, unless the cluster is only unavailable.
const MAX_ATTEMPTS: u32 = 10;
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

pub(super) struct DeclaredUsers {
    /// An error is that of a root password which may not be needed.
    users: Result<Vec<DeclaredUser>>,
    setting: &'static str,
}

impl DeclaredUsers {
    /// `None` without `--users-file` or a root password.
    pub(super) fn read(config: &Config) -> Result<Option<DeclaredUsers>> {
        let root = config.root_password.as_ref();
        if let Some(path) = &config.users_file {
            root.inspect(|root| warn!("{} is ignored, because {USERS_FILE} is set too", root.setting()));
            let users = read_users_file(path).with_context(|| format!("{USERS_FILE} {}", path.display()))?;
            return Ok(Some(DeclaredUsers { users: Ok(users), setting: USERS_FILE }));
        }
        let Some(root) = root else { return Ok(None) };
        let users = match read_root(root).context(root.setting()) {
            Ok(user) => Ok(vec![user]),
            Err(error) if starts_new_cluster(config) => return Err(error),
            Err(error) => Err(error),
        };
        Ok(Some(DeclaredUsers { users, setting: root.setting() }))
    }

    /// Fails if a start would. `needs_root_password` says whether it would set one.
    pub(super) fn check(self, needs_root_password: bool) -> Result<()> {
        if needs_root_password { self.users.map(drop) } else { Ok(()) }
    }

    /// Blocks until the setting has taken effect, or the member must stop. Fails if the cluster rejects it, or if
    /// authentication is off, and the root password is invalid or the member is a replica.
    pub(super) fn apply(self, member: &Arc<Member>, hosting: &Hosting) -> Result<()> {
        let editor = Editor(member);
        if member.is_replica() {
            return self.require_authentication(&editor, hosting);
        }
        match &self.users {
            Ok(users) => self.repeat(member, hosting, || editor.apply(users, self.setting))?,
            Err(_) => self.repeat(member, hosting, || editor.catch_up())?,
        }
        if must_stop(member, hosting) {
            return Ok(());
        }
        let error = match self.users {
            Ok(users) => return check_root(&users, &editor.policy()),
            Err(error) => error,
        };
        if !editor.policy().enabled {
            return Err(error);
        }
        warn!(
            error = format!("{error:#}"),
            "authentication is already enabled, so the invalid root password is ignored"
        );
        Ok(())
    }

    /// A replica has the users of its cluster, and creates none.
    fn require_authentication(&self, editor: &Editor<'_>, hosting: &Hosting) -> Result<()> {
        if !editor.policy().enabled {
            self.repeat(editor.0, hosting, || editor.catch_up())?;
        }
        ensure!(
            editor.policy().enabled || must_stop(editor.0, hosting),
            "{} has no effect on a replica, and its cluster has no authentication: give the setting to the voters, or \
             remove it here",
            self.setting
        );
        Ok(())
    }

    /// Repeats `attempt` until it succeeds, or the member must stop or can serve without it.
    fn repeat(
        &self,
        member: &Member,
        hosting: &Hosting,
        attempt: impl Fn() -> Result<(), Status>,
    ) -> Result<()> {
        let mut failures = Failures::default();
        while let Err(status) = attempt() {
            let count = failures.add(&status, member.authorizer().policy().revision);
            if must_stop(member, hosting) {
                break;
            }
            if count % MAX_ATTEMPTS == 0 {
                // A users file may take access away. The other cases ask only for authentication.
                let sets_users = self.setting == USERS_FILE && !member.is_replica();
                if !sets_users && member.authorizer().policy().enabled {
                    break;
                }
                ensure!(
                    matches!(status.code, Code::Unavailable | Code::Unknown),
                    "cannot apply {} ({}): correct that, or start without the setting",
                    self.setting,
                    status.message
                );
                error!(error = %status.message, "cannot apply {}; serving no client until that succeeds", self.setting);
            }
            std::thread::sleep(RETRY_INTERVAL);
        }
        Ok(())
    }
}

/// The failed attempts since the last progress.
#[derive(Default)]
struct Failures {
    count: u32,
    auth_revision: u64,
}

impl Failures {
    /// Returns the new count. Members that apply one file together reject each other's changes, but make progress.
    fn add(&mut self, status: &Status, auth_revision: u64) -> u32 {
        let has_advanced = std::mem::replace(&mut self.auth_revision, auth_revision) != auth_revision;
        self.count = if has_advanced && status.code == Code::FailedPrecondition { 1 } else { self.count + 1 };
        self.count
    }
}

/// Root cannot be added again while authentication is enabled, so its old password would stay valid.
fn check_root(users: &[DeclaredUser], policy: &AuthPolicy) -> Result<()> {
    let is_removed = users.iter().any(|user| user.name == ROOT && user.password.is_none());
    ensure!(
        !is_removed || policy.user(ROOT).is_none_or(|root| root.has_no_password()),
        "{USERS_FILE} cannot remove the password of root while authentication is enabled: give root a passwordFile, \
         or run `gravenctl auth disable` first"
    );
    Ok(())
}

fn must_stop(member: &Member, hosting: &Hosting) -> bool {
    member.health.availability.is_removed() || hosting.check().is_err()
}

/// Whether authentication is certain to be off, so that the start can fail before it has created anything.
fn starts_new_cluster(config: &Config) -> bool {
    // The directory has this name for etcd's data too.
    let has_data = base::files::member(&config.storage.data_dir).try_exists().unwrap_or(true);
    let joins_automatically = matches!(config.cluster.auto_join.validate(config), Ok(Some(_)));
    !has_data && !config.cluster.bootstrap.joins && !joins_automatically
}

struct Editor<'m>(&'m Arc<Member>);

impl Editor<'_> {
    fn catch_up(&self) -> Result<(), Status> {
        let member = Arc::clone(self.0);
        self.wait_for(async move { member.catch_up().await })
    }

    fn apply(&self, users: &[DeclaredUser], setting: &str) -> Result<(), Status> {
        self.catch_up()?;
        if setting != USERS_FILE && self.policy().enabled {
            tracing::info!("authentication is already enabled, so {setting} does not change root's password");
            return Ok(());
        }
        for user in users {
            self.set_account(user)?;
            self.set_role(user)?;
        }
        for role in self.policy().role_names() {
            let Some(name) = role.strip_prefix(ROLE_PREFIX) else { continue };
            if setting == USERS_FILE && users.iter().all(|user| user.name != name) {
                if self.policy().user(name).is_some_and(|user| user.has_role(&role)) {
                    self.propose(Operation::AuthUserDelete, AuthUserDeleteRequest { name: name.to_owned() })?;
                }
                self.propose(Operation::AuthRoleDelete, AuthRoleDeleteRequest { role })?;
            }
        }
        match self.policy().enabled {
            true => Ok(()),
            false => self.propose(Operation::AuthEnable, AuthEnableRequest {}),
        }
    }

    fn set_account(&self, DeclaredUser { name, password, .. }: &DeclaredUser) -> Result<(), Status> {
        let (policy, name) = (self.policy(), name.clone());
        let hash = |password: &String| {
            self.0.authorizer().passwords.hash(password).map(|hash| STANDARD.encode(hash))
        };
        match (policy.user(&name), password) {
            (None, _) => {}
            (Some(known), None) if known.has_no_password() => return Ok(()),
            (Some(known), Some(password)) if !known.has_no_password() => {
                if bcrypt::verify(password, &String::from_utf8_lossy(&known.record.password)).unwrap_or(false)
                {
                    return Ok(());
                }
                let request = AuthUserChangePasswordRequest {
                    name,
                    hashed_password: hash(password)?,
                    ..Default::default()
                };
                return self.propose(Operation::AuthUserChangePassword, request);
            }
            // Whether a user has a password is fixed when the user is added.
            (Some(_), _) if name == ROOT && policy.enabled => {
                if password.is_some() {
                    warn!("--users-file cannot give root a password while authentication is enabled");
                }
                return Ok(());
            }
            (Some(_), _) => {
                self.propose(Operation::AuthUserDelete, AuthUserDeleteRequest { name: name.clone() })?
            }
        }
        let options = Some(UserAddOptions { no_password: password.is_none() });
        let hashed_password = password.as_ref().map(hash).transpose()?.unwrap_or_default();
        let request = AuthUserAddRequest { name, options, hashed_password, ..Default::default() };
        self.propose(Operation::AuthUserAdd, request)
    }

    fn set_role(&self, DeclaredUser { name, permissions, .. }: &DeclaredUser) -> Result<(), Status> {
        let role = if name == ROOT { ROOT.to_owned() } else { format!("{ROLE_PREFIX}{name}") };
        if self.policy().permissions(&role).is_none() {
            self.propose(Operation::AuthRoleAdd, AuthRoleAddRequest { name: role.clone() })?;
        }
        if !self.policy().user(name).is_some_and(|user| user.has_role(&role)) {
            let request = AuthUserGrantRoleRequest { user: name.clone(), role: role.clone() };
            self.propose(Operation::AuthUserGrantRole, request)?;
        }
        if name == ROOT {
            return Ok(());
        }
        // Grant first, so that a client keeps the access that both the old and the new permissions give.
        let held = || self.policy().permissions(&role).unwrap_or_default();
        for missing in permissions.iter().filter(|wanted| !held().contains(wanted)) {
            let request = AuthRoleGrantPermissionRequest { name: role.clone(), perm: Some(missing.clone()) };
            self.propose(Operation::AuthRoleGrantPermission, request)?;
        }
        for surplus in held().into_iter().filter(|held| !permissions.contains(held)) {
            let (role, key, range_end) = (role.clone(), surplus.key, surplus.range_end);
            let request = AuthRoleRevokePermissionRequest { role, key, range_end };
            self.propose(Operation::AuthRoleRevokePermission, request)?;
        }
        Ok(())
    }

    fn policy(&self) -> Arc<AuthPolicy> {
        self.0.authorizer().policy()
    }

    fn propose(&self, operation: Operation, request: impl Message + 'static) -> Result<(), Status> {
        let member = Arc::clone(self.0);
        self.wait_for(async move { member.commit(operation, &request).await })
    }

    fn wait_for(
        &self,
        task: impl Future<Output = Result<(), Status>> + Send + 'static,
    ) -> Result<(), Status> {
        self.0.tasks.wait_for(task).unwrap_or(Err(grpc::STOPPED))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_conflict_with_a_member_that_makes_progress_resets_the_failures() {
        let mut failures = Failures::default();
        let (conflict, denial) = (grpc::ROLE_ALREADY_EXIST, grpc::PERMISSION_DENIED);
        let attempts = [(&conflict, 1), (&conflict, 1), (&conflict, 2), (&denial, 3), (&conflict, 3)];
        assert_eq!(attempts.map(|(status, revision)| failures.add(status, revision)), [1, 2, 1, 2, 3]);
    }
}
