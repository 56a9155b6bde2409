//! The Auth service. As in etcd, every request goes through the log. Passwords never do: they are hashed first.

use std::net::IpAddr;
use std::sync::Arc;

use api::etcdserverpb::*;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::BytesMut;
use front::grpc::{self, Call, Frame, Outcome, Status};
use prost::Message;
use replication::ReadGate;

use super::admission::Admitted;
use crate::apply::{Ticket, Waiter};
use crate::auth::{Caller, LoginDecision, LoginRequest, LoginWaiter, check_password};
use crate::kv::Operation;
use crate::member::{Member, read_rejection};

/// A shorter password is accepted, as in etcd, but logs a warning.
const ADVISED_PASSWORD_CHARS: usize = 8;

/// Defines handlers that propose the request unchanged.
macro_rules! proposed {
    ($($handler:ident $request:ident $operation:ident;)*) => {
        impl Member {
            $(pub(crate) fn $handler(self: &Arc<Self>, call: Call<'_>, admitted: Admitted<$request>) -> Outcome {
                self.propose(call, &admitted.caller, Operation::$operation, &admitted.request.encode_to_vec())
            })*
        }
    };
}

proposed! {
    auth_enable AuthEnableRequest AuthEnable;
    auth_disable AuthDisableRequest AuthDisable;
    auth_status AuthStatusRequest AuthStatus;
    user_get AuthUserGetRequest AuthUserGet;
    user_list AuthUserListRequest AuthUserList;
    user_delete AuthUserDeleteRequest AuthUserDelete;
    user_grant_role AuthUserGrantRoleRequest AuthUserGrantRole;
    user_revoke_role AuthUserRevokeRoleRequest AuthUserRevokeRole;
    role_add AuthRoleAddRequest AuthRoleAdd;
    role_get AuthRoleGetRequest AuthRoleGet;
    role_list AuthRoleListRequest AuthRoleList;
    role_delete AuthRoleDeleteRequest AuthRoleDelete;
    role_grant_permission AuthRoleGrantPermissionRequest AuthRoleGrantPermission;
    role_revoke_permission AuthRoleRevokePermissionRequest AuthRoleRevokePermission;
}

/// etcd hashes the password before it authorizes the caller.
pub(super) fn check_user_add(request: &AuthUserAddRequest) -> Result<(), Status> {
    crate::auth::check_name(&request.name)?;
    match request.options {
        Some(options) if options.no_password => Ok(()),
        _ => check_password(&request.password),
    }
}

pub(super) fn check_password_change(request: &AuthUserChangePasswordRequest) -> Result<(), Status> {
    check_password(&request.password)
}

impl Member {
    pub(crate) fn user_add(
        self: &Arc<Self>,
        call: Call<'_>,
        admitted: Admitted<AuthUserAddRequest>,
    ) -> Outcome {
        let Admitted { mut request, caller, .. } = admitted;
        let password = std::mem::take(&mut request.password);
        request.hashed_password.clear();
        if request.options.is_some_and(|options| options.no_password) {
            return self.propose(call, &caller, Operation::AuthUserAdd, &request.encode_to_vec());
        }
        self.propose_hashed(call, caller, Operation::AuthUserAdd, password, move |hashed_password| {
            AuthUserAddRequest { hashed_password, ..request }.encode_to_vec()
        })
    }

    pub(crate) fn user_change_password(
        self: &Arc<Self>,
        call: Call<'_>,
        admitted: Admitted<AuthUserChangePasswordRequest>,
    ) -> Outcome {
        let Admitted { mut request, caller, .. } = admitted;
        let password = std::mem::take(&mut request.password);
        let operation = Operation::AuthUserChangePassword;
        if password.is_empty() {
            return self.propose(call, &caller, operation, &request.encode_to_vec());
        }
        self.propose_hashed(call, caller, operation, password, move |hashed_password| {
            AuthUserChangePasswordRequest { hashed_password, ..request }.encode_to_vec()
        })
    }

    /// Hashes the password on a password thread, then proposes what `request` builds from the hash.
    fn propose_hashed(
        self: &Arc<Self>,
        call: Call<'_>,
        caller: Caller,
        operation: Operation,
        password: String,
        request: impl FnOnce(String) -> Vec<u8> + Send + 'static,
    ) -> Outcome {
        let waiter = Waiter { ticket: Ticket::Call(call.id), kind: operation.kind(), since: call.now };
        if password.chars().count() < ADVISED_PASSWORD_CHARS {
            tracing::warn!("a new password has fewer than {ADVISED_PASSWORD_CHARS} characters");
        }
        let taken = self.run_on_password_thread(call.id, move |member| {
            let request = request(STANDARD.encode(member.rights.passwords.hash(&password)?));
            Ok(move |member: &Arc<Member>| member.propose_deferred(waiter, &caller, operation, &request))
        });
        match taken {
            true => Outcome::Pending(self.request_timeout()),
            false => grpc::REQUEST_TOO_MANY_REQUESTS.into(),
        }
    }

    /// Waits for a read index so that the policy is current, then verifies the password on a password thread.
    pub(crate) fn authenticate(
        self: &Arc<Self>,
        call: Call<'_>,
        admitted: Admitted<AuthenticateRequest>,
    ) -> Outcome {
        let (waiting, from) = (LoginWaiter { call: call.id, since: call.now }, call.address);
        let request = admitted.request;
        match self.reads.read_index() {
            ReadGate::Now => match self.log_in(waiting, &request, from) {
                Ok(()) => Outcome::Pending(self.request_timeout()),
                Err(status) => status.into(),
            },
            ReadGate::Wait(waiter) => {
                let member = Arc::clone(self);
                waiter.then(move |read_index| {
                    let read_index = read_index.map_err(read_rejection);
                    member.resume_on_loop(waiting.call, move |member| {
                        if let Err(status) = read_index.and_then(|_| member.log_in(waiting, &request, from)) {
                            member.completions.complete(waiting.call, Err(status));
                        }
                    });
                });
                Outcome::Pending(self.request_timeout())
            }
        }
    }

    fn log_in(
        self: &Arc<Self>,
        waiting: LoginWaiter,
        request: &AuthenticateRequest,
        from: Option<IpAddr>,
    ) -> Result<(), Status> {
        let (policy, passwords) = (self.rights.policy(), &self.rights.passwords);
        if !policy.enabled {
            return Err(grpc::AUTH_NOT_ENABLED);
        }
        let login = passwords.login(&policy, &request.name, &request.password, from);
        passwords.reject_repeated_failure(&login)?;
        if passwords.is_cached(&login) {
            self.issue_token(waiting, &login);
            return Ok(());
        }
        match passwords.begin(&login, waiting) {
            LoginDecision::First => {}
            LoginDecision::Joined => return Ok(()),
            LoginDecision::Rejected => return Err(grpc::REQUEST_TOO_MANY_REQUESTS),
        }
        let (member, login) = (Arc::clone(self), Arc::new(login));
        let queued = Arc::clone(&login);
        if !passwords.run(move || member.verify_password(queued)) {
            for LoginWaiter { call, .. } in passwords.abandon(&login) {
                self.completions.complete(call, Err(grpc::REQUEST_TOO_MANY_REQUESTS));
            }
        }
        Ok(())
    }

    /// Runs on a password thread.
    fn verify_password(self: &Arc<Self>, login: Arc<LoginRequest>) {
        let (result, all) = self.rights.passwords.verify(&login);
        for waiting in all {
            let login = Arc::clone(&login);
            match &result {
                // Sign here, so that the caller does not queue for a second thread.
                Ok(()) if self.rights.token_prefix().is_none() => {
                    let response = self.signed_token(login.name(), login.password_id());
                    self.completions.complete(waiting.call, response);
                }
                Ok(()) => {
                    self.resume_on_loop(waiting.call, move |member| member.issue_token(waiting, &login))
                }
                Err(status) => self.completions.complete(waiting.call, Err(status.clone())),
            }
        }
    }

    /// Issues a token for a verified password. A simple token goes through the log to reach all members; a JWT is
    /// signed locally.
    fn issue_token(self: &Arc<Self>, waiting: LoginWaiter, login: &LoginRequest) {
        let LoginWaiter { call, since } = waiting;
        let (name, password) = (Arc::clone(login.name()), login.password_id());
        let Some(simple_token) = self.rights.token_prefix() else {
            let member = Arc::clone(self);
            let sign = move || member.completions.complete(call, member.signed_token(&name, password));
            if !self.rights.passwords.run_signing(sign) {
                self.completions.complete(call, Err(grpc::REQUEST_TOO_MANY_REQUESTS));
            }
            return;
        };
        let operation = Operation::Authenticate;
        let waiter = Waiter { ticket: Ticket::Login { call, password }, kind: operation.kind(), since };
        let request =
            InternalAuthenticateRequest { name: name.to_string(), simple_token, ..Default::default() };
        self.propose_deferred(waiter, &Caller::default(), operation, &request.encode_to_vec());
    }

    /// Signs a token at the current auth revision, unless the password changed after it was verified.
    fn signed_token(&self, name: &str, password: u64) -> Result<Frame, Status> {
        let policy = self.rights.policy();
        if policy.user(name).is_none_or(|user| user.password_id() != password) {
            return Err(grpc::AUTH_OLD_REVISION);
        }
        let token = self.rights.sign(name, policy.revision)?;
        let response = AuthenticateResponse { header: Some(self.header_now()), token };
        Ok(Frame::encode(&response, &mut BytesMut::new()))
    }
}
