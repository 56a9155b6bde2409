//! The `user` commands.

use api::authpb::UserAddOptions;
use api::etcdserverpb as pb;
use api::etcdserverpb::auth_client::AuthClient;

use super::auth::{call_auth, names, print_changed};
use super::role;
use crate::cli::{Command, Exit, Flag, Format, Invocation, Kind, Mode, switch, text_flag, write_out};
use crate::ctl::client::Retry;
use crate::ctl::password;
use crate::ctl::print::{Access, Output};
use crate::ctl::session::Session;

pub(super) static USER: Command = overview!(
    "user",
    "User related commands",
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
        text_flag("new-user-password", "Supply password from the command line flag"),
        switch("no-password", "Create a user without password (CN based auth only)"),
    ],
    ..Command::running(add)
};

static DELETE: Command = Command::new("delete <user name>", "Deletes a user", delete);

static GET: Command = Command {
    usage: "get <user name> [options]",
    short: "Gets detailed information of a user",
    flags: &[switch("detail", "Show permissions of roles granted to the user")],
    ..Command::running(get)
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
    ..Command::running(passwd)
};

static GRANT_ROLE: Command =
    Command::new("grant-role <user name> <role name>", "Grants a role to a user", grant);

static REVOKE_ROLE: Command =
    Command::new("revoke-role <user name> <role name>", "Revokes a role from a user", revoke);

fn add(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let [user] = names(&invocation, "user add command requires user name as its argument")?;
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
    let [name] = names(&invocation, "user delete command requires user name as its argument")?;
    let session = Session::open(&mut invocation)?;
    let request = pb::AuthUserDeleteRequest { name: name.clone() };
    let response = call_auth(&session, Retry::No, request, AuthClient::user_delete)?;
    print_changed(&session, format!("User {name} deleted"), response.header)
}

fn get(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let [name] = names(&invocation, "user get command requires user name as its argument")?;
    let session = Session::open(&mut invocation)?;
    let request = pb::AuthUserGetRequest { name: name.clone() };
    let response = call_auth(&session, Retry::Yes, request, AuthClient::user_get)?;
    if !invocation.flags.bool("detail") {
        return session.print(&Output::Access(Access::User { name, response }));
    }
    // etcdctl also mixes these text lines into JSON and other machine-readable output.
    let is_text = session.style.format == Format::Simple || session.style.mode == Mode::Etcd;
    if is_text {
        write_out(format!("User: {name}\n"));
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
    let [name] = names(&invocation, "user passwd command requires user name as its argument")?;
    let password = new_password(&invocation, &name)?;
    let session = Session::open(&mut invocation)?;
    let request = pb::AuthUserChangePasswordRequest { name, password, ..Default::default() };
    let response = call_auth(&session, Retry::No, request, AuthClient::user_change_password)?;
    print_changed(&session, "Password updated".to_owned(), response.header)
}

fn grant(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let [user, role] =
        names(&invocation, "user grant command requires user name and role name as its argument")?;
    let session = Session::open(&mut invocation)?;
    let request = pb::AuthUserGrantRoleRequest { user: user.clone(), role: role.clone() };
    let response = call_auth(&session, Retry::No, request, AuthClient::user_grant_role)?;
    print_changed(&session, format!("Role {role} is granted to user {user}"), response.header)
}

fn revoke(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let [name, role] =
        names(&invocation, "user revoke-role requires user name and role name as its argument")?;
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
