//! An S3 bucket in memory, below the HTTP client. Like a locked bucket, it rejects writes without a checksum. It
//! panics if an object is overwritten without a condition.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Write as _;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use hyper::{HeaderMap, Method, Response};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody,
    HttpService,
};
use reqwest::Url;

use super::machine::{Machine, sleep, true_time};
use crate::backup::clock::Clock as _;
use crate::backup::point::Time;

/// No socket is opened, but the library must find keys and an endpoint so that it looks for no others.
pub(super) const VARIABLES: [(&str, &str); 4] = [
    ("AWS_ENDPOINT", "http://127.0.0.1:1"),
    ("AWS_ACCESS_KEY_ID", "id"),
    ("AWS_SECRET_ACCESS_KEY", "hush"),
    ("AWS_METADATA_ENDPOINT", "http://127.0.0.1:1"),
];
const FRAME_BYTES: usize = 16 << 10;

#[derive(Clone, Debug)]
pub(super) struct Bucket(Arc<Mutex<State>>);

#[derive(Debug)]
pub(super) struct State {
    pub(super) objects: BTreeMap<String, (Bytes, Time)>,
    pub(super) machine: Arc<Machine>,
    pub(super) page_size: usize,
    /// The outcomes of the next requests.
    pub(super) faults: VecDeque<Option<Fault>>,
    /// Every request gets this fault until the time.
    pub(super) outage: Option<(Fault, Time)>,
    pub(super) bytes_per_second: Option<f64>,
    pub(super) rejects_deletes: bool,
    pub(super) requests: Vec<(Method, Url)>,
    /// The HTTP clients that were created, each with its own pool of connections.
    pub(super) clients: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Status(u16),
    Refused,
    /// The request takes effect, and the connection breaks.
    LostResponse,
    Silence,
    /// The request takes effect, and the response stops after its headers.
    SilentBody,
    /// The response pauses for this long before each frame but the first.
    Pauses(Duration),
}

impl Bucket {
    pub(super) fn new(machine: Arc<Machine>) -> Bucket {
        Bucket(Arc::new(Mutex::new(State {
            objects: BTreeMap::new(),
            machine,
            page_size: 1000,
            faults: VecDeque::new(),
            outage: None,
            bytes_per_second: None,
            rejects_deletes: false,
            requests: Vec::new(),
            clients: 0,
        })))
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }
}

impl HttpConnector for Bucket {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        self.state().clients += 1;
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait::async_trait]
impl HttpService for Bucket {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (head, body) = request.into_parts();
        let (url, body) = (Url::parse(&head.uri.to_string()).unwrap(), body.collect().await?.to_bytes());
        let (fault, rate) = self.state().receive(&head.method, &url);
        let transfer = move |bytes: usize| async move {
            if let Some(rate) = rate {
                sleep(Duration::from_secs_f64(bytes as f64 / rate)).await;
            }
        };
        let broken = |reason: &str| Err(HttpError::new_boxed(HttpErrorKind::Interrupted, reason.into()));
        transfer(body.len()).await;
        let (status, contents) = match fault {
            Some(Fault::Refused) => return broken("connection refused"),
            Some(Fault::Silence) => std::future::pending().await,
            Some(Fault::Status(status)) => (status, error_document("Busy")),
            _ if head.method == Method::PUT && !head.headers.contains_key("x-amz-checksum-sha256") => {
                (400, error_document("InvalidRequest"))
            }
            _ => self.state().serve(&head.method, &url, &head.headers, body),
        };
        let e_tag = self.state().e_tag(&url).unwrap_or_else(|| "1".to_owned());
        if fault == Some(Fault::LostResponse) {
            return broken("connection reset");
        }
        let frames: Vec<Bytes> =
            contents.chunks(FRAME_BYTES).map(|frame| contents.slice_ref(frame)).collect();
        let frames = stream::iter(frames).enumerate().then(move |(number, frame)| async move {
            if let Some(Fault::Pauses(pause)) = fault.filter(|_| number > 0) {
                sleep(pause).await;
            }
            if fault == Some(Fault::SilentBody) {
                std::future::pending::<()>().await;
            }
            transfer(frame.len()).await;
            Ok(Frame::data(frame))
        });
        let response = Response::builder().status(status).header("content-length", contents.len());
        let response =
            response.header("etag", e_tag).header("last-modified", "Fri, 15 Jan 2027 08:00:00 GMT");
        let response = if status == 429 { response.header("retry-after", "1") } else { response };
        Ok(response
            .body(HttpResponseBody::new(StreamBody::new(Unshared(Mutex::new(frames.boxed())))))
            .unwrap())
    }
}

/// Makes a stream `Sync`, as a response's body must be.
struct Unshared<S>(Mutex<S>);

impl<S: futures_util::Stream + Unpin> futures_util::Stream for Unshared<S> {
    type Item = S::Item;

    fn poll_next(
        self: std::pin::Pin<&mut Self>,
        context: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Option<S::Item>> {
        self.0.lock().unwrap().poll_next_unpin(context)
    }
}

impl State {
    fn receive(&mut self, method: &Method, url: &Url) -> (Option<Fault>, Option<f64>) {
        self.requests.push((method.clone(), url.clone()));
        let outage = self.outage.filter(|(_, until)| true_time() < *until).map(|(fault, _)| fault);
        (outage.or_else(|| self.faults.pop_front().flatten()), self.bytes_per_second)
    }

    fn e_tag(&self, url: &Url) -> Option<String> {
        let (contents, _) = self.objects.get(url.path().strip_prefix("/bucket/")?)?;
        Some(format!("\"{:x}\"", crc32c::crc32c(contents)))
    }

    fn serve(&mut self, method: &Method, url: &Url, headers: &HeaderMap, body: Bytes) -> (u16, Bytes) {
        match (method.as_str(), url.path().strip_prefix("/bucket/")) {
            ("PUT", Some(name)) => {
                let expected = headers.get("if-match").map(|e_tag| e_tag.to_str().unwrap().to_owned());
                if expected.is_some() || headers.contains_key("if-none-match") {
                    if expected != self.e_tag(url) {
                        return (412, error_document("PreconditionFailed"));
                    }
                    self.objects.remove(name);
                }
                let modified = Time(self.machine.wall().0 / 1_000_000 * 1_000_000);
                assert!(
                    self.objects.insert(name.to_owned(), (body, modified)).is_none(),
                    "{name} is overwritten"
                );
                (200, Bytes::new())
            }
            ("GET", Some(name)) => match self.objects.get(name) {
                Some((contents, _)) => (200, contents.clone()),
                None => (404, error_document("NoSuchKey")),
            },
            ("GET", None) => (200, self.list(&url.query_pairs().into_owned().collect()).into()),
            ("POST", None) if self.rejects_deletes => (403, error_document("AccessDenied")),
            ("POST", None) => {
                let mut deleted = String::new();
                for rest in std::str::from_utf8(&body).unwrap().split("<Key>").skip(1) {
                    let (name, _) = rest.split_once('<').unwrap();
                    self.objects.remove(name);
                    write!(deleted, "<Deleted><Key>{name}</Key></Deleted>").unwrap();
                }
                (200, format!("<DeleteResult>{deleted}</DeleteResult>").into())
            }
            _ => panic!("{method} {url}"),
        }
    }

    fn list(&self, query: &BTreeMap<String, String>) -> String {
        let prefix = query.get("prefix").cloned().unwrap_or_default();
        let after = query.get("continuation-token").or(query.get("start-after")).unwrap_or(&prefix);
        let mut found = self.objects.range(after.clone()..).filter(|(name, _)| *name != after);
        let mut rows = String::new();
        if query.contains_key("delimiter") {
            for directory in
                found.filter_map(|(name, _)| Some(name.split_once('/')?.0)).collect::<BTreeSet<_>>()
            {
                write!(rows, "<CommonPrefixes><Prefix>{directory}/</Prefix></CommonPrefixes>").unwrap();
            }
        } else {
            let mut next = || found.next().filter(|(name, _)| name.starts_with(&prefix));
            let page: Vec<_> = std::iter::from_fn(&mut next).take(self.page_size).collect();
            for (name, (contents, modified)) in &page {
                let fields =
                    format!("<Size>{}</Size><LastModified>{modified}</LastModified>", contents.len());
                write!(rows, "<Contents><Key>{name}</Key>{fields}</Contents>").unwrap();
            }
            if let Some((last, _)) = page.last().filter(|_| page.len() == self.page_size && next().is_some())
            {
                write!(rows, "<NextContinuationToken>{last}</NextContinuationToken>").unwrap();
            }
        }
        format!("<ListBucketResult>{rows}</ListBucketResult>")
    }
}

fn error_document(code: &str) -> Bytes {
    format!("<Error><Code>{code}</Code></Error>").into()
}
