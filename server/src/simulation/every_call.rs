//! Makes every call of a member's client port, on every route and with every kind of credentials.
//!
//! The methods and their requests come from the descriptors, and the paths from the routes. No time passes, so the
//! result of a call is whether the member admits it. The oracle does not know the admitted calls, so the cluster must
//! not run afterward.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::etcdserverpb::WatchResponse;
use api::schema::{self, Kind};
use bytes::{Bytes, BytesMut};
use features::console::Site;
use net::front::grpc::{self, Call, CallId, CallTimer, Frame, Metadata, Method, Outcome, Services, Status};
use net::front::http::{HttpOutcome, HttpRequest};
use net::front::testing::FakeStreamClient;
use prost::{Message as _, encoding};
use server_base::admin_api;

use super::request::{GUEST, Key, ROOT};
use crate::config::HttpOptions;
use crate::services::{PAGES, Router};
use crate::{Member, gateway};

/// The key of every request.
pub(super) const KEY: Key = b'a';
const WRONG_TOKEN: &str = "abcdefghijklmnopqrstuvwx.1";

/// A user presents a certificate, because a login needs a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Caller {
    Anonymous,
    WrongToken,
    Guest,
    Root,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Question {
    /// The gRPC path of the method, or the path of the page.
    pub(super) subject: &'static str,
    /// The path as the client sends it.
    pub(super) path: String,
    pub(super) caller: Caller,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// The member has responded, or has started the work.
    Served,
    /// The caller has no permission.
    Denied,
    Failed(String),
}

pub(super) fn answers(member: &Arc<Member>) -> BTreeMap<Question, Answer> {
    let options = HttpOptions { gateway: true, ..HttpOptions::default() };
    let mut router = Router::new(Arc::clone(member), options);
    router.console = Some(Arc::new(Site::new([])));
    let mut answers = BTreeMap::new();
    for caller in [Caller::Anonymous, Caller::WrongToken, Caller::Guest, Caller::Root] {
        let over_grpc = grpc_paths().map(|path| (path.to_owned(), grpc_head(&router, path, caller)));
        let over_http = gateway::paths().chain(Site::call_paths()).map(|path| {
            let rpc = router.rpc(&http_head("POST", &path, caller)).expect("the path has a route");
            (path, (rpc.method, rpc.metadata))
        });
        for (path, (method, metadata)) in over_grpc.chain(over_http) {
            let subject = metadata.extension().unwrap_or(method.path());
            let answer = call(&router, member, method, &metadata, caller, request_for(subject));
            answers.insert(Question { subject, path, caller }, answer);
        }
    }
    for &(subject, _) in PAGES {
        let question = Question { subject, path: subject.to_owned(), caller: Caller::Anonymous };
        answers.insert(question, get(&router, subject));
    }
    answers
}

fn grpc_paths() -> impl Iterator<Item = &'static str> {
    api::METHODS.iter().map(|rpc| rpc.path).chain(admin_api::calls().iter().map(|call| call.path))
}

/// The health service has no descriptors, and gets an empty request.
fn request_for(path: &str) -> Bytes {
    let descriptor = schema::CALLS.iter().chain(admin_api::calls()).find(|call| call.path == path);
    descriptor.map(|call| request(call.request)).unwrap_or_default().into()
}

fn grpc_head(router: &Router, path: &str, caller: Caller) -> (Method, Metadata) {
    let metadata = match caller {
        Caller::WrongToken => Metadata::with_token(WRONG_TOKEN.parse().unwrap()),
        _ => Metadata::default(),
    };
    match router.find_extension(path.as_bytes()) {
        Some(path) => (Method::EXTENSION, metadata.with_extension(path)),
        None => (Method::find(path.as_bytes()).expect("the router knows the method"), metadata),
    }
}

fn http_head(method: &str, path: &str, caller: Caller) -> HttpRequest {
    let mut headers = vec![("host".to_owned(), Bytes::from("localhost"))];
    if caller == Caller::WrongToken {
        headers.push(("authorization".to_owned(), Bytes::from(WRONG_TOKEN)));
    }
    HttpRequest { method: method.into(), path: path.into(), headers, ..HttpRequest::default() }
}

/// A request about [`KEY`] or about root, which needs neither a leader nor a password's hash if it can avoid them.
fn request(message: &schema::Message) -> Vec<u8> {
    let mut bytes = Vec::new();
    for field in message.fields {
        let contents = match (&field.kind, field.name) {
            (Kind::Bytes, "key" | "name" | "text") => vec![KEY],
            (Kind::String, "name" | "role") => ROOT.into(),
            (Kind::Message(inner), "create_request" | "success" | "request_range" | "options" | "leader") => {
                request(inner)
            }
            (Kind::Bool, "serializable" | "no_password") => {
                encoding::bool::encode(field.number, &true, &mut bytes);
                continue;
            }
            _ => continue,
        };
        encoding::bytes::encode(field.number, &contents, &mut bytes);
    }
    bytes
}

fn call(
    router: &Router,
    member: &Member,
    method: Method,
    metadata: &Metadata,
    caller: Caller,
    request: Bytes,
) -> Answer {
    let common_name = match caller {
        Caller::Anonymous | Caller::WrongToken => None,
        Caller::Guest => Some(GUEST),
        Caller::Root => Some(ROOT),
    };
    // Without an id, the member denies a call at once and does not catch up first.
    let (id, now) = (CallId::none(), member.now());
    let (laps, buffer) = (&CallTimer::default(), &mut BytesMut::new());
    let call = Call { method, id, metadata, common_name, address: None, now, alone: false, laps, buffer };
    if !method.runs_as_stream() {
        return match router.unary(call, request) {
            Outcome::Ready(Err(status)) => answer_of_error(&status.message),
            Outcome::Ready(Ok(_)) | Outcome::Pending(_) => Answer::Served,
        };
    }
    let mut client = FakeStreamClient::new(1);
    match router.open_stream(call, client.waker()) {
        Ok(mut stream) => client.enter(now, |out| stream.message(request, out)),
        Err(status) => return answer_of_error(&status.message),
    }
    answer_of_stream(method, client.take_sent().first(), client.ended())
}

fn answer_of_stream(method: Method, first: Option<&Frame>, end: Option<&Status>) -> Answer {
    match (method, first, end) {
        (Method::Watch, Some(frame), _) => {
            let response = WatchResponse::decode(frame.message()).unwrap();
            if response.canceled { answer_of_error(&response.cancel_reason) } else { Answer::Served }
        }
        // As in etcd, a denied observer gets no error.
        (Method::Observe, None, Some(status)) if *status == Status::OK => Answer::Denied,
        (_, None, Some(status)) => answer_of_error(&status.message),
        _ => Answer::Served,
    }
}

fn answer_of_error(text: &str) -> Answer {
    // An alarm's error precedes that of a permission.
    let denials = [grpc::USER_EMPTY, grpc::PERMISSION_DENIED, grpc::INVALID_AUTH_TOKEN, grpc::CORRUPT];
    if denials.iter().any(|denial| text.contains(&*denial.message)) {
        Answer::Denied
    } else if text.contains(&*grpc::REQUEST_TOO_MANY_REQUESTS.message) {
        // The earlier calls have filled the queue, which only an admitted call reaches.
        Answer::Served
    } else {
        Answer::Failed(text.to_owned())
    }
}

fn get(router: &Router, path: &str) -> Answer {
    let HttpOutcome::Ready(response) = router.http(http_head("GET", path, Caller::Anonymous)) else {
        return Answer::Served;
    };
    match response.status {
        ..400 => Answer::Served,
        404 => Answer::Denied,
        status => Answer::Failed(format!("HTTP status {status}")),
    }
}
