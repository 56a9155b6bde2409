//! Formats requests for log messages as etcd does, with the size of each value in place of the value.

use api::etcdserverpb::compare::TargetUnion;
use api::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest,
    RangeRequest,
};
use bytes::Bytes;
use prost::Message;

use super::Operation;
use super::flat_txn::{Op, Txn};

/// Longer keys are truncated.
const MAX_KEY_BYTES: usize = 200;
/// Further operations are omitted.
const MAX_OPERATIONS: usize = 10;

/// A request that can appear in a slow-request warning.
pub trait Describe {
    /// The request in etcd's text form, without values.
    fn describe(&self) -> String;
}

/// For reads without a request.
impl Describe for () {
    fn describe(&self) -> String {
        String::new()
    }
}

impl Describe for PutRequest {
    fn describe(&self) -> String {
        format!("key:{} value_size:{}{}", key(&self.key), self.value.len(), number("lease", self.lease))
    }
}

impl Describe for RangeRequest {
    fn describe(&self) -> String {
        span(&self.key, &self.range_end)
            + &number("limit", self.limit)
            + &number("revision", self.revision)
            + if self.serializable { " serializable:true" } else { "" }
            + if self.keys_only { " keys_only:true" } else { "" }
            + if self.count_only { " count_only:true" } else { "" }
    }
}

impl Describe for DeleteRangeRequest {
    fn describe(&self) -> String {
        span(&self.key, &self.range_end) + if self.prev_kv { " prev_kv:true" } else { "" }
    }
}

/// Nested transactions are omitted.
impl Describe for Txn {
    fn describe(&self) -> String {
        let part = self.outermost();
        let compares: Vec<String> = part.compare.iter().take(MAX_OPERATIONS).map(comparison).collect();
        let compared = compares.join(" ");
        let success = operations(&part.success);
        let failure = operations(&part.failure);
        format!("compare:<{compared}> success:<{success}> failure:<{failure}>")
    }
}

/// Describes an encoded request for the log.
pub fn describe(operation: Operation, body: Bytes) -> String {
    match operation {
        Operation::Put => format!("put:<{}>", decoded::<PutRequest>(body).describe()),
        Operation::DeleteRange => {
            format!("delete_range:<{}>", decoded::<DeleteRangeRequest>(body).describe())
        }
        Operation::Txn => {
            let txn = Txn::decode_committed(body).map(|txn| txn.describe());
            format!("txn:<{}>", txn.unwrap_or_default())
        }
        Operation::Compaction => {
            format!("compaction:<revision:{}>", decoded::<CompactionRequest>(body).revision)
        }
        Operation::LeaseGrant => {
            let grant = decoded::<LeaseGrantRequest>(body);
            format!("lease_grant:<ttl:{}-second id:{:016x}>", grant.ttl, grant.id)
        }
        Operation::LeaseRevoke => {
            format!("lease_revoke:<id:{:016x}>", decoded::<LeaseRevokeRequest>(body).id)
        }
        other => format!("{other:?}"),
    }
}

/// An undecodable request was rejected by apply, and is shown as empty.
fn decoded<M: Message + Default>(body: Bytes) -> M {
    M::decode(body).unwrap_or_default()
}

fn comparison(compare: &Compare) -> String {
    let mut fields = Vec::new();
    if compare.result != 0 {
        fields.push(format!("result:{}", compare.result().as_str_name()));
    }
    if compare.target != 0 {
        fields.push(format!("target:{}", compare.target().as_str_name()));
    }
    fields.push(span(&compare.key, &compare.range_end));
    if let Some(operand) = &compare.target_union {
        fields.push(match operand {
            TargetUnion::Version(version) => format!("version:{version}"),
            TargetUnion::CreateRevision(revision) => format!("create_revision:{revision}"),
            TargetUnion::ModRevision(revision) => format!("mod_revision:{revision}"),
            TargetUnion::Value(value) => format!("value_size:{}", value.len()),
            TargetUnion::Lease(id) => format!("lease:{id}"),
        });
    }
    fields.join(" ")
}

fn operations(list: &[Op]) -> String {
    let shown = list.iter().take(MAX_OPERATIONS).map(|op| match op {
        Op::Range(range) => format!("request_range:<{}>", range.describe()),
        Op::Put(put) => format!("request_put:<{}>", put.describe()),
        Op::DeleteRange(delete) => format!("request_delete_range:<{}>", delete.describe()),
        Op::Txn(_) => "request_txn:<>".to_owned(),
        Op::Unknown => "unknown".to_owned(),
    });
    shown.collect::<Vec<_>>().join(" ")
}

fn span(first: &[u8], end: &[u8]) -> String {
    if end.is_empty() {
        format!("key:{}", key(first))
    } else {
        format!("key:{} range_end:{}", key(first), key(end))
    }
}

/// Omits the default value.
fn number(name: &str, number: i64) -> String {
    if number == 0 { String::new() } else { format!(" {name}:{number}") }
}

fn key(bytes: &[u8]) -> String {
    let (shown, rest) = bytes.split_at(bytes.len().min(MAX_KEY_BYTES));
    let ellipsis = if rest.is_empty() { "" } else { "..." };
    format!("\"{}{ellipsis}\"", shown.escape_ascii())
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb::{RequestOp, TxnRequest, request_op};

    use super::*;

    #[test]
    fn comparisons_and_options_are_shown_as_by_etcd() {
        for (result, target, operand, expected) in [
            (1, 2, TargetUnion::ModRevision(0), r#"result:GREATER target:MOD key:"a" mod_revision:0"#),
            (0, 3, TargetUnion::Value("secret".into()), r#"target:VALUE key:"a" value_size:6"#),
        ] {
            let compare = Compare {
                result,
                target,
                key: "a".into(),
                target_union: Some(operand),
                ..Compare::default()
            };
            assert_eq!(comparison(&compare), expected);
        }
        let count = RangeRequest { key: "a".into(), count_only: true, ..RangeRequest::default() };
        assert_eq!(count.describe(), r#"key:"a" count_only:true"#);
    }

    #[test]
    fn values_are_not_shown() {
        let put = PutRequest { key: "a\n".into(), value: "secret".into(), ..PutRequest::default() };
        let range =
            RangeRequest { key: "a".into(), range_end: "b".into(), limit: 5, ..RangeRequest::default() };
        assert_eq!(range.describe(), r#"key:"a" range_end:"b" limit:5"#);
        let txn = TxnRequest {
            compare: vec![Compare { key: "c".into(), ..Compare::default() }],
            success: vec![RequestOp { request: Some(request_op::Request::RequestPut(put.clone())) }],
            ..TxnRequest::default()
        };
        let cases = [
            (Operation::Put, put.encode_to_vec(), r#"put:<key:"a\n" value_size:6>"#),
            (
                Operation::Txn,
                txn.encode_to_vec(),
                r#"txn:<compare:<key:"c"> success:<request_put:<key:"a\n" value_size:6>> failure:<>>"#,
            ),
            (Operation::Put, b"\xff".to_vec(), r#"put:<key:"" value_size:0>"#),
            (Operation::Alarm, Vec::new(), "Alarm"),
        ];
        for (operation, body, expected) in cases {
            assert_eq!(describe(operation, body.into()), expected);
        }
        assert_eq!(key(&[b'k'; 1000]).len(), MAX_KEY_BYTES + 5);
    }
}
