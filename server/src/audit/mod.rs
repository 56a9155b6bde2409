//! Logs calls: to the audit log, and as `request stats` at the debug level. A call's event loop formats its line at the
//! first response, or at the end if there is none. Each watcher of a stream has its own line.

mod destination;
mod loss;
mod request;
mod stream;
mod writer;

use std::cell::RefCell;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Instant, UNIX_EPOCH};

pub(crate) use self::destination::check;
use self::request::{Json, RequestFields};
pub(crate) use self::writer::{AuditWriter, Queue, open};
use api::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};
use base::mutants::fault;
use base::text::since_epoch;
use bytes::Bytes;
use net::front::grpc::{CallLog, CallRecord, Code, Frame, Kind, Metadata, Method, NewCall, Status};
use net::front::loops::LoopId;
use state::kv::Txn;

use crate::auth::{Authorizer, Credentials, without_password};
use crate::kv::request_log::{RequestStats, header_revision, nested, number};
use crate::logging::timestamp;

/// A rejected request loses larger fields, so that a client without permissions cannot write huge lines.
const MAX_REJECTED_BYTES: usize = 64 << 10;
const REJECTIONS: [Code; 3] = [Code::InvalidArgument, Code::PermissionDenied, Code::Unauthenticated];
const MAX_SPARE_RECORDS: usize = 512;
const MAX_SPARE_BYTES: usize = 2048;
/// Field numbers in responses.
const WATCH_CREATED: u32 = 3;
const WATCH_CANCELED: u32 = 4;
const WATCH_CANCEL_REASON: u32 = 6;

thread_local! {
    /// A loop serves only one member, so its records can keep their handles.
    static SPARE: RefCell<VecDeque<Box<Record>>> = const { RefCell::new(VecDeque::new()) };
}

/// `None` if no call is logged.
pub(crate) fn call_log(writer: Option<&AuditWriter>, authorizer: Arc<Authorizer>) -> Option<CallLog> {
    let queue = writer.map(|writer| Arc::clone(&writer.queue));
    let is_debug = tracing::enabled!(tracing::Level::DEBUG);
    let is_on = is_debug || queue.is_some();
    let log: CallLog = Arc::new(move |call: &NewCall<'_>| {
        let audit = queue.as_ref().and_then(|queue| Record::start(call, queue, &authorizer));
        let logs_stats = is_debug && call.method.kind() == Kind::Unary;
        if logs_stats { Some(DebugRecord::around(audit, call)) } else { audit }
    });
    is_on.then_some(log)
}

struct Record {
    queue: Arc<Queue>,
    authorizer: Arc<Authorizer>,
    method: Method,
    state: State,
}

#[derive(Default)]
struct State {
    path: &'static str,
    /// A member that lags learns of a token only while the call waits.
    unknown_token: Option<Box<(Metadata, LoopId)>>,
    /// Authentication is on and the call has no user, so every error is a rejection.
    lacks_user: bool,
    has_request: bool,
    revision: u64,
    /// A name in the request that has a colon. Unless it is a user's, the rest may be a password.
    doubtful_name: Option<String>,
    caller: Json,
    /// The fields of the requests that wait for a response.
    requests: Json,
    /// For each of those, its length and whether it is logged.
    waiting: VecDeque<(usize, bool)>,
    /// Begins with the date and time of `second`.
    line: Json,
    second: Option<u64>,
}

impl Record {
    fn start(call: &NewCall<'_>, queue: &Arc<Queue>, auth: &Arc<Authorizer>) -> Option<Box<dyn CallRecord>> {
        let NewCall { method, path, metadata, address, common_name, loop_id } = *call;
        if !queue.settings.logs_reads && request::only_reads(method, path) {
            return None;
        }
        let mut record = SPARE.with_borrow_mut(VecDeque::pop_back).unwrap_or_else(|| {
            let (queue, authorizer) = (Arc::clone(queue), Arc::clone(auth));
            Box::new(Record { queue, authorizer, method, state: State::default() })
        });
        // The call itself may revoke its token.
        let caller = auth.caller(Credentials::new(metadata, common_name, loop_id, Instant::now()));
        let is_unknown = caller.is_none() && metadata.token().is_some();
        record.state.unknown_token = is_unknown.then(|| Box::new((metadata.clone(), loop_id)));
        let caller = caller.unwrap_or_default();
        record.state.lacks_user = caller.name().is_empty() && auth.is_enabled();
        record.method = method;
        record.state.path = path;
        let out = &mut record.state.caller;
        out.0.clear();
        out.text("user", caller.name()).text("cert", common_name.unwrap_or(""));
        if let Some(address) = address {
            out.remote(address);
        }
        let via = if metadata.from_gateway { "gateway" } else { "grpc" };
        out.text("via", if metadata.from_console { "console" } else { via }).text("method", path);
        Some(record)
    }

    fn read_revision(&mut self, response: &[u8]) {
        let body = if self.method == Method::RangeStream { field(response, 1) } else { response };
        // Some of Graven's own responses have no header.
        if !self.state.path.starts_with("/gravenpb.") || self.state.path.starts_with("/gravenpb.Keys/") {
            self.state.revision = header_revision(body);
        }
    }

    fn read_response(&mut self, response: &[u8]) {
        self.read_revision(response);
        fault!(AuditFault::OmitsRevisionOfTxn, self.state.revision *= u64::from(self.method != Method::Txn));
        match self.method {
            // Only its last response has the revision.
            Method::RangeStream => {}
            Method::Watch if number(response, WATCH_CREATED) == 0 => {}
            Method::Watch if number(response, WATCH_CANCELED) != 0 => {
                let reason = String::from_utf8_lossy(field(response, WATCH_CANCEL_REASON));
                let (code, error) = reason.split_once(" desc = ").unwrap_or(("", &*reason));
                let code = Code::ALL.into_iter().find(|known| code.ends_with(known.name()));
                self.write_line(code.unwrap_or(Code::InvalidArgument), error, b"");
            }
            _ => self.write_line(Code::Ok, "", response),
        }
    }

    fn identify_unknown_token(&mut self) {
        let Some((metadata, at)) = self.state.unknown_token.as_deref() else { return };
        if let Some(user) = self.authorizer.caller(Credentials::new(metadata, None, *at, Instant::now())) {
            self.state.caller.text("user", user.name());
            self.state.unknown_token = None;
            self.state.lacks_user = false;
        }
    }

    /// Logs the oldest waiting request.
    fn write_line(&mut self, code: Code, error: &str, response: &[u8]) {
        self.identify_unknown_token();
        let name = self.state.doubtful_name.take();
        let State { caller, requests, waiting, line, second, lacks_user, revision, .. } = &mut self.state;
        let Some((length, is_logged)) = waiting.pop_front() else { return };
        let request = requests.0.drain(..length);
        let revision = std::mem::take(revision);
        if !is_logged {
            return;
        }
        let now = since_epoch();
        if second.replace(now.as_secs()) != Some(now.as_secs()) {
            line.0 = format!("{{\"ts\":\"{}", timestamp(UNIX_EPOCH + now)).into();
        }
        line.0.truncate(r#"{"ts":"2025-01-31T10:11:12."#.len());
        line.digits(now.subsec_micros().into(), 6).raw("Z\"").raw(&caller.0);
        let is_rejected = code != Code::Ok && (*lacks_user || REJECTIONS.contains(&code));
        let is_too_long = length + name.as_ref().map_or(0, String::len) > MAX_REJECTED_BYTES && is_rejected;
        let mut is_truncated = is_too_long;
        if !is_too_long {
            if let Some(name) = &name {
                let is_user = code == Code::Ok || self.authorizer.policy().user(name).is_some();
                line.text("name", if is_user { name } else { without_password(name) });
                is_truncated = !is_user;
            }
            line.raw(request.as_slice());
        }
        if is_truncated {
            line.raw(",\"truncated\":true");
        }
        line.raw(",\"result\":\"").raw(code.name()).raw("\"").text("error", error);
        // Each of these results is the field after the header.
        let line = match self.method {
            Method::Txn if number(response, 2) != 0 => line.raw(",\"succeeded\":true"),
            Method::Txn if code == Code::Ok => line.raw(",\"succeeded\":false"),
            Method::DeleteRange => line.number("deleted", number(response, 2)),
            Method::LeaseGrant => line.id("lease", number(response, 2)),
            Method::MemberAdd => line.id("member", nested(response, 2).next().map_or(0, |m| number(m, 1))),
            _ => line,
        };
        self.queue.push(&line.number("revision", revision).raw("}\n").0);
    }

    /// An open stream or a spare record would keep the memory of its largest request.
    fn free_large_buffers(&mut self) {
        let State { requests, waiting, line, second, .. } = &mut self.state;
        if requests.0.capacity() > MAX_SPARE_BYTES && waiting.is_empty() {
            (*requests, *waiting, *line, *second) = (Json::default(), VecDeque::new(), Json::default(), None);
        }
    }
}

/// Empty if the message lacks it.
fn field(message: &[u8], tag: u32) -> &[u8] {
    nested(message, tag).next().unwrap_or_default()
}

impl CallRecord for Record {
    fn request(&mut self, message: &Bytes) {
        if std::mem::replace(&mut self.state.has_request, true) && self.method != Method::Watch {
            return;
        }
        let State { requests, waiting, path, doubtful_name, .. } = &mut self.state;
        let start = requests.0.len();
        let fields = RequestFields {
            out: &mut *requests,
            doubtful_name,
            settings: &self.queue.settings,
            matches: None,
        };
        if let Some(is_logged) = fields.append(self.method, path, message) {
            waiting.push_back((requests.0.len() - start, is_logged));
        }
    }

    fn response(&mut self, frame: &Frame) {
        if !self.state.waiting.is_empty() {
            frame.read_outline(|response| self.read_response(response));
            self.free_large_buffers();
        }
    }

    fn unsent_response(&mut self, frame: &Frame) {
        frame.read_outline(|response| self.read_revision(response));
    }

    fn end(mut self: Box<Self>, status: &Status) {
        let is_rejected = self.method.kind() == Kind::BidiStream
            && !matches!(status.code, Code::Ok | Code::Canceled | Code::DeadlineExceeded | Code::Unavailable);
        let had_request = std::mem::take(&mut self.state.has_request);
        // Without a waiting request, the result gets a line without keys.
        if (!had_request || is_rejected) && self.state.waiting.is_empty() {
            self.state.waiting.push_back((0, true));
        }
        // A text that is made at run time may quote the request.
        let error = if let std::borrow::Cow::Borrowed(fixed) = status.message { fixed } else { "" };
        while !self.state.waiting.is_empty() {
            self.write_line(status.code, error, b"");
        }
        self.free_large_buffers();
        if SPARE.with_borrow(VecDeque::len) < MAX_SPARE_RECORDS {
            SPARE.with_borrow_mut(|spare| spare.push_back(self));
        }
    }
}

/// A loop that stops may drop a call without ending it.
impl Drop for Record {
    fn drop(&mut self) {
        (0..self.state.waiting.len()).for_each(|_| self.write_line(Code::Unavailable, "", b""));
    }
}

/// Logs a unary call at the debug level, and passes it on to the audit log.
struct DebugRecord {
    audit: Option<Box<dyn CallRecord>>,
    call: (Method, &'static str, Option<SocketAddr>, Instant),
    request: Bytes,
    response: Option<Frame>,
}

impl DebugRecord {
    fn around(audit: Option<Box<dyn CallRecord>>, call: &NewCall<'_>) -> Box<dyn CallRecord> {
        let call = (call.method, call.path, call.address, Instant::now());
        Box::new(DebugRecord { audit, call, request: Bytes::new(), response: None })
    }
}

impl CallRecord for DebugRecord {
    fn request(&mut self, message: &Bytes) {
        self.audit.iter_mut().for_each(|audit| audit.request(message));
        self.request = message.clone();
    }

    fn response(&mut self, frame: &Frame) {
        self.audit.iter_mut().for_each(|audit| audit.response(frame));
        self.response = Some(frame.clone());
    }

    fn unsent_response(&mut self, frame: &Frame) {
        self.audit.iter_mut().for_each(|audit| audit.unsent_response(frame));
    }

    fn end(self: Box<Self>, status: &Status) {
        let DebugRecord { audit, call: (method, path, client, started), request, response } = *self;
        audit.into_iter().for_each(|audit| audit.end(status));
        let response = response.as_ref();
        let stats = match method {
            Method::Range => RequestStats::decode::<RangeRequest>(request, response),
            Method::Put => RequestStats::decode::<PutRequest>(request, response),
            Method::DeleteRange => RequestStats::decode::<DeleteRangeRequest>(request, response),
            Method::Txn => Txn::decode_request(request).ok().map(|txn| RequestStats::of(&txn, response)),
            _ => None,
        };
        stats.unwrap_or_else(RequestStats::unknown).debug(path, client, started.elapsed());
    }
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb::watch_request::RequestUnion;
    use api::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
    use prost::Message as _;

    use super::*;
    use crate::config::{AuditSettings, Auth};

    #[test]
    fn an_open_stream_keeps_no_large_buffer() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let opened = open(&AuditSettings::of_path(file.path().to_owned())).unwrap();
        let writer = AuditWriter::start(opened, prometheus::IntCounter::new("a", "b").unwrap()).unwrap();
        let authorizer = Arc::new(
            Authorizer::new(
                &Auth::default(),
                1,
                base::threads::CoreCount::detected(),
                Arc::new(Instant::now),
            )
            .unwrap(),
        );
        let queue = Arc::clone(&writer.queue);
        let mut record = Record { queue, authorizer, method: Method::Watch, state: State::default() };
        for length in [10 * MAX_SPARE_BYTES, 1] {
            let create = WatchCreateRequest { key: "k".repeat(length).into(), ..Default::default() };
            let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
            record.request(&Bytes::from(request.encode_to_vec()));
            let created = WatchResponse { created: true, ..Default::default() };
            record.response(&Frame::encode(&created, &mut bytes::BytesMut::new()));
            assert!(record.state.requests.0.capacity() + record.state.line.0.capacity() <= MAX_SPARE_BYTES);
        }
        serde_json::from_slice::<serde_json::Value>(&record.state.line.0).unwrap();
    }
}
