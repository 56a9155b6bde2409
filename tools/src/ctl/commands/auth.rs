//! The `auth` commands, and the calls shared with `user` and `role`.

use api::etcdserverpb as pb;
use api::etcdserverpb::auth_client::AuthClient;
use base::text::quote;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::{role, user};
use crate::cli::{Command, Exit, Group, Invocation, Mode, write_out};
use crate::ctl::client::{Deadline, Retry};
use crate::ctl::print::{Access, Output};
use crate::ctl::session::Session;

pub(super) static AUTH: Command = overview!(
    "auth",
    "Enable or disable authentication",
    Group::Authentication,
    &[&ENABLE, &DISABLE, &STATUS]
);

static ENABLE: Command = Command::new("enable", "Enables authentication", enable);

static DISABLE: Command = Command::new("disable", "Disables authentication", disable);

static STATUS: Command = Command::new("status", "Returns authentication status", status);

fn enable(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    invocation.reject_arguments("auth enable command does not accept any arguments")?;
    let session = Session::open(&mut invocation)?;
    let deadline = session.deadline();
    let request = pb::AuthEnableRequest {};
    let enable = || session.run(session.client.unary(Retry::No, deadline, AuthClient::auth_enable, &request));
    let role_exists = Exit::error("etcdserver: role name already exists");
    // The root user must exist already. The root role is created here.
    if let Err(failure) = enable().map_err(Exit::from) {
        if failure != Exit::error("etcdserver: root user does not have root role") {
            return Err(failure);
        }
        match role::add(&session, deadline, "root") {
            // The role exists but is not granted yet. etcdctl fails in this case.
            Err(exit) if session.style.mode == Mode::Native && exit == role_exists => {}
            added => drop(added?),
        }
        user::grant_role(&session, deadline, "root", "root")?;
        enable()?;
    }
    write_out(b"Authentication Enabled\n");
    Ok(())
}

fn disable(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    invocation.reject_arguments("auth disable command does not accept any arguments")?;
    let session = Session::open(&mut invocation)?;
    session.unary(Retry::No, AuthClient::auth_disable, &pb::AuthDisableRequest {})?;
    write_out(b"Authentication Disabled\n");
    Ok(())
}

fn status(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    invocation.reject_arguments("auth status command does not accept any arguments")?;
    let session = Session::open(&mut invocation)?;
    let request = pb::AuthStatusRequest {};
    let response = session.unary(Retry::Yes, AuthClient::auth_status, &request)?;
    session.print(&Output::Access(Access::Status(response)))
}

/// The deadline for user and role requests. etcdctl has none.
pub(super) fn auth_deadline(session: &Session) -> Deadline {
    match session.style.mode {
        Mode::Native => session.deadline(),
        Mode::Etcd => None,
    }
}

pub(super) fn call_auth<M: Clone, T>(
    session: &Session,
    retry: Retry,
    request: M,
    send: impl AsyncFn(&mut AuthClient<Channel>, Request<M>) -> Result<Response<T>, Status>,
) -> Result<T, Exit> {
    Ok(session.run(session.client.unary(retry, auth_deadline(session), send, &request))?)
}

/// Converts a user or role name, which the API requires to be UTF-8.
pub(super) fn name(argument: &[u8], mode: Mode) -> Result<String, Exit> {
    String::from_utf8(argument.to_vec()).map_err(|_| match mode {
        Mode::Native => Exit::bad_args(format!("the name {} is not UTF-8", quote(argument))),
        Mode::Etcd => Exit::error(NOT_UTF8),
    })
}

/// grpc-go's error for a name that is not UTF-8.
const NOT_UTF8: &str =
    "rpc error: code = Internal desc = grpc: error while marshaling: string field contains invalid UTF-8";
