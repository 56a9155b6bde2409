//! The fields that the audit log takes from each request. It uses the services' decoders, so that no unusual encoding
//! shows it another key than the one that is served.

use std::net::SocketAddr;

use api::DecodeFlat;
use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::*;
use api::v3electionpb::{ProclaimRequest, ResignRequest};
use base::mutants::fault;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use net::front::grpc::Method::{self, *};
use prost::Message;
use server_base::admin_api::gravenpb::{
    RemoveLimitRequest, SearchRequest, SetExpiringLimitRequest, SetLimitRequest,
};
use state::kv::Op;

use crate::config::AuditSettings;

/// Whether `--audit-log-calls writes` omits all calls of the method.
pub(super) fn only_reads(method: Method, path: &str) -> bool {
    match method {
        Range | RangeStream | Watch | Leader | Observe | Snapshot | Hash | HashKv | MemberList => true,
        LeaseKeepAlive | LeaseTimeToLive | LeaseLeases | HealthCheck | HealthList | HealthWatch => true,
        AuthStatus | UserGet | UserList | RoleGet | RoleList => true,
        Status => !["/Set", "/Add", "/Remove"].iter().any(|verb| path.contains(verb)),
        _ => false,
    }
}

pub(super) struct RequestFields<'a> {
    pub(super) out: &'a mut Json,
    /// Gets a user's name that has a colon, in place of `out`.
    pub(super) doubtful_name: &'a mut Option<String>,
    pub(super) settings: &'a AuditSettings,
    /// Whether a key is within the chosen prefixes. `None` before the first key.
    pub(super) matches: Option<bool>,
}

impl RequestFields<'_> {
    /// Returns whether the flags select the request, or `None` if it is a watch request that creates no watcher.
    pub(super) fn append(mut self, method: Method, path: &str, message: &Bytes) -> Option<bool> {
        if method == Watch
            && let Some(WatchRequest { request_union }) = decode(message)
        {
            let RequestUnion::CreateRequest(watch) = request_union? else { return None };
            self.key("watch", &watch.key, &watch.range_end).number("at", watch.start_revision.max(0) as u64);
        }
        let is_read = self.of_method(method, path, message);
        self.out.raw(if self.matches.is_some() { "}]" } else { "" });
        Some(self.matches != Some(false) && (self.settings.logs_reads || is_read != Some(true)))
    }

    /// Returns true if a method that can write only reads here. `None` if there is nothing to decode.
    fn of_method(&mut self, method: Method, path: &str, message: &Bytes) -> Option<bool> {
        // A message decodes as a number or as bytes to its field 1.
        let (first_field, out) = (|| decode::<Bytes>(message), &mut *self.out);
        match method {
            Put => self.put(&PutRequest::decode_flat(message).ok()?),
            Range | RangeStream => self.range(&RangeRequest::decode_flat(message).ok()?),
            DeleteRange => {
                self.key("delete", &first_field()?, &decode::<DeleteRangeRequest>(message)?.range_end)
            }
            Txn => return Some(self.txn(&state::kv::Txn::decode_request(message.clone()).ok()?)),
            Lock | Campaign => self.prefix("put", &[&first_field()?[..], b"/"].concat()),
            Leader | Observe => self.prefix("range", &[&first_field()?[..], b"/"].concat()),
            Unlock => self.key("delete", &first_field()?, b""),
            Proclaim => self.key("put", &decode::<ProclaimRequest>(message)?.leader?.key, b""),
            Resign => self.key("delete", &decode::<ResignRequest>(message)?.leader?.key, b""),
            Compact => out.number("at", decode::<i64>(message)?.max(0) as u64),
            LeaseRevoke | LeaseKeepAlive | LeaseTimeToLive => out.id("lease", decode(message)?),
            MemberRemove | MemberPromote | MoveLeader => out.id("member", decode(message)?),
            MemberAdd => urls(out, &decode::<MemberAddRequest>(message)?.peer_urls),
            MemberUpdate => {
                decode(message).map(|r: MemberUpdateRequest| urls(out.id("member", r.id), &r.peer_urls))?
            }
            Authenticate | UserAdd | UserGet | UserDelete | UserChangePassword => {
                fault!(AuditFault::LogsPassword, out.text("request", message));
                self.user(&first_field()?)
            }
            UserGrantRole | UserRevokeRole => {
                let request: AuthUserGrantRoleRequest = decode(message)?;
                self.user(request.user.as_bytes()).text("role", request.role)
            }
            RoleAdd | RoleGet | RoleDelete => out.text("role", first_field()?),
            RoleGrantPermission => {
                let perm = decode::<AuthRoleGrantPermissionRequest>(message)?.perm?;
                out.text("role", first_field()?).text("permission", perm.perm_type().as_str_name());
                out.text("key", perm.key).text("range_end", perm.range_end)
            }
            RoleRevokePermission => {
                let revoke: AuthRoleRevokePermissionRequest = decode(message)?;
                out.text("role", revoke.role).text("key", revoke.key).text("range_end", revoke.range_end)
            }
            Downgrade => out.text("action", decode::<DowngradeRequest>(message)?.action().as_str_name()),
            Alarm => {
                let alarm: AlarmRequest = decode(message)?;
                out.text("action", alarm.action().as_str_name()).text("name", alarm.alarm().as_str_name());
                return Some(alarm.action == 0);
            }
            _ => self.of_graven(path, message)?,
        };
        Some(false)
    }

    fn of_graven(&mut self, path: &str, message: &Bytes) -> Option<&mut Json> {
        Some(match path.trim_start_matches("/gravenpb.") {
            // The text to search for may be a value.
            "Keys/Search" => self.prefix("range", &decode::<SearchRequest>(message)?.prefix),
            "Keys/History" => self.key("range", &decode::<Bytes>(message)?, b""),
            "Keys/Changes" => self.prefix("range", &decode::<Bytes>(message)?),
            "Usage/Space" | "Usage/Traffic" => self.out.text("prefix", decode::<Bytes>(message)?),
            "Limits/Set" => self.out.text("name", decode::<SetLimitRequest>(message)?.target?.name),
            "Limits/Remove" => self.out.text("name", decode::<RemoveLimitRequest>(message)?.target?.name),
            "Limits/SetExpiring" => {
                self.out.text("name", decode::<SetExpiringLimitRequest>(message)?.limit?.target?.name)
            }
            "Witness/Add" => urls(self.out, &[decode(message)?]),
            _ => return None,
        })
    }

    /// Returns whether it only reads.
    fn txn(&mut self, txn: &state::kv::Txn) -> bool {
        // For each part, the branch of the outermost transaction that contains it.
        let mut outer = vec![None; txn.parts().len()];
        for (index, part) in txn.parts().iter().enumerate() {
            let (within, nested) = (outer[index], if index > 0 { ",\"nested\":true" } else { "" });
            for Compare { key, range_end, .. } in &part.compare {
                self.key("compare", key, range_end).text("branch", within.unwrap_or("")).raw(nested);
            }
            for (at, op) in part.operations().enumerate() {
                let branch = within.unwrap_or(if at < part.success.len() { "success" } else { "failure" });
                let out = match op {
                    Op::Put(put) => self.put(put),
                    Op::Range(range) => self.range(range),
                    Op::DeleteRange(delete) => self.key("delete", &delete.key, &delete.range_end),
                    Op::Txn(inner) => {
                        outer[*inner] = Some(branch);
                        continue;
                    }
                    Op::Unknown => continue,
                };
                out.text("branch", branch).raw(nested);
            }
        }
        !txn.operations().any(|op| matches!(op, Op::Put(_) | Op::DeleteRange(_)))
    }

    fn user(&mut self, name: &[u8]) -> &mut Json {
        if !name.contains(&b':') {
            return self.out.text("name", name);
        }
        *self.doubtful_name = Some(String::from_utf8_lossy(name).into_owned());
        self.out
    }

    fn put(&mut self, put: &PutRequest) -> &mut Json {
        self.key("put", &put.key, b"").id("lease", put.lease.cast_unsigned())
    }

    fn range(&mut self, range: &RangeRequest) -> &mut Json {
        self.key("range", &range.key, &range.range_end).number("at", range.revision.max(0) as u64)
    }

    fn key(&mut self, op: &str, key: &[u8], end: &[u8]) -> &mut Json {
        let overlaps =
            |chosen: &[u8]| key.starts_with(chosen) || (key < chosen && (end == [0] || end > chosen));
        self.begin_key(op, overlaps).text("key", key).text("range_end", end)
    }

    fn prefix(&mut self, op: &str, prefix: &[u8]) -> &mut Json {
        self.begin_key(op, |chosen| prefix.starts_with(chosen) || chosen.starts_with(prefix))
            .text("prefix", prefix)
    }

    fn begin_key(&mut self, op: &str, overlaps: impl Fn(&[u8]) -> bool) -> &mut Json {
        self.out.raw(if self.matches.is_some() { "},{\"op\":\"" } else { ",\"keys\":[{\"op\":\"" });
        *self.matches.get_or_insert(false) |= self.settings.prefixes.iter().any(|p| overlaps(p.as_bytes()));
        self.out.raw(op).raw("\"")
    }
}

fn decode<M: Message + Default>(message: &Bytes) -> Option<M> {
    M::decode(message.clone()).ok()
}

/// Omits the parts that may hold credentials.
fn urls<'o>(out: &'o mut Json, urls: &[String]) -> &'o mut Json {
    let public = urls.iter().filter_map(|url| {
        let start = url.rfind('@').map_or(0, |at| at + 1);
        // With an `@` after a `?`, either side may be secret, and the range is invalid.
        url.get(start..url.find(['?', '#']).unwrap_or(url.len()))
    });
    out.text("urls", public.collect::<Vec<_>>().join(","))
}

/// Appends JSON fields. Usual ones need neither an allocation nor `core::fmt`.
///
/// Each field begins with a comma.
#[derive(Default)]
pub(super) struct Json(pub(super) Vec<u8>);

impl Json {
    #[inline]
    pub(super) fn raw(&mut self, text: impl AsRef<[u8]>) -> &mut Json {
        self.0.extend_from_slice(text.as_ref());
        self
    }

    /// In decimal, padded with zeros to `width`.
    pub(super) fn digits(&mut self, mut number: u64, width: usize) -> &mut Json {
        let (mut digits, mut start) = ([b'0'; 20], 20);
        while number > 0 {
            start -= 1;
            digits[start] += (number % 10) as u8;
            number /= 10;
        }
        self.raw(&digits[start.min(20 - width)..])
    }

    /// Omits 0.
    #[inline]
    pub(super) fn number(&mut self, name: &str, number: u64) -> &mut Json {
        if number == 0 { self } else { self.raw(",\"").raw(name).raw("\":").digits(number, 1) }
    }

    /// The ID of a lease or a member, as etcdctl prints it. Omits 0.
    pub(super) fn id(&mut self, name: &str, id: u64) -> &mut Json {
        let digit = |at: usize| b"0123456789abcdef"[(id >> (60 - 4 * at)) as usize & 15];
        self.text(name, &std::array::from_fn::<u8, 16, _>(digit)[id.leading_zeros() as usize / 4..])
    }

    pub(super) fn remote(&mut self, address: SocketAddr) -> &mut Json {
        let SocketAddr::V4(address) = address else { return self.text("remote", address.to_string()) };
        self.raw(",\"remote\":\"");
        for (octet, separator) in address.ip().octets().into_iter().zip(*b"...:") {
            self.digits(octet.into(), 1).raw([separator]);
        }
        self.digits(address.port().into(), 1).raw("\"")
    }

    /// Omits an empty text. Invalid UTF-8 goes into the field `NAME_base64`.
    #[inline]
    pub(super) fn text(&mut self, name: &str, text: impl AsRef<[u8]>) -> &mut Json {
        if text.as_ref().is_empty() { self } else { self.raw(",\"").raw(name).value(text.as_ref()) }
    }

    fn value(&mut self, bytes: &[u8]) -> &mut Json {
        let is_plain = |byte: u8| matches!(byte, b' '..=b'~') && byte != b'"' && byte != b'\\';
        if bytes.iter().all(|byte| is_plain(*byte)) {
            return self.raw("\":\"").raw(bytes).raw("\"");
        }
        let Ok(text) = str::from_utf8(bytes) else {
            return self.raw("_base64\":\"").raw(BASE64_STANDARD.encode(bytes)).raw("\"");
        };
        self.raw("\":\"");
        // Unicode has further line breaks and terminal controls, so all of it is escaped.
        for unit in text.encode_utf16() {
            let digit = |shift: u16| b"0123456789abcdef"[usize::from((unit >> shift) & 15)];
            match u8::try_from(unit) {
                Ok(byte) if is_plain(byte) => self.raw([byte]),
                _ => self.raw("\\u").raw([12, 8, 4, 0].map(digit)),
            };
        }
        self.raw("\"")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn fields_are_printable_ascii_and_decode_to_their_input() {
        let text: String = ('\0'..'\u{100}').chain(['\u{2028}', '\u{202e}', '\u{1f600}']).collect();
        for remote in ["10.0.200.1:80", "[::1]:65535"] {
            let mut line = Json::default();
            line.raw("{\"padded\":\"").digits(70, 6).raw("\"").remote(remote.parse().unwrap());
            line.text("a", &text).text("b", b"\xff\n").number("c", u64::MAX).id("d", 0xa0f).id("e", u64::MAX);
            line.text("none", "").number("none", 0).id("none", 0).raw("}");
            assert!(line.0.iter().all(|byte| matches!(byte, b' '..=b'~')));
            let expected = json!({
                "padded": "000070", "remote": remote, "a": text, "b_base64": "/wo=", "c": u64::MAX, "d": "a0f",
                "e": "ffffffffffffffff",
            });
            assert_eq!(serde_json::from_slice::<Value>(&line.0).unwrap(), expected);
        }
    }
}
