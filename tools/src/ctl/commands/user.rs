//! The `user` commands.

use api::authpb::UserAddOptions;
use api::etcdserverpb as pb;
use api::etcdserverpb::auth_client::AuthClient;

use super::super::password;
use super::auth::{auth_deadline, call_auth, name};
use super::role;
use crate::cli::{Action, Command, Exit, Flag, Group, Invocation, Kind, Mode, write_out};
use crate::ctl::client::{Deadline, Retry};
use crate::ctl::print::{Access, Format, Output};
use crate::ctl::session::Session;

pub(super) static USER: Command = overview!(
    "user",
    "User related commands",
    Group::Authentication,
    &[&ADD, &DELETE, &GET, &LIST, &PASSWD, &GRANT_ROLE, &REVOKE_ROLE]
);

static ADD: Command = Command {
    usage: "add <user name or user:password> [options]",
    short: "Adds a new user",
    flags: &[
        Flag::new(
            "interactive",
            Kind::Bool(true),
            "Read password from stdin instead of interactive terminal",
        ),
        Flag::new("new-user-password", Kind::Text(""), "Supply password from the command line flag"),
        Flag::new("no-password", Kind::Bool(false), "Create a user without password (CN based auth only)"),
    ],
    action: Action::Run(add),
    ..Command::EMPTY
};

static DELETE: Command = Command::new("delete <user name>", "Deletes a user", delete);

static GET: Command = Command {
    usage: "get <user name> [options]",
    short: "Gets detailed information of a user",
    flags: &[Flag::new("detail", Kind::Bool(false), "Show permissions of roles granted to the user")],
    action: Action::Run(get),
    ..Command::EMPTY
};

static LIST: Command = Command::new("list", "Lists all users", list);

static PASSWD: Command = Command {
    usage: "passwd <user name> [options]",
    short: "Changes password of user",
    flags: &[Flag::new(
        "interactive",
        Kind::Bool(true),
        "If true, read password from stdin instead of interactive terminal",
    )],
    action: Action::Run(passwd),
    ..Command::EMPTY
};

static GRANT_ROLE: Command =
    Command::new("grant-role <user name> <role name>", "Grants a role to a user", grant);

static REVOKE_ROLE: Command =
    Command::new("revoke-role <user name> <role name>", "Revokes a role from a user", revoke);

fn add(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let user = single_name(&invocation, "user add command requires user name as its argument")?;
    let (mode, flags) = (invocation.mode(), &invocation.flags);
    let no_password = flags.bool("no-password");
    let (user, password) = match (flags.text("new-user-password"), user.split_once(':')) {
        _ if no_password => (user, String::new()),
        ("", Some(("", _))) => return Err(Exit::bad_args("empty user name is not allowed")),
        ("", Some((user, password))) => (user.to_owned(), password::not_empty(password.to_owned(), mode)?),
        ("", None) => {
            let password = new_password(&invocation, &user)?;
            (user, password)
        }
        (password, _) => (user, password.to_owned()),
    };
    let session = Session::open(&mut invocation)?;
    let request = pb::AuthUserAddRequest {
        name: user.clone(),
        password,
        options: Some(UserAddOptions { no_password }),
        ..Default::default()
    };
    let response = call_auth(&session, Retry::No, request, AuthClient::user_add)?;
    print_changed(&session, format!("User {user} created"), response.header)
}

fn delete(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let name = single_name(&invocation, "user delete command requires user name as its argument")?;
    let session = Session::open(&mut invocation)?;
    let request = pb::AuthUserDeleteRequest { name: name.clone() };
    let response = call_auth(&session, Retry::No, request, AuthClient::user_delete)?;
    print_changed(&session, format!("User {name} deleted"), response.header)
}

fn get(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let name = single_name(&invocation, "user get command requires user name as its argument")?;
    let session = Session::open(&mut invocation)?;
    let request = pb::AuthUserGetRequest { name: name.clone() };
    let response = call_auth(&session, Retry::Yes, request, AuthClient::user_get)?;
    if !invocation.flags.bool("detail") {
        return session.print(&Output::Access(Access::User { name, response }));
    }
    // etcdctl also mixes these text lines into JSON and other machine-readable output.
    let is_text = session.style.format == Format::Simple || session.style.mode == Mode::Etcd;
    if is_text {
        write_out(format!("User: {name}\n").as_bytes());
    }
    for role in response.roles {
        if is_text {
            write_out(b"\n");
        }
        role::show(&session, role)?;
    }
    Ok(())
}

fn list(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    invocation.reject_arguments("user list command requires no arguments")?;
    let session = Session::open(&mut invocation)?;
    let request = pb::AuthUserListRequest {};
    let response = call_auth(&session, Retry::Yes, request, AuthClient::user_list)?;
    session.print(&Output::Access(Access::Users(response)))
}

fn passwd(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let name = single_name(&invocation, "user passwd command requires user name as its argument")?;
    let password = new_password(&invocation, &name)?;
    let session = Session::open(&mut invocation)?;
    let request = pb::AuthUserChangePasswordRequest { name, password, ..Default::default() };
    let response = call_auth(&session, Retry::No, request, AuthClient::user_change_password)?;
    print_changed(&session, "Password updated".to_owned(), response.header)
}

fn grant(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let [user, role] =
        two_names(&invocation, "user grant command requires user name and role name as its argument")?;
    let session = Session::open(&mut invocation)?;
    let header = grant_role(&session, auth_deadline(&session), &user, &role)?;
    print_changed(&session, format!("Role {role} is granted to user {user}"), header)
}

pub(super) fn grant_role(
    session: &Session,
    deadline: Deadline,
    user: &str,
    role: &str,
) -> Result<Option<pb::ResponseHeader>, Exit> {
    let request = pb::AuthUserGrantRoleRequest { user: user.to_owned(), role: role.to_owned() };
    Ok(session.run(session.client.unary(Retry::No, deadline, AuthClient::user_grant_role, &request))?.header)
}

fn revoke(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let [name, role] =
        two_names(&invocation, "user revoke-role requires user name and role name as its argument")?;
    let session = Session::open(&mut invocation)?;
    let request = pb::AuthUserRevokeRoleRequest { name: name.clone(), role: role.clone() };
    let response = call_auth(&session, Retry::No, request, AuthClient::user_revoke_role)?;
    print_changed(&session, format!("Role {role} is revoked from user {name}"), response.header)
}

/// Prompts twice, or reads the password from stdin.
fn new_password(invocation: &Invocation<'_>, user: &str) -> Result<String, Exit> {
    let mode = invocation.mode();
    if !invocation.flags.bool("interactive") {
        return password::from_stdin(mode);
    }
    let first = password::prompt(&format!("Password of {user}: "), mode)?;
    if first.is_empty() {
        return Err(Exit::bad_args("empty password"));
    }
    let again = format!("Type password of {user} again for confirmation: ");
    if password::prompt(&again, mode)? != first {
        return Err(Exit::bad_args("given passwords are different"));
    }
    Ok(first)
}

pub(super) fn print_changed(
    session: &Session,
    message: String,
    header: Option<pb::ResponseHeader>,
) -> Result<(), Exit> {
    session.print(&Output::Access(Access::Changed { message: message.into_bytes(), header }))
}

/// Requires exactly one argument, a user or role name.
pub(super) fn single_name(invocation: &Invocation<'_>, usage_error: &str) -> Result<String, Exit> {
    match invocation.args.as_slice() {
        [one] => name(one, invocation.mode()),
        _ => Err(Exit::bad_args(usage_error)),
    }
}

fn two_names(invocation: &Invocation<'_>, usage_error: &str) -> Result<[String; 2], Exit> {
    match invocation.args.as_slice() {
        [user, role] => Ok([name(user, invocation.mode())?, name(role, invocation.mode())?]),
        _ => Err(Exit::bad_args(usage_error)),
    }
}
