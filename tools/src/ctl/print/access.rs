//! The output of `auth`, `user` and `role` in each format.

use api::authpb::Permission;
use api::authpb::permission::Type;
use prost::Message;

use super::fields::Fields;
use super::{Format, Style, pb};
use crate::cli::{Exit, Mode};
use crate::ctl::range::{ZERO, prefix_end};

/// Responses about users, roles and permissions.
#[derive(Clone, Debug)]
pub(crate) enum Access {
    /// A response that has only a header. `message` is the line for the simple format.
    Changed {
        message: Vec<u8>,
        header: Option<pb::ResponseHeader>,
    },
    Status(pb::AuthStatusResponse),
    User {
        name: String,
        response: pb::AuthUserGetResponse,
    },
    Users(pb::AuthUserListResponse),
    Role {
        name: String,
        response: pb::AuthRoleGetResponse,
    },
    Roles(pb::AuthRoleListResponse),
}

/// This role always has all permissions.
const ROOT: &str = "root";

pub(super) fn simple(style: Style, output: &Access) -> Vec<u8> {
    let lines = |names: &[String]| names.iter().fold(String::new(), |out, name| out + name + "\n");
    let text = match output {
        Access::Changed { message, .. } => return [message, &b"\n"[..]].concat(),
        Access::Status(response) => {
            let (enabled, revision) = (response.enabled, response.auth_revision);
            format!("Authentication Status: {enabled}\nAuthRevision: {revision}\n")
        }
        Access::User { name, response } => {
            let roles = response.roles.iter().fold(String::new(), |out, role| out + " " + role);
            format!("User: {name}\nRoles:{roles}\n")
        }
        Access::Users(response) => lines(&response.users),
        Access::Roles(response) => lines(&response.roles),
        Access::Role { name, response } => return role(style, name, &response.perm),
    };
    text.into_bytes()
}

fn role(style: Style, name: &str, permissions: &[Permission]) -> Vec<u8> {
    let mut out = format!("Role {name}\n").into_bytes();
    let everything =
        [Permission { perm_type: Type::Readwrite.into(), range_end: ZERO, ..Default::default() }];
    let permissions = if name == ROOT && permissions.is_empty() { &everything } else { permissions };
    for (title, allowed) in [("KV Read:\n", Type::Read), ("KV Write:\n", Type::Write)] {
        out.extend_from_slice(title.as_bytes());
        let granted = permissions.iter().filter(|one| [allowed, Type::Readwrite].contains(&one.perm_type()));
        for permission in granted {
            out.push(b'\t');
            out.extend(keys(style, permission));
            out.push(b'\n');
        }
    }
    out
}

fn keys(style: Style, permission: &Permission) -> Vec<u8> {
    let (key, end) = (&permission.key, &permission.range_end);
    // The lowest key is a zero byte, which a terminal does not show.
    let from = if style.mode == Mode::Native && *key == ZERO { &b""[..] } else { key };
    if end.is_empty() {
        return key.to_vec();
    }
    let mut text = if *end == ZERO {
        [b"[", from, b", <open ended>"].concat()
    } else {
        [b"[", from, b", ", end, b")"].concat()
    };
    if !key.is_empty() && prefix_end(key) == end {
        text.extend([b" (prefix ", &key[..], b")"].concat());
    }
    text
}

pub(super) fn fields(fields: &mut Fields, output: &Access) -> Result<(), Exit> {
    match output {
        Access::Changed { header, .. } => fields.header(*header),
        Access::Role { response, .. } => {
            fields.header(response.header);
            for permission in &response.perm {
                // etcdctl prints two spaces here.
                fields.field("PermType", format_args!(" {}", kind(permission)));
                fields.text("Key", &permission.key);
                fields.text("RangeEnd", &permission.range_end);
            }
        }
        Access::Roles(response) => {
            fields.header(response.header);
            let quoted = response.roles.iter().map(|role| format!(" {}", base::text::quote(role.as_bytes())));
            fields.out.push_str(&format!("\"Roles\" :{}\n", quoted.collect::<String>()));
        }
        Access::Status(_) | Access::User { .. } | Access::Users(_) => {
            return Err(Format::Fields.unsupported());
        }
    }
    Ok(())
}

/// The name of the permission type, or its number if it is unknown.
fn kind(permission: &Permission) -> String {
    Type::try_from(permission.perm_type)
        .map_or_else(|_| permission.perm_type.to_string(), |kind| kind.as_str_name().to_owned())
}

impl Access {
    /// The full name of the response's type, and its encoding.
    pub(super) fn encode(&self) -> (&'static str, Vec<u8>) {
        match self {
            // All these messages have only a header, with the same field number as a list of users.
            Access::Changed { header, .. } => {
                Access::Users(pb::AuthUserListResponse { header: *header, users: Vec::new() }).encode()
            }
            Access::Status(response) => ("etcdserverpb.AuthStatusResponse", response.encode_to_vec()),
            Access::User { response, .. } => ("etcdserverpb.AuthUserGetResponse", response.encode_to_vec()),
            Access::Users(response) => ("etcdserverpb.AuthUserListResponse", response.encode_to_vec()),
            Access::Role { response, .. } => ("etcdserverpb.AuthRoleGetResponse", response.encode_to_vec()),
            Access::Roles(response) => ("etcdserverpb.AuthRoleListResponse", response.encode_to_vec()),
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::super::Output;
    use super::*;

    fn header() -> Option<pb::ResponseHeader> {
        Some(pb::ResponseHeader { cluster_id: 7, member_id: 8, revision: 1, raft_term: 2 })
    }

    fn permission(kind: Type, key: &'static str, end: &'static str) -> Permission {
        let [key, range_end] = [key, end].map(|text| Bytes::from_static(text.as_bytes()));
        Permission { perm_type: kind.into(), key, range_end }
    }

    fn role(name: &str, perm: Vec<Permission>) -> Access {
        let response = pb::AuthRoleGetResponse { header: header(), perm };
        Access::Role { name: name.to_owned(), response }
    }

    fn render(format: Format, output: &Access) -> Result<String, Exit> {
        let bytes = Style::of(format).render(&Output::Access(output.clone()))?;
        Ok(String::from_utf8(bytes).unwrap())
    }

    const JSON: &str = r#"{"header":{"cluster_id":7,"member_id":8,"revision":1,"raft_term":2}"#;
    const FIELDS: &str = "\"ClusterID\" : 7\n\"MemberID\" : 8\n\"Revision\" : 1\n\"RaftTerm\" : 2\n";

    /// The expected texts are the output of etcdctl 3.7.1.
    #[test]
    fn formats() {
        let names = || vec!["a".to_owned(), "b c".to_owned()];
        let status = pb::AuthStatusResponse { header: header(), enabled: true, auth_revision: 5 };
        let users = pb::AuthUserListResponse { header: header(), users: names() };
        let roles = pb::AuthRoleListResponse { header: header(), roles: names() };
        let user = pb::AuthUserGetResponse { header: header(), roles: names() };
        let granted = vec![permission(Type::Read, "k", ""), permission(Type::Write, "p", "q")];
        for (output, simple, json, fields) in [
            (
                Access::Changed { message: b"User a created".to_vec(), header: header() },
                "User a created\n",
                "}\n",
                Some(""),
            ),
            (
                Access::Status(status),
                "Authentication Status: true\nAuthRevision: 5\n",
                ",\"enabled\":true,\"authRevision\":5}\n",
                None,
            ),
            (Access::Users(users), "a\nb c\n", ",\"users\":[\"a\",\"b c\"]}\n", None),
            (
                Access::Roles(roles),
                "a\nb c\n",
                ",\"roles\":[\"a\",\"b c\"]}\n",
                Some("\"Roles\" : \"a\" \"b c\"\n"),
            ),
            (
                Access::User { name: "u".to_owned(), response: user },
                "User: u\nRoles: a b c\n",
                ",\"roles\":[\"a\",\"b c\"]}\n",
                None,
            ),
            (
                role("r", granted),
                "Role r\nKV Read:\n\tk\nKV Write:\n\t[p, q) (prefix p)\n",
                ",\"perm\":[{\"key\":\"aw==\"},{\"permType\":1,\"key\":\"cA==\",\"range_end\":\"cQ==\"}]}\n",
                Some(
                    "\"PermType\" :  READ\n\"Key\" : \"k\"\n\"RangeEnd\" : \"\"\n\
                     \"PermType\" :  WRITE\n\"Key\" : \"p\"\n\"RangeEnd\" : \"q\"\n",
                ),
            ),
        ] {
            assert_eq!(render(Format::Simple, &output).unwrap(), simple);
            assert_eq!(render(Format::Json, &output).unwrap(), format!("{JSON}{json}"));
            let expected = fields.map(|fields| format!("{FIELDS}{fields}"));
            assert_eq!(render(Format::Fields, &output), expected.ok_or_else(|| Format::Fields.unsupported()));
            assert_eq!(render(Format::Table, &output), Err(Format::Table.unsupported()));
        }
    }

    #[test]
    fn prints_the_key_ranges_of_a_role() {
        let lines = |output: &Access| render(Format::Simple, output).unwrap();
        let all = "\t[, <open ended>\n";
        assert_eq!(lines(&role("root", Vec::new())), format!("Role root\nKV Read:\n{all}KV Write:\n{all}"));
        assert_eq!(lines(&role("other", Vec::new())), "Role other\nKV Read:\nKV Write:\n");
        let both = "\t[a, c)\n\t[k, <open ended>\n";
        let granted = vec![permission(Type::Readwrite, "a", "c"), permission(Type::Readwrite, "k", "\0")];
        assert_eq!(lines(&role("r", granted)), format!("Role r\nKV Read:\n{both}KV Write:\n{both}"));
    }
}
