//! Formats requests for log messages as etcd does, with the size of each value in place of the value.

use api::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest,
};
use bytes::Bytes;
use prost::Message;

use super::flat_txn::{Op, Txn};
use super::proposal::Operation;

/// Longer keys are truncated.
const KEY_BYTES: usize = 200;
/// Further operations are omitted.
const OPERATIONS: usize = 10;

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
        format!(
            "{}{}{}",
            span(&self.key, &self.range_end),
            number("limit", self.limit),
            number("revision", self.revision)
        )
    }
}

impl Describe for DeleteRangeRequest {
    fn describe(&self) -> String {
        span(&self.key, &self.range_end)
    }
}

/// Nested transactions are omitted.
impl Describe for Txn {
    fn describe(&self) -> String {
        let part = self.outermost();
        let compared =
            part.compare.iter().take(OPERATIONS).map(|compare| span(&compare.key, &compare.range_end));
        let compared = compared.collect::<Vec<_>>().join(" ");
        format!(
            "compare:<{compared}> success:<{}> failure:<{}>",
            operations(&part.success),
            operations(&part.failure)
        )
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

fn operations(list: &[Op]) -> String {
    let shown = list.iter().take(OPERATIONS).map(|op| match op {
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
    let (shown, rest) = bytes.split_at(bytes.len().min(KEY_BYTES));
    format!("\"{}{}\"", shown.escape_ascii(), if rest.is_empty() { "" } else { "..." })
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb::{Compare, RequestOp, TxnRequest, request_op};

    use super::*;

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
        assert_eq!(key(&[b'k'; 1000]).len(), KEY_BYTES + 5);
    }
}
