//! The `role` commands.

use api::authpb::Permission;
use api::authpb::permission::Type;
use api::etcdserverpb as pb;
use api::etcdserverpb::auth_client::AuthClient;
use bytes::Bytes;

use super::auth::{call_auth, name, names, print_changed};
use crate::cli::{Command, Exit, Flags, Invocation, Mode, switch};
use crate::ctl::client::Retry;
use crate::ctl::print::{Access, Output};
use crate::ctl::range::{Extent, ZERO, bounds};
use crate::ctl::session::Session;

pub(super) static ROLE: Command = overview!(
    "role",
    "Role related commands",
    &[&ADD, &DELETE, &GET, &LIST, &GRANT_PERMISSION, &REVOKE_PERMISSION]
);

static ADD: Command = Command::new("add <role name>", "Adds a new role", add);

static DELETE: Command = Command::new("delete <role name>", "Deletes a role", delete);

static GET: Command = Command::new("get <role name>", "Gets detailed information of a role", get);

static LIST: Command = Command::new("list", "Lists all roles", list);

static GRANT_PERMISSION: Command = Command {
    usage: "grant-permission [options] <role name> <permission type> <key> [endkey]",
    short: "Grants a key to a role",
    flags: &[
        switch("prefix", "grant a prefix permission"),
        switch(
            "from-key",
            "grant a permission of keys that are greater than or equal to the given key using byte compare",
        ),
    ],
    ..Command::running(grant_permission)
};

static REVOKE_PERMISSION: Command = Command {
    usage: "revoke-permission <role name> <key> [endkey]",
    short: "Revokes a key from a role",
    flags: &[
        switch("prefix", "revoke a prefix permission"),
        switch(
            "from-key",
            "revoke a permission of keys that are greater than or equal to the given key using byte compare",
        ),
    ],
    ..Command::running(revoke_permission)
};

fn add(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let [name] = names(&invocation, "role add command requires role name as its argument")?;
    let session = Session::open(&mut invocation)?;
    let request = pb::AuthRoleAddRequest { name: name.clone() };
    let response = call_auth(&session, Retry::No, request, AuthClient::role_add)?;
    print_changed(&session, format!("Role {name} created"), response.header)
}

fn delete(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let [role] = names(&invocation, "role delete command requires role name as its argument")?;
    let session = Session::open(&mut invocation)?;
    let request = pb::AuthRoleDeleteRequest { role: role.clone() };
    let response = call_auth(&session, Retry::No, request, AuthClient::role_delete)?;
    print_changed(&session, format!("Role {role} deleted"), response.header)
}

fn get(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    let [role] = names(&invocation, "role get command requires role name as its argument")?;
    let session = Session::open(&mut invocation)?;
    show(&session, role)
}

pub(super) fn show(session: &Session, name: String) -> Result<(), Exit> {
    let request = pb::AuthRoleGetRequest { role: name.clone() };
    let response = call_auth(session, Retry::Yes, request, AuthClient::role_get)?;
    session.print(&Output::Access(Access::Role { name, response }))
}

fn list(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    invocation.reject_arguments("role list command requires no arguments")?;
    let session = Session::open(&mut invocation)?;
    let request = pb::AuthRoleListRequest {};
    let response = call_auth(&session, Retry::Yes, request, AuthClient::role_list)?;
    session.print(&Output::Access(Access::Roles(response)))
}

fn grant_permission(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    const USAGE_ERROR: &str =
        "role grant command requires role name, permission type, and key [endkey] as its argument";
    let mode = invocation.mode();
    let Some(([role, kind], keys @ [_, ..])) = invocation.args.split_at_checked(2) else {
        return Err(Exit::bad_args(USAGE_ERROR));
    };
    let kind = String::from_utf8_lossy(kind);
    let perm_type = Type::from_str_name(&kind.to_uppercase())
        .ok_or_else(|| Exit::bad_args(format!("invalid permission type: {kind}")))?;
    let (key, range_end) = range(keys, &invocation.flags, mode, USAGE_ERROR)?;
    let name = name(role, mode)?;
    let session = Session::open(&mut invocation)?;
    let permission = Permission { perm_type: perm_type.into(), key, range_end };
    let request = pb::AuthRoleGrantPermissionRequest { name: name.clone(), perm: Some(permission) };
    let response = call_auth(&session, Retry::No, request, AuthClient::role_grant_permission)?;
    print_changed(&session, format!("Role {name} updated"), response.header)
}

fn revoke_permission(mut invocation: Invocation<'_>) -> Result<(), Exit> {
    const USAGE_ERROR: &str =
        "role revoke-permission command requires role name and key [endkey] as its argument";
    let mode = invocation.mode();
    let Some((role, keys @ [typed, ..])) = invocation.args.split_first() else {
        return Err(Exit::bad_args(USAGE_ERROR));
    };
    let (key, range_end) = range(keys, &invocation.flags, mode, USAGE_ERROR)?;
    let (typed, role) = (typed.clone(), name(role, mode)?);
    let session = Session::open(&mut invocation)?;
    let request =
        pb::AuthRoleRevokePermissionRequest { role: role.clone(), key, range_end: range_end.clone() };
    let response = call_auth(&session, Retry::No, request, AuthClient::role_revoke_permission)?;
    let keys = match &range_end[..] {
        b"" => [b"key ", &typed[..]].concat(),
        b"\0" => [b"range [", &typed[..], b", <open ended>"].concat(),
        end => [b"range [", &typed[..], b", ", end, b")"].concat(),
    };
    let message = [b"Permission of ", &keys[..], b" is revoked from role ", role.as_bytes()].concat();
    session.print(&Output::Access(Access::Changed { message, header: response.header }))
}

/// The `key` and `range_end` of a permission. `keys` must not be empty.
///
/// In a permission, the lowest key is a zero byte, not the empty key. For an empty key etcdctl grants only that one
/// key, whatever the range end. It also ignores extra arguments.
fn range(keys: &[Vec<u8>], flags: &Flags, mode: Mode, usage_error: &str) -> Result<(Bytes, Bytes), Exit> {
    let (prefix, from_key) = (flags.bool("prefix"), flags.bool("from-key"));
    let is_open = prefix || from_key;
    let (key, end) = match keys {
        [_, _, _, ..] if mode == Mode::Native => return Err(Exit::bad_args(usage_error)),
        [key, end, ..] if !key.is_empty() || mode == Mode::Native => (key, Some(end)),
        [key, ..] => (key, None),
        [] => return Err(Exit::bad_args(usage_error)),
    };
    let extent = match end {
        Some(_) if prefix => return Err(Exit::bad_args("unexpected endkey argument with --prefix flag")),
        Some(_) if from_key => return Err(Exit::bad_args("unexpected endkey argument with --from-key flag")),
        Some(end) => Extent::Until(end),
        None if prefix && from_key => {
            return Err(Exit::bad_args("--from-key and --prefix flags are mutually exclusive"));
        }
        None if prefix => Extent::Prefix,
        None if from_key => Extent::From,
        None => Extent::One,
    };
    if key.is_empty() && !is_open {
        return match (extent, mode) {
            (Extent::Until(end), Mode::Native) => Ok((ZERO, Bytes::copy_from_slice(end))),
            (_, Mode::Native) => Err(Exit::bad_args("the key is empty; use --prefix for all keys")),
            (_, Mode::Etcd) => Ok((ZERO, Bytes::new())),
        };
    }
    Ok(bounds(key, extent))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(line: &str, mode: Mode) -> Result<(String, String), String> {
        let mut flags = Flags::new(GRANT_PERMISSION.flags);
        let words: Vec<_> = line.split(' ').map(|word| word.replace('_', "").into_bytes()).collect();
        let keys = flags.parse(&words).unwrap();
        let text = |bytes: Bytes| String::from_utf8(bytes.to_vec()).unwrap();
        range(&keys, &flags, mode, "needs")
            .map(|(key, end)| (text(key), text(end)))
            .map_err(|exit| exit.text.trim_start_matches("Error: ").trim_end().to_owned())
    }

    #[test]
    fn parses_permission_ranges() {
        let range = |key: &str, end: &str| Ok((key.to_owned(), end.to_owned()));
        for mode in [Mode::Native, Mode::Etcd] {
            for (line, expected) in [
                ("a", range("a", "")),
                ("a c", range("a", "c")),
                ("a --prefix", range("a", "b")),
                ("a --from-key", range("a", "\0")),
                // `_` stands for the empty key.
                ("_ --prefix", range("\0", "\0")),
                ("_ --from-key", range("\0", "\0")),
                ("a b --prefix", Err("unexpected endkey argument with --prefix flag".into())),
                ("a b --from-key", Err("unexpected endkey argument with --from-key flag".into())),
                ("a --prefix --from-key", Err("--from-key and --prefix flags are mutually exclusive".into())),
                ("_ --prefix --from-key", Err("--from-key and --prefix flags are mutually exclusive".into())),
            ] {
                assert_eq!(found(line, mode), expected, "{line}");
            }
        }
        for (line, etcd_variant, own) in [
            ("_", range("\0", ""), Err("the key is empty; use --prefix for all keys".into())),
            ("_ b", range("\0", ""), range("\0", "b")),
            ("a b c", range("a", "b"), Err("needs".into())),
        ] {
            assert_eq!(found(line, Mode::Etcd), etcd_variant, "{line}");
            assert_eq!(found(line, Mode::Native), own, "{line}");
        }
    }
}
