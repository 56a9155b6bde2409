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

use anyhow::{Context as _, Result};
use api::authpb::UserAddOptions;
use api::etcdserverpb::*;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use file::DeclaredUser;
use net::front::grpc::{self, Status};
use prost::Message;
use state::auth::AuthPolicy;
use state::kv::Operation;
use tracing::{error, warn};

use super::hosting::Hosting;
use crate::Member;
use crate::config::Config;

const ROOT: &str = "root";
const USERS_FILE: &str = "--users-file";
const ROLE_PREFIX: &str = "users-file:";

/// After this many failures the member serves with the users that it has, if authentication is enabled.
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
            let users = file::read(path).with_context(|| format!("{USERS_FILE} {}", path.display()))?;
            return Ok(Some(DeclaredUsers { users: Ok(users), setting: USERS_FILE }));
        }
        let Some(root) = root else { return Ok(None) };
        let users = match file::read_root(root).context(root.setting()) {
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

    /// Blocks at least until authentication is enabled, or the member must stop. Fails if it is off, and the root
    /// password is invalid.
    pub(super) fn apply(self, member: &Arc<Member>, hosting: &Hosting) -> Result<()> {
        if member.is_replica() {
            warn!("a replica ignores {}, and has the users of its cluster", self.setting);
            return Ok(());
        }
        let editor = Editor(member);
        match &self.users {
            Ok(users) => self.repeat(member, hosting, || editor.apply(users, self.setting)),
            Err(_) => self.repeat(member, hosting, || editor.catch_up()),
        }
        let Err(error) = self.users else { return Ok(()) };
        if must_stop(member, hosting) {
            return Ok(());
        }
        if !editor.policy().enabled {
            return Err(error);
        }
        warn!(
            error = format!("{error:#}"),
            "authentication is already enabled, so the invalid root password is ignored"
        );
        Ok(())
    }

    /// Repeats `attempt` until it succeeds, or the member must stop or can serve without it.
    fn repeat(&self, member: &Member, hosting: &Hosting, attempt: impl Fn() -> Result<(), Status>) {
        let mut failures = 0;
        while let Err(status) = attempt() {
            failures += 1;
            if must_stop(member, hosting) {
                return;
            }
            if failures % MAX_ATTEMPTS == 0 {
                error!(error = %status.message, "cannot apply {}", self.setting);
                if member.authorizer().policy().enabled {
                    return;
                }
            }
            std::thread::sleep(RETRY_INTERVAL);
        }
    }
}

fn must_stop(member: &Member, hosting: &Hosting) -> bool {
    member.health.availability().is_removed() || hosting.check().is_err()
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
                warn!(
                    "--users-file cannot add or remove the password of root while authentication is enabled"
                );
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
        self.wait_for(
            async move { member.with_timeout(member.propose_and_wait(operation, &request, None)).await },
        )
    }

    fn wait_for(
        &self,
        task: impl Future<Output = Result<(), Status>> + Send + 'static,
    ) -> Result<(), Status> {
        self.0.tasks.wait_for(task).unwrap_or(Err(grpc::STOPPED))
    }
}
