//! etcd's lines about requests: who sent the request, what it was, and how large its response is.
//!
//! Counts and sizes are taken from the encoded messages when a line is logged, so other requests pay nothing for them.

use std::net::SocketAddr;
use std::sync::LazyLock;
use std::time::{Duration, Instant, SystemTime};

use api::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};
use api::fields;
use bytes::Bytes;
use features::usage::RequestKey;
use net::front::LogRateLimiter;
use net::front::grpc::{CallId, Frame, Status};
use net::front::loops::Completions;
use prost::Message;
use prost::encoding::encoded_len_varint;
use server_base::admin_api::gravenpb::SlowRequest;
use state::kv::{Describe, Op, Operation, Txn, describe};
use tracing::warn;

use super::{RESPONSE_RANGE, RESPONSES, SUCCEEDED};
use crate::metrics::{Metrics, Request};

// Fields of a response and its header.
const HEADER: u32 = 1;
const HEADER_REVISION: u32 = 3;
// Fields of RangeResponse and DeleteRangeResponse.
const KVS: u32 = 2;
const COUNT: u32 = 4;
const DELETED: u32 = 2;
/// Only in the outline of a response in pieces: the number of keys, once for each range.
pub(super) const KEY_COUNT: u32 = 15;

/// gRPC's flag and length before a message.
const FRAME_PREFIX_BYTES: usize = 5;

/// etcd's value of a count or size that it does not report.
const UNKNOWN: i64 = -1;

/// Logs etcd's fields, and then any others.
macro_rules! request_stats {
    ($level:ident, $name:literal, $stats:ident, $path:ident, $client:ident, $spent:ident, $($more:tt)*) => {
        tracing::$level!(
            name: $name,
            {
                "start time" = crate::logging::timestamp(SystemTime::now() - $spent),
                "time spent" = ?$spent,
                remote = $client.map_or("No remote client info.".to_owned(), |address| address.to_string()),
                "response type" = $path,
                "request count" = $stats.sizes.request_count,
                "request size" = $stats.sizes.request_size,
                "response count" = $stats.sizes.response_count,
                "response size" = $stats.sizes.response_size,
                "request content" = $stats.content,
                $($more)*
            },
            "request stats"
        )
    };
}

/// The revision in the header of an encoded response, or 0.
pub(crate) fn header_revision(response: &[u8]) -> u64 {
    nested(response, HEADER).next().map_or(0, |header| number(header, HEADER_REVISION))
}

/// A request that can appear in `request stats`.
pub(crate) trait Measure: Describe {
    /// `response` is the encoded response, and empty after an error.
    fn measure(&self, response: &[u8]) -> Sizes;

    /// The key under which the statistics list it.
    fn account_key(&self) -> RequestKey {
        RequestKey::default()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sizes {
    request_count: i64,
    request_size: i64,
    response_count: i64,
    response_size: i64,
}

impl Sizes {
    const UNKNOWN: Sizes = Sizes {
        request_count: UNKNOWN,
        request_size: UNKNOWN,
        response_count: UNKNOWN,
        response_size: UNKNOWN,
    };

    fn new(request_count: usize, request_size: usize, response_count: u64, response: &[u8]) -> Sizes {
        Sizes {
            request_count: request_count as i64,
            request_size: request_size as i64,
            response_count: response_count.cast_signed(),
            response_size: response.len() as i64,
        }
    }
}

/// For reads without a request.
impl Measure for () {
    fn measure(&self, _: &[u8]) -> Sizes {
        Sizes::UNKNOWN
    }
}

impl Measure for RangeRequest {
    fn measure(&self, response: &[u8]) -> Sizes {
        Sizes::new(0, self.encoded_len(), number(response, COUNT), response)
    }

    fn account_key(&self) -> RequestKey {
        RequestKey::new(&self.key, &self.range_end)
    }
}

impl Measure for PutRequest {
    fn measure(&self, response: &[u8]) -> Sizes {
        Sizes::new(1, self.encoded_len(), 0, response)
    }
}

impl Measure for DeleteRangeRequest {
    fn measure(&self, response: &[u8]) -> Sizes {
        Sizes::new(0, self.encoded_len(), number(response, DELETED), response)
    }
}

/// Only the branch that was executed counts.
impl Measure for Txn {
    fn measure(&self, response: &[u8]) -> Sizes {
        let field = |length: usize| 1 + encoded_len_varint(length as u64) + length;
        let op_size = |op: &Op, sizes: &[usize]| match op {
            Op::Range(range) => field(range.encoded_len()),
            Op::Put(put) => field(put.encoded_len()),
            Op::DeleteRange(delete) => field(delete.encoded_len()),
            Op::Txn(part) => field(sizes[*part]),
            Op::Unknown => 0,
        };
        let mut sizes = vec![0; self.parts().len()];
        for (index, part) in self.parts().iter().enumerate().skip(1).rev() {
            let ops = part.success.iter().chain(&part.failure).map(|op| op_size(op, &sizes));
            sizes[index] = part.compare.iter().map(Message::encoded_len).chain(ops).map(field).sum();
        }
        let part = self.outermost();
        let branch = if number(response, SUCCEEDED) != 0 { &part.success } else { &part.failure };
        Sizes::new(branch.len(), branch.iter().map(|op| op_size(op, &sizes)).sum(), 0, response)
    }

    /// Only for a read-only transaction. The key of a proposal is taken from its bytes.
    fn account_key(&self) -> RequestKey {
        let range = |op: &Op| if let Op::Range(range) = op { Some(range.account_key()) } else { None };
        self.outermost().operations().find_map(range).unwrap_or_default()
    }
}

/// The request and response of a `request stats` line.
pub(crate) struct RequestStats {
    content: String,
    sizes: Sizes,
    key: RequestKey,
}

/// Where a slow request spent its time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Phases {
    /// Waiting for the log write to start, or for the read index.
    pub(crate) queue: Duration,
    /// The log write.
    pub(crate) sync: Duration,
    /// Applying the request and the earlier ones of its batch, or reading.
    pub(crate) apply: Duration,
    /// Applying the rest of the batch, publishing it, and passing on the response.
    pub(crate) send: Duration,
}

impl RequestStats {
    pub(crate) fn of(request: &impl Measure, response: Option<&Frame>) -> RequestStats {
        let measure = |message: &[u8]| request.measure(message);
        let mut sizes = response.map_or_else(|| measure(&[]), |frame| frame.read_outline(measure));
        if let Some(frame) = response.filter(|frame| frame.is_in_pieces()) {
            sizes.response_size = message_bytes(frame) as i64;
        }
        RequestStats { content: request.describe(), sizes, key: request.account_key() }
    }

    pub(crate) fn of_proposal(operation: Operation, body: Bytes, response: Option<&Frame>) -> RequestStats {
        let request = body.clone();
        let stats = match operation {
            Operation::Put => RequestStats::decode::<PutRequest>(request, response),
            Operation::DeleteRange => RequestStats::decode::<DeleteRangeRequest>(request, response),
            Operation::Txn => Txn::decode_committed(request).ok().map(|txn| RequestStats::of(&txn, response)),
            _ => None,
        };
        let stats = stats.unwrap_or_else(RequestStats::unknown);
        let key = match operation {
            Operation::Put => RequestKey::of_put(&body),
            Operation::DeleteRange => RequestKey::of_delete(&body),
            Operation::Txn => RequestKey::of_txn(&body),
            _ => stats.key,
        };
        RequestStats { content: describe(operation, body), sizes: stats.sizes, key }
    }

    pub(crate) fn decode<R: Measure + Message + Default>(
        request: Bytes,
        response: Option<&Frame>,
    ) -> Option<RequestStats> {
        Some(RequestStats::of(&R::decode(request).ok()?, response))
    }

    pub(crate) fn debug(&self, path: &str, client: Option<SocketAddr>, spent: Duration) {
        request_stats!(debug, "request", self, path, client, spent,);
    }

    /// For a maintenance call, or a request that was dropped before it turned out to be slow.
    pub(crate) fn unknown() -> RequestStats {
        RequestStats::of(&(), None)
    }

    /// Logs the request and keeps it in the statistics. `slow_requests` counts the requests that the line stands for.
    pub(crate) fn warn(
        &self,
        kind: Request,
        caller: Option<CallId>,
        client: Option<SocketAddr>,
        phases: Phases,
        metrics: &Metrics,
        slow_requests: u64,
    ) {
        let path = method_path(kind);
        self.warn_of_rpc(path, client, phases, metrics.slow_request, slow_requests);
        let Some(caller) = caller else { return };
        let [queue_us, sync_us, apply_us, send_us] =
            [phases.queue, phases.sync, phases.apply, phases.send].map(|phase| phase.as_micros() as u64);
        let request = SlowRequest {
            method: path.rsplit('/').next().unwrap_or_default().to_owned(),
            response_bytes: self.sizes.response_size.max(0).cast_unsigned(),
            total_us: queue_us + sync_us + apply_us + send_us,
            queue_us,
            sync_us,
            apply_us,
            send_us,
            ..SlowRequest::default()
        };
        metrics.statistics.record_slow(caller, client, self.key.clone(), request);
    }

    fn warn_of_rpc(
        &self,
        path: &str,
        client: Option<SocketAddr>,
        phases: Phases,
        expected: Duration,
        slow_requests: u64,
    ) {
        let Phases { queue, sync, apply, send } = phases;
        let spent = queue + sync + apply + send;
        request_stats! {
            warn, "slow-request", self, path, client, spent,
            expected_duration = ?expected, ?queue, ?sync, ?apply, ?send, slow_requests,
        };
    }
}

/// A call of the Maintenance service has ended. Logs it if it was slow.
pub(crate) fn warn_if_slow_maintenance(
    path: &str,
    (id, received_at): (CallId, Instant),
    completions: &Completions,
    metrics: &Metrics,
) {
    let (apply, expected) = (received_at.elapsed(), metrics.slow_request);
    if apply > expected {
        let phases = Phases { apply, ..Phases::default() };
        let client = completions.client_address(id, received_at);
        RequestStats::unknown().warn_of_rpc(path, client, phases, expected, 1);
    }
}

/// A read took longer than `--warning-apply-duration`, of which it spent `apply` in the store.
pub(crate) fn warn_slow_read(
    kind: Request,
    request: &impl Describe,
    response: Result<&Frame, &Status>,
    took: Duration,
    apply: Duration,
    expected: Duration,
) {
    let summary = response.ok().map(|frame| {
        let count = |range: &[u8]| nested(range, KVS).count() as u64;
        let keys: Vec<_> = frame.read_outline(|message| match kind {
            _ if frame.is_in_pieces() => fields(message).filter(|f| f.0 == KEY_COUNT).map(|f| f.1).collect(),
            Request::Range => vec![count(message)],
            _ => nested(message, RESPONSES).flat_map(|op| nested(op, RESPONSE_RANGE)).map(count).collect(),
        });
        let counts: Vec<_> = keys.iter().map(|keys| format!("range_response_count:{keys}")).collect();
        let (counts, size) = (counts.join(" "), message_bytes(frame));
        match kind {
            Request::Range => format!("{counts} size:{size}"),
            _ => format!("responses:<{counts}> size:{size}"),
        }
    });
    warn!(
        name: "slow-request",
        ?took,
        expected_duration = ?expected,
        prefix = if kind == Request::Range { "read-only range " } else { "read-only txn " },
        request = request.describe(),
        response = summary.unwrap_or_default(),
        error = response.err().map(|status| &*status.message),
        queue = ?took.saturating_sub(apply),
        ?apply,
        "apply request took too long"
    );
}

/// Applying an entry took longer than `--warning-apply-duration`. Only the member with the caller has a response.
pub(crate) fn warn_slow_apply(
    request: &str,
    response: Result<Option<&Frame>, &Status>,
    took: Duration,
    expected: Duration,
) {
    let size = response.ok().flatten().map(|frame| format!("size:{}", message_bytes(frame)));
    warn!(
        name: "slow-request",
        ?took,
        expected_duration = ?expected,
        prefix = "",
        request,
        response = size.unwrap_or_default(),
        error = response.err().map(|status| &*status.message),
        "apply request took too long"
    );
}

/// Apply rejected an entry.
pub(crate) fn warn_failed_apply(
    operation: Operation,
    body: &Bytes,
    status: &Status,
    took: Duration,
    now: Instant,
) {
    static LIMIT: LazyLock<LogRateLimiter> = LazyLock::new(LogRateLimiter::default);
    if LIMIT.allow_line(now).is_some() {
        let request = describe(operation, body.clone());
        warn!(?took, request, response = "", error = %status.message, "failed to apply request");
    }
}

/// The path of the RPC that makes this kind of request. Empty for the member's own requests.
fn method_path(kind: Request) -> &'static str {
    let kind = format!("{kind:?}");
    let name = match kind.as_str() {
        "ReadonlyTxn" => "Txn",
        "Compaction" => "Compact",
        name if name.starts_with("AuthUser") || name.starts_with("AuthRole") => &name["Auth".len()..],
        name => name,
    };
    let mut paths = api::METHODS.iter().map(|rpc| rpc.path);
    paths.find(|path| path.rsplit('/').next() == Some(name)).unwrap_or_default()
}

fn message_bytes(response: &Frame) -> usize {
    response.len() - FRAME_PREFIX_BYTES
}

pub(crate) fn number(message: &[u8], tag: u32) -> u64 {
    fields(message).find(|field| field.0 == tag).map_or(0, |field| field.1)
}

pub(crate) fn nested(message: &[u8], tag: u32) -> impl Iterator<Item = &[u8]> {
    fields(message).filter(move |field| field.0 == tag).filter_map(|field| field.2)
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb::{Compare, RangeResponse, RequestOp, TxnRequest, TxnResponse, request_op};
    use api::mvccpb::KeyValue;

    use super::*;

    #[test]
    fn a_range_is_measured_by_its_count_and_encoded_size() {
        let request = RangeRequest { key: "abc".into(), ..RangeRequest::default() };
        let kvs = vec![KeyValue { value: vec![7; 300].into(), ..KeyValue::default() }; 2];
        let response = RangeResponse { kvs, count: 900, more: true, header: None }.encode_to_vec();
        assert_eq!(request.measure(&response), Sizes::new(0, 5, 900, &response));
        assert_eq!(nested(&response, KVS).count(), 2);
    }

    #[test]
    fn a_txn_is_measured_by_the_executed_branch() {
        let op = |request| RequestOp { request: Some(request) };
        let put = op(request_op::Request::RequestPut(PutRequest {
            value: vec![7; 200].into(),
            ..PutRequest::default()
        }));
        let compare = vec![Compare { key: "c".into(), ..Compare::default() }];
        let inner = TxnRequest { compare, success: vec![put.clone()], failure: vec![put.clone()] };
        let success = vec![put.clone(), op(request_op::Request::RequestTxn(inner))];
        let request = TxnRequest { compare: Vec::new(), success, failure: vec![put] };
        let txn = Txn::decode_committed(request.encode_to_vec().into()).unwrap();
        for (succeeded, branch) in [(true, &request.success), (false, &request.failure)] {
            let response = TxnResponse { succeeded, ..TxnResponse::default() }.encode_to_vec();
            let size = branch.iter().map(Message::encoded_len).sum();
            assert_eq!(txn.measure(&response), Sizes::new(branch.len(), size, 0, &response));
        }
    }

    #[test]
    fn kinds_of_requests_have_the_paths_of_their_rpcs() {
        let kinds =
            [Request::ReadonlyTxn, Request::Compaction, Request::AuthUserAdd, Request::LeaseCheckpoint];
        let paths = ["/etcdserverpb.KV/Txn", "/etcdserverpb.KV/Compact", "/etcdserverpb.Auth/UserAdd", ""];
        assert_eq!(kinds.map(method_path), paths);
    }
}
