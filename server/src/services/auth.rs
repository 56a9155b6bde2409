//! The Auth service. As in etcd, every request goes through the log. Passwords never do: they are hashed first.

use std::net::IpAddr;
use std::sync::Arc;

use api::etcdserverpb::*;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::BytesMut;
use net::front::grpc::{self, Call, Frame, Outcome, Status};
use prost::Message;
use replication::ReadGate;
use state::kv::Operation;

use super::admission::Admitted;
use crate::Member;
use crate::apply::{Ticket, Waiter};
use crate::auth::{Caller, LoginDecision, LoginRequest, LoginWaiter, check_password};
use crate::member::read_rejection;

/// A shorter password is accepted, as in etcd, but logs a warning.
const ADVISED_PASSWORD_CHARS: usize = 8;

/// Defines handlers that propose the request unchanged.
macro_rules! proposed {
    ($($handler:ident $request:ident $operation:ident;)*) => {
        $(pub(super) fn $handler(member: &Arc<Member>, call: Call<'_>, admitted: Admitted<$request>) -> Outcome {
            member.propose(call, &admitted.caller, Operation::$operation, &admitted.request.encode_to_vec())
        })*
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
    state::auth::check_name(&request.name)?;
    match request.options {
        Some(options) if options.no_password => Ok(()),
        _ => check_password(&request.password),
    }
}

pub(super) fn check_password_change(request: &AuthUserChangePasswordRequest) -> Result<(), Status> {
    check_password(&request.password)
}

pub(super) fn user_add(
    member: &Arc<Member>,
    call: Call<'_>,
    admitted: Admitted<AuthUserAddRequest>,
) -> Outcome {
    let Admitted { mut request, caller, .. } = admitted;
    let password = std::mem::take(&mut request.password);
    request.hashed_password.clear();
    if request.options.is_some_and(|options| options.no_password) {
        return member.propose(call, &caller, Operation::AuthUserAdd, &request.encode_to_vec());
    }
    propose_hashed(member, call, caller, Operation::AuthUserAdd, password, move |hashed_password| {
        AuthUserAddRequest { hashed_password, ..request }.encode_to_vec()
    })
}

pub(super) fn user_change_password(
    member: &Arc<Member>,
    call: Call<'_>,
    admitted: Admitted<AuthUserChangePasswordRequest>,
) -> Outcome {
    let Admitted { mut request, caller, .. } = admitted;
    let password = std::mem::take(&mut request.password);
    let operation = Operation::AuthUserChangePassword;
    if password.is_empty() {
        return member.propose(call, &caller, operation, &request.encode_to_vec());
    }
    propose_hashed(member, call, caller, operation, password, move |hashed_password| {
        AuthUserChangePasswordRequest { hashed_password, ..request }.encode_to_vec()
    })
}

/// Hashes the password in the queue for passwords, then proposes what `request` builds from the hash.
fn propose_hashed(
    member: &Arc<Member>,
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
    let taken = member.run_on_password_thread(call.id, move |member| {
        let request = request(STANDARD.encode(member.authorizer().passwords.hash(&password)?));
        Ok(move |member: &Arc<Member>| member.propose_deferred(waiter, &caller, operation, &request))
    });
    match taken {
        true => Outcome::Pending(member.request_timeout()),
        false => grpc::REQUEST_TOO_MANY_REQUESTS.into(),
    }
}

/// Waits for a read index so that the policy is current, then verifies the password in the queue for passwords.
pub(super) fn authenticate(
    member: &Arc<Member>,
    call: Call<'_>,
    admitted: Admitted<AuthenticateRequest>,
) -> Outcome {
    let (id, from) = (call.id, call.address);
    let waiting = LoginWaiter { cancellation: member.cancellation(id), since: call.now };
    let request = admitted.request;
    match member.reads.read_index() {
        ReadGate::Now => match log_in(member, waiting, &request, from) {
            Ok(()) => Outcome::Pending(member.request_timeout()),
            Err(status) => status.into(),
        },
        ReadGate::Wait(waiter) => {
            let owned = Arc::clone(member);
            waiter.then(move |read_index| {
                let read_index = read_index.map_err(read_rejection);
                owned.resume_on_loop(waiting.cancellation.clone(), move |member| {
                    if let Err(status) = read_index.and_then(|_| log_in(member, waiting, &request, from)) {
                        member.completions().complete(id, Err(status));
                    }
                });
            });
            Outcome::Pending(member.request_timeout())
        }
    }
}

fn log_in(
    member: &Arc<Member>,
    waiting: LoginWaiter,
    request: &AuthenticateRequest,
    from: Option<IpAddr>,
) -> Result<(), Status> {
    let policy = member.authorizer().policy();
    let passwords = &member.authorizer().passwords;
    if !policy.enabled {
        return Err(grpc::AUTH_NOT_ENABLED);
    }
    let login = passwords.login(&policy, &request.name, &request.password, from);
    passwords.reject_repeated_failure(&login)?;
    if passwords.is_cached(&login) {
        issue_token(member, waiting, &login);
        return Ok(());
    }
    match passwords.begin(&login, waiting) {
        LoginDecision::First => {}
        LoginDecision::Joined => return Ok(()),
        LoginDecision::Rejected => return Err(grpc::REQUEST_TOO_MANY_REQUESTS),
    }
    let owned = Arc::clone(member);
    let login = Arc::new(login);
    let (checker, checked) = (Arc::clone(member), Arc::clone(&login));
    let is_abandoned = move || checker.authorizer().passwords.end_if_canceled(&checked);
    let queued = Arc::clone(&login);
    if !passwords.threads.run(is_abandoned, move || verify_password(&owned, queued)) {
        for LoginWaiter { cancellation, .. } in passwords.abandon(&login) {
            member.completions().complete(cancellation.call(), Err(grpc::REQUEST_TOO_MANY_REQUESTS));
        }
    }
    Ok(())
}

/// Runs in the queue for passwords.
fn verify_password(member: &Arc<Member>, login: Arc<LoginRequest>) {
    let (result, all) = member.authorizer().passwords.verify(&login);
    for waiting in all.into_iter().filter(|waiting| !waiting.cancellation.is_canceled()) {
        let cancellation = waiting.cancellation.clone();
        let login = Arc::clone(&login);
        match &result {
            // Sign here, so that the caller does not queue for a second thread.
            Ok(()) if member.authorizer().token_prefix().is_none() => {
                let response = signed_token(member, login.name(), login.password_id());
                member.completions().complete(cancellation.call(), response);
            }
            Ok(()) => member.resume_on_loop(cancellation, move |member| issue_token(member, waiting, &login)),
            Err(status) => member.completions().complete(cancellation.call(), Err(status.clone())),
        }
    }
}

/// Issues a token for a verified password. A simple token goes through the log to reach all members; a JWT is
/// signed locally.
fn issue_token(member: &Arc<Member>, waiting: LoginWaiter, login: &LoginRequest) {
    let LoginWaiter { cancellation, since } = waiting;
    let call = cancellation.call();
    let (name, password) = (Arc::clone(login.name()), login.password_id());
    let Some(simple_token) = member.authorizer().token_prefix() else {
        let owned = Arc::clone(member);
        let sign = move || owned.completions().complete(call, signed_token(&owned, &name, password));
        if !member.authorizer().passwords.signers.run(move || cancellation.is_canceled(), sign) {
            member.completions().complete(call, Err(grpc::REQUEST_TOO_MANY_REQUESTS));
        }
        return;
    };
    let operation = Operation::Authenticate;
    let waiter = Waiter { ticket: Ticket::Login { call, password }, kind: operation.kind(), since };
    let request = InternalAuthenticateRequest { name: name.to_string(), simple_token, ..Default::default() };
    member.propose_deferred(waiter, &Caller::default(), operation, &request.encode_to_vec());
}

/// Signs a token at the current auth revision, unless the password changed after it was verified.
fn signed_token(member: &Member, name: &str, password: u64) -> Result<Frame, Status> {
    let policy = member.authorizer().policy();
    if policy.user(name).is_none_or(|user| user.password_id() != password) {
        return Err(grpc::AUTH_OLD_REVISION);
    }
    let token = member.authorizer().sign(name, policy.revision)?;
    let response = AuthenticateResponse { header: Some(member.header_now()), token };
    Ok(Frame::encode(&response, &mut BytesMut::new()))
}
