//! Applies changes of users, roles and permissions, and authorizes entries.
//!
//! The header of an entry names its user, who was authorized under a policy that may have changed since. So every entry
//! that touches keys or users is authorized again, under the policy that the preceding entries left.

use std::sync::Arc;

use api::etcdserverpb::*;
use bytes::Bytes;
use engine::{Contents, Store};
use front::grpc::{self, Status};
use mutants::fault;

use super::Ticket;
use super::auth_log::AuthLog;
use super::errors::{decode, undecodable};
use super::response_writer::{ApplyResult, ResponseWriter};
use crate::auth::{self, Access, AuthPolicy, Authorizer, Change};
use crate::kv::{Failure, Operation, Proposal};

/// Owns the policy during apply, and publishes it to the `Authorizer`.
pub(super) struct AuthApplier {
    pub(super) policy: Arc<AuthPolicy>,
    changed: bool,
    authorizer: Arc<Authorizer>,
}

pub(super) struct Entry<'e> {
    pub(super) index: u64,
    /// The entry with its header, if authentication is enabled.
    pub(super) raw_entry: Option<&'e [u8]>,
    pub(super) operation: Operation,
    pub(super) body: Bytes,
    pub(super) ticket: Option<Ticket>,
    /// False for entries replayed at startup: tokens do not survive a restart.
    pub(super) is_new: bool,
}

impl AuthApplier {
    pub(super) fn new(store: &Store, authorizer: Arc<Authorizer>) -> Result<AuthApplier, engine::Error> {
        let mut auth = AuthApplier { policy: Arc::default(), changed: false, authorizer };
        let policy = AuthPolicy::load(store.contents())?;
        fault!(Mutant::AuthNotLoaded, let policy = AuthPolicy::default());
        auth.replace(policy);
        auth.publish();
        Ok(auth)
    }

    /// Replaces the policy. Other threads see it after the next `publish`.
    pub(super) fn replace(&mut self, policy: AuthPolicy) {
        // Tokens survive a snapshot, unless the entries that it replaces would have invalidated them.
        for name in self.policy.user_names() {
            let password = |policy: &AuthPolicy| policy.user(&name).map(|user| user.record.password.clone());
            if !policy.enabled || password(&policy) != password(&self.policy) {
                self.authorizer.invalidate_tokens_of(&name);
            }
        }
        self.policy = Arc::new(policy.after(&self.policy));
        self.changed = true;
    }

    pub(super) fn is_on(&self) -> bool {
        self.policy.enabled
    }

    /// Publishes the policy. Call it before publishing the writes made under it. Returns true if open streams must be
    /// authorized again.
    pub(super) fn publish(&mut self) -> bool {
        std::mem::take(&mut self.changed) && self.authorizer.publish(Arc::clone(&self.policy))
    }

    /// Authorizes the user who proposed an entry. `raw_entry` is the entry with its header, or `None` if authentication is
    /// disabled.
    pub(super) fn authorize(
        &self,
        raw_entry: Option<&[u8]>,
        access: Access<'_>,
        contents: Contents<'_>,
    ) -> Result<(), Failure> {
        let Some(raw_entry) = raw_entry else { return Ok(()) };
        let header = Proposal::header(raw_entry).map_err(|_| undecodable())?;
        auth::authorize(&self.policy, header, access, contents)
    }

    pub(super) fn execute(
        &mut self,
        store: &mut Store,
        entry: Entry<'_>,
        writer: &mut ResponseWriter<'_>,
    ) -> Result<ApplyResult, Failure> {
        let Entry { index, raw_entry, operation, body, ticket, is_new } = entry;
        let header = Some(writer.header(store.revision()));
        // These requests change no users or roles, and do not need the root role.
        match operation {
            Operation::Authenticate => {
                let token = self.authenticate(index, &decode(body)?, ticket, is_new)?;
                return Ok(writer.message(&AuthenticateResponse { header, token }));
            }
            Operation::AuthStatus => {
                let (enabled, auth_revision) = (self.policy.enabled, self.policy.revision);
                return Ok(writer.message(&AuthStatusResponse { header, enabled, auth_revision }));
            }
            Operation::AuthUserGet => {
                let AuthUserGetRequest { name } = decode(body)?;
                self.authorize(raw_entry, Access::User(&name), store.contents())?;
                let user = self.policy.user(&name).ok_or(grpc::USER_NOT_FOUND)?;
                return Ok(writer.message(&AuthUserGetResponse { header, roles: user.record.roles.clone() }));
            }
            Operation::AuthRoleGet => {
                let AuthRoleGetRequest { role } = decode(body)?;
                self.authorize(raw_entry, Access::Role(&role), store.contents())?;
                let perm = self.policy.permissions(&role).ok_or(grpc::ROLE_NOT_FOUND)?;
                return Ok(writer.message(&AuthRoleGetResponse { header, perm }));
            }
            _ => self.authorize(raw_entry, Access::Admin, store.contents())?,
        }
        match operation {
            Operation::AuthUserList => {
                return Ok(writer.message(&AuthUserListResponse { header, users: self.policy.user_names() }));
            }
            Operation::AuthRoleList => {
                return Ok(writer.message(&AuthRoleListResponse { header, roles: self.policy.role_names() }));
            }
            _ => {}
        }
        self.changed = true;
        let log = is_new.then(|| AuthLog::before(&self.policy, operation, body.clone(), raw_entry));
        let mut change = Change { policy: Arc::make_mut(&mut self.policy), store };
        let result = match operation {
            Operation::AuthEnable => {
                change.enable()?;
                writer.message(&AuthEnableResponse { header })
            }
            Operation::AuthDisable => {
                if change.disable()? {
                    self.authorizer.invalidate_all_tokens();
                }
                writer.message(&AuthDisableResponse { header })
            }
            Operation::AuthUserAdd => {
                change.add_user(decode(body)?)?;
                writer.message(&AuthUserAddResponse { header })
            }
            Operation::AuthUserDelete => {
                let AuthUserDeleteRequest { name } = decode(body)?;
                change.delete_user(&name)?;
                self.authorizer.invalidate_tokens_of(&name);
                writer.message(&AuthUserDeleteResponse { header })
            }
            Operation::AuthUserChangePassword => {
                let request = decode::<AuthUserChangePasswordRequest>(body)?;
                change.change_password(&request)?;
                self.authorizer.invalidate_tokens_of(&request.name);
                writer.message(&AuthUserChangePasswordResponse { header })
            }
            Operation::AuthUserGrantRole => {
                let AuthUserGrantRoleRequest { user, role } = decode(body)?;
                change.grant_role(&user, &role)?;
                writer.message(&AuthUserGrantRoleResponse { header })
            }
            Operation::AuthUserRevokeRole => {
                let AuthUserRevokeRoleRequest { name, role } = decode(body)?;
                change.revoke_role(&name, &role)?;
                writer.message(&AuthUserRevokeRoleResponse { header })
            }
            Operation::AuthRoleAdd => {
                let AuthRoleAddRequest { name } = decode(body)?;
                change.add_role(&name)?;
                writer.message(&AuthRoleAddResponse { header })
            }
            Operation::AuthRoleDelete => {
                let AuthRoleDeleteRequest { role } = decode(body)?;
                change.delete_role(&role)?;
                writer.message(&AuthRoleDeleteResponse { header })
            }
            Operation::AuthRoleGrantPermission => {
                change.grant_permission(decode(body)?)?;
                writer.message(&AuthRoleGrantPermissionResponse { header })
            }
            Operation::AuthRoleRevokePermission => {
                let request = decode::<AuthRoleRevokePermissionRequest>(body)?;
                change.revoke_permission(&request)?;
                writer.message(&AuthRoleRevokePermissionResponse { header })
            }
            _ => return Err(undecodable().into()),
        };
        log.inspect(|log| log.applied(&self.policy));
        Ok(result)
    }

    /// Assigns a token on every member. The password was verified before the login was proposed.
    fn authenticate(
        &self,
        index: u64,
        request: &InternalAuthenticateRequest,
        ticket: Option<Ticket>,
        is_new: bool,
    ) -> Result<String, Status> {
        if !self.policy.enabled {
            return Err(grpc::AUTH_NOT_ENABLED);
        }
        let user = self.policy.user(&request.name).filter(|user| !user.has_no_password());
        let user = user.ok_or(grpc::AUTH_FAILED)?;
        if let Some(Ticket::Login { password, .. }) = ticket
            && password != user.password_id()
        {
            // The password has changed since it was verified.
            return Err(grpc::AUTH_OLD_REVISION);
        }
        Ok(match is_new {
            // etcd numbers a token with the index applied before its entry, and all members must assign the same token.
            true => self.authorizer.assign(&request.simple_token, index - 1, &request.name),
            false => String::new(),
        })
    }
}

pub(super) fn is_auth_operation(operation: Operation) -> bool {
    (Operation::AuthEnable as u32..Operation::ClusterVersionSet as u32).contains(&(operation as u32))
}

#[cfg(test)]
mod tests {
    use api::authpb::Permission;
    use front::grpc::USER_EMPTY;
    use prost::Message;

    use super::*;
    use crate::apply::rig::Rig;
    use crate::apply::tests::put;
    use crate::kv::Header;

    /// Applies an entry that a user proposed at an auth revision, and returns its result.
    fn by(
        rig: &mut Rig,
        name: &str,
        revision: u64,
        operation: Operation,
        request: &impl Message,
    ) -> Result<Bytes, Status> {
        let who = Header { id: 0, username: name, auth_revision: revision };
        let call = rig.call();
        rig.apply_by(who, operation, &request.encode_to_vec(), Some(Ticket::Call(call)));
        rig.end_batch().pop().expect("a response").1
    }

    fn role_of(user: &str, role: &str) -> AuthUserGrantRoleRequest {
        AuthUserGrantRoleRequest { user: user.into(), role: role.into() }
    }

    /// Users root and alice, who may write `a`. Authentication is enabled, at auth revision 7.
    fn rig() -> Rig {
        let mut rig = Rig::new();
        for name in ["root", "alice"] {
            let request = AuthUserAddRequest { name: name.into(), ..AuthUserAddRequest::default() };
            rig.done::<AuthUserAddResponse>(Operation::AuthUserAdd, &request);
        }
        rig.done::<AuthRoleAddResponse>(Operation::AuthRoleAdd, &AuthRoleAddRequest { name: "w".into() });
        let perm = Some(Permission { perm_type: 1, key: "a".into(), range_end: Bytes::new() });
        let granted = AuthRoleGrantPermissionRequest { name: "w".into(), perm };
        rig.done::<AuthRoleGrantPermissionResponse>(Operation::AuthRoleGrantPermission, &granted);
        for (user, role) in [("root", "root"), ("alice", "w"), ("alice", "w")] {
            rig.done::<AuthUserGrantRoleResponse>(Operation::AuthUserGrantRole, &role_of(user, role));
        }
        rig.done::<AuthEnableResponse>(Operation::AuthEnable, &AuthEnableRequest {});
        assert_eq!(rig.rights.policy().revision, 7);
        rig
    }

    #[test]
    fn a_snapshot_invalidates_only_tokens_of_changed_users() {
        let (own, mut ahead) = (rig(), rig());
        by(&mut ahead, "root", 7, Operation::AuthUserDelete, &AuthUserDeleteRequest { name: "alice".into() })
            .unwrap();
        let mut auth = AuthApplier::new(own.machine.store(), Arc::clone(&own.rights)).unwrap();
        let tokens = [(1, "root"), (2, "alice")]
            .map(|(index, user)| own.rights.assign("abcdefghijklmnop", index, user));
        auth.replace(AuthPolicy::load(ahead.view().contents()).unwrap());
        let is_valid = tokens.map(|token| {
            let metadata = grpc::Metadata::with_token(token.parse().unwrap());
            let credentials =
                auth::Credentials::new(&metadata, None, front::loops::LoopId(0), own.lessor.now());
            own.rights.admit(credentials, Access::Identity, &own.machine.store().reader()).is_ok()
        });
        assert_eq!(is_valid, [true, false]);
    }

    /// The policy changes between the admission of a request and its apply.
    #[test]
    fn s07_apply_rechecks_permissions() {
        let mut rig = rig();
        let put = put("a", "1");
        by(&mut rig, "alice", 7, Operation::Put, &put).unwrap();
        let before = rig.view().revision();
        let revoked = AuthUserRevokeRoleRequest { name: "alice".into(), role: "w".into() };
        by(&mut rig, "root", 7, Operation::AuthUserRevokeRole, &revoked).unwrap();
        let txn = TxnRequest {
            success: vec![RequestOp { request: Some(request_op::Request::RequestPut(put.clone())) }],
            ..TxnRequest::default()
        };
        let delete = DeleteRangeRequest { key: "a".into(), ..DeleteRangeRequest::default() };
        for (name, revision, expected) in [
            ("alice", 7, grpc::AUTH_OLD_REVISION),
            ("alice", 8, grpc::PERMISSION_DENIED),
            ("nobody", 8, grpc::PERMISSION_DENIED),
            ("", 0, USER_EMPTY),
        ] {
            let expected = Err(expected);
            assert_eq!(by(&mut rig, name, revision, Operation::Put, &put), expected, "{name} {revision}");
            assert_eq!(by(&mut rig, name, revision, Operation::Txn, &txn), expected, "{name} {revision}");
            assert_eq!(by(&mut rig, name, revision, Operation::DeleteRange, &delete), expected);
        }
        assert_eq!(rig.view().revision(), before, "nothing was written");
        // The root role is checked against the current policy, at any auth revision.
        by(&mut rig, "root", 3, Operation::AuthUserGrantRole, &role_of("alice", "w")).unwrap();
        by(&mut rig, "alice", 9, Operation::Put, &put).unwrap();
    }

    /// Changes of users and roles are authorized again too. Compactions and alarms are not, as in etcd: all members
    /// must apply the same entries.
    #[test]
    fn s07_a_former_root_cannot_change_the_policy() {
        let mut rig = rig();
        by(&mut rig, "root", 7, Operation::Put, &put("a", "1")).unwrap();
        let of_root = AuthUserRevokeRoleRequest { name: "alice".into(), role: "root".into() };
        by(&mut rig, "root", 7, Operation::AuthUserGrantRole, &role_of("alice", "root")).unwrap();
        by(&mut rig, "root", 8, Operation::AuthUserRevokeRole, &of_root).unwrap();
        // Alice had the root role when these were admitted.
        let disable = by(&mut rig, "alice", 8, Operation::AuthDisable, &AuthDisableRequest {});
        assert_eq!(disable, Err(grpc::PERMISSION_DENIED));
        by(&mut rig, "", 0, Operation::LeaseGrant, &LeaseGrantRequest { id: 7, ttl: 60 }).unwrap();
        let compaction = CompactionRequest { revision: 2, physical: false };
        by(&mut rig, "", 0, Operation::Compaction, &compaction).unwrap();
        let active = AlarmRequest { action: 1, member_id: 5, alarm: 1 };
        by(&mut rig, "alice", 8, Operation::Alarm, &active).unwrap();
    }

    #[test]
    fn the_policy_survives_a_restart() {
        let long = "n".repeat(5000);
        let mut rig = rig();
        let add = AuthUserAddRequest { name: long.clone(), ..AuthUserAddRequest::default() };
        by(&mut rig, "root", 7, Operation::AuthUserAdd, &add).unwrap();
        let too_long = AuthUserAddRequest { name: "n".repeat(40_000), ..AuthUserAddRequest::default() };
        let rejected = by(&mut rig, "root", 7, Operation::AuthUserAdd, &too_long);
        assert_eq!(rejected, Err(grpc::REQUEST_TOO_LARGE));
        rig.maintain_until(|rig| {
            rig.pass(crate::maintenance::CheckpointPolicy::default().interval);
            rig.machine.store().is_checkpointed()
        });
        let mut rig = rig.reopen();
        let policy = rig.rights.policy();
        assert_eq!((policy.enabled, policy.revision), (true, 8));
        assert_eq!(policy.user_names(), ["alice", &long, "root"]);
        by(&mut rig, "alice", 8, Operation::Put, &put("a", "")).unwrap();
        assert_eq!(by(&mut rig, "alice", 8, Operation::Put, &put("b", "")), Err(grpc::PERMISSION_DENIED));
        let delete = AuthUserDeleteRequest { name: long };
        by(&mut rig, "root", 8, Operation::AuthUserDelete, &delete).unwrap();
        assert_eq!(rig.rights.policy().user_names(), ["alice", "root"]);
    }

    /// Two members that apply the same entries assign the same token and store the same bytes.
    #[test]
    fn every_member_assigns_the_same_token() {
        let login = InternalAuthenticateRequest {
            name: "alice".into(),
            simple_token: "abcdefghijklmnop".into(),
            ..InternalAuthenticateRequest::default()
        };
        let tokens = [rig(), rig()].map(|mut rig| {
            let response = by(&mut rig, "", 0, Operation::Authenticate, &login).unwrap();
            let token = AuthenticateResponse::decode(response).unwrap().token;
            (token, rig.at.index, rig.view().hash_all().unwrap())
        });
        assert_eq!(tokens[0], tokens[1]);
        assert_eq!(tokens[0].0, format!("abcdefghijklmnop.{}", tokens[0].1 - 1));
    }
}
