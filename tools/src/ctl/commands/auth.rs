//! The `auth` commands, and the calls shared with `user` and `role`.

use api::etcdserverpb::auth_client::AuthClient;
use api::etcdserverpb::{self as pb, ResponseHeader};
use base::text::quote;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use crate::cli::{Command, Exit, Invocation, Mode, write_out};
use crate::ctl::client::Retry;
use crate::ctl::print::{Access, Output};
use crate::ctl::session::Session;

pub(super) static AUTH: Command =
    overview!("auth", "Enable or disable authentication", &[&ENABLE, &DISABLE, &STATUS]);

static ENABLE: Command = Command::new("enable", "Enables authentication", enable);

static DISABLE: Command = Command::new("disable", "Disables authentication", disable);

static STATUS: Command = Command::new("status", "Returns authentication status", status);

const ROLE_EXISTS: &str = "etcdserver: role name already exists";

fn enable(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    invocation.reject_arguments("auth enable command does not accept any arguments")?;
    let session = Session::open(&mut invocation)?;
    let deadline = session.deadline();
    let request = pb::AuthEnableRequest {};
    let enable = || session.run(session.client.unary(Retry::No, deadline, AuthClient::auth_enable, &request));
    // The root user must exist already. The root role is created here.
    if let Err(failure) = enable() {
        if !failure.has_message("etcdserver: root user does not have root role") {
            return Err(failure.into());
        }
        let (client, root) = (&session.client, || "root".to_owned());
        let add = pb::AuthRoleAddRequest { name: root() };
        match session.run(client.unary(Retry::No, deadline, AuthClient::role_add, &add)) {
            // The role exists but is not granted yet. etcdctl fails in this case.
            Err(failure) if session.style.mode == Mode::Native && failure.has_message(ROLE_EXISTS) => {}
            added => _ = added?,
        }
        let grant = pb::AuthUserGrantRoleRequest { user: root(), role: root() };
        session.run(client.unary(Retry::No, deadline, AuthClient::user_grant_role, &grant))?;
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
    let response = session.unary(Retry::Yes, AuthClient::auth_status, &pb::AuthStatusRequest {})?;
    session.print(&Output::Access(Access::Status(response)))
}

/// Sends a request about users or roles. etcdctl has no deadline for those.
pub(super) fn call_auth<M: Clone, T>(
    session: &Session,
    retry: Retry,
    request: M,
    send: impl AsyncFn(&mut AuthClient<Channel>, Request<M>) -> Result<Response<T>, Status>,
) -> Result<T, Exit> {
    let deadline = session.deadline().filter(|_| session.style.mode == Mode::Native);
    Ok(session.run(session.client.unary(retry, deadline, send, &request))?)
}

pub(super) fn print_changed(
    session: &Session,
    line: String,
    header: Option<ResponseHeader>,
) -> Result<(), Exit> {
    session.print(&Output::Access(Access::Changed { message: line.into_bytes(), header }))
}

/// Requires exactly `N` arguments, which are names of users or roles.
pub(super) fn names<const N: usize>(invocation: &Invocation<'_>, message: &str) -> Result<[String; N], Exit> {
    let arguments = invocation.arguments::<N>(message)?;
    let names = arguments.iter().map(|one| name(one, invocation.mode())).collect::<Result<Vec<_>, _>>()?;
    Ok(names.try_into().expect("each argument gives one name"))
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
