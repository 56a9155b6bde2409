//! A fake etcd with fault injection. It implements only what the loads need, and runs on a thread of the test process.

mod kv;
pub(crate) mod lease;
pub(crate) mod process;
pub(crate) mod snapshot;
pub(crate) mod watch;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::Duration;

use api::etcdserverpb::{
    AuthenticateRequest, AuthenticateResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, ResponseHeader, StatusResponse, TxnRequest,
};
use api::mvccpb::KeyValue;
use bytes::{BufMut, Bytes, BytesMut};
use h2::RecvStream;
use h2::server::SendResponse;
use harness::test_support::{Port, memory_dir};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response};
use prost::Message;
use rustls::ServerConfig;
use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Faults {
    /// Stalls for one second at this request.
    pub(crate) stall_after: Option<u64>,
    /// Exits at this request.
    pub(crate) die_after: Option<u64>,
    pub(crate) reject_each: Option<u64>,
    /// Responds to every nth write with the oldest revision.
    pub(crate) old_revision_each: Option<u64>,
    /// Commits every nth transaction even if its compares fail.
    pub(crate) blind_txn_each: Option<u64>,
    /// Fails every nth transaction that has compares, even if they succeed.
    pub(crate) false_conflict_each: Option<u64>,
    pub(crate) lease: Option<(lease::Fault, u64)>,
    /// A fault in every second snapshot.
    pub(crate) snapshot: Option<snapshot::Fault>,
    pub(crate) watch: Option<(watch::Fault, u64)>,
    /// Omits the first key of a range from the keys and from the count.
    pub(crate) hides_key: bool,
    /// Changes the first byte of each value that it reads.
    pub(crate) changes_values: bool,
    pub(crate) requires_token: bool,
    /// With `requires_token`: a token expires after this many uses.
    pub(crate) token_uses: Option<u64>,
    /// Does not implement `Authenticate`.
    pub(crate) no_auth: bool,
    /// Lists different members under the same cluster id.
    pub(crate) other_members: bool,
    pub(crate) is_follower: bool,
    pub(crate) tls: bool,
}

const STALL: Duration = Duration::from_secs(1);
/// Identifies the reads with which a load checks for other keys. They are not counted, and have no faults.
const CHECKED_PAGE_KEYS: i64 = 50_000;
const INVALID_TOKEN: Rejection = ("16", "etcdserver: invalid auth token");

pub(crate) struct Fake {
    pub(crate) address: SocketAddr,
    state: Arc<State>,
    pub(crate) cacert: Option<PathBuf>,
    _dir: TempDir,
    /// Stays reserved after the fake dies, so that a client that reconnects cannot reach the fake of another test.
    _port: Port,
    stop: Option<tokio::sync::oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct State {
    faults: Faults,
    request_count: AtomicU64,
    writes: AtomicU64,
    token_uses: AtomicU64,
    conditional_txns: AtomicU64,
    /// Shared by the members of a cluster.
    revision: Arc<AtomicI64>,
    cluster: u64,
    keys: Mutex<BTreeMap<Bytes, KeyValue>>,
    leases: lease::Leases,
    snapshots: AtomicU64,
    watches: watch::Watches,
    die: tokio::sync::Notify,
    pause: Mutex<()>,
}

impl Fake {
    pub(crate) fn start(faults: Faults) -> Fake {
        static CLUSTERS: AtomicU64 = AtomicU64::new(1);
        let cluster = CLUSTERS.fetch_add(1, Ordering::Relaxed);
        let revision = Arc::new(AtomicI64::new(1));
        Fake::start_member(State { faults, revision, cluster, ..State::default() })
    }

    /// Starts another member with the same cluster id and revision counter.
    pub(crate) fn add_member(&self, faults: Faults) -> Fake {
        let State { revision, cluster, .. } = &*self.state;
        Fake::start_member(State {
            faults,
            revision: revision.clone(),
            cluster: *cluster,
            ..State::default()
        })
    }

    fn start_member(state: State) -> Fake {
        let faults = state.faults;
        let dir = memory_dir();
        let state = Arc::new(state);
        let (tls, cacert) = if faults.tls {
            let certified = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
            let path = dir.path().join("ca.pem");
            std::fs::write(&path, certified.cert.pem()).unwrap();
            let key =
                rustls::pki_types::PrivateKeyDer::try_from(certified.signing_key.serialize_der()).unwrap();
            let provider = Arc::new(net::tls::provider());
            let mut config = ServerConfig::builder_with_provider(provider)
                .with_safe_default_protocol_versions()
                .unwrap()
                .with_no_client_auth()
                .with_single_cert(vec![certified.cert.der().clone()], key)
                .unwrap();
            config.alpn_protocols = vec![b"h2".to_vec()];
            (Some(TlsAcceptor::from(Arc::new(config))), Some(path))
        } else {
            (None, None)
        };
        let (stop, stopped) = tokio::sync::oneshot::channel();
        let port = Port::reserve().unwrap();
        let listener = std::net::TcpListener::bind(port.address()).unwrap();
        listener.set_nonblocking(true).unwrap();
        let own = state.clone();
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            let tasks = tokio::task::LocalSet::new();
            tasks.block_on(&runtime, async move {
                let listener = TcpListener::from_std(listener).unwrap();
                tokio::select! {
                    () = accept(listener, tls, own.clone()) => {}
                    _ = stopped => {}
                    () = own.die.notified() => {}
                }
            });
        });
        Fake {
            address: port.address(),
            _port: port,
            state,
            cacert,
            _dir: dir,
            stop: Some(stop),
            thread: Some(thread),
        }
    }

    /// The number of KV and lease requests received.
    pub(crate) fn request_count(&self) -> u64 {
        self.state.request_count.load(Ordering::Relaxed)
    }

    /// Blocks KV and lease requests until the guard is dropped.
    pub(crate) fn pause(&self) -> MutexGuard<'_, ()> {
        self.state.pause.lock().unwrap()
    }

    /// Writes a key as another client.
    pub(crate) fn put(&self, key: &str) {
        let revision = self.state.revision.fetch_add(1, Ordering::Relaxed) + 1;
        self.state.put(PutRequest { key: key.to_owned().into(), ..PutRequest::default() }, revision);
    }

    pub(crate) fn keys(&self) -> Vec<Bytes> {
        self.state.keys.lock().unwrap().keys().cloned().collect()
    }

    pub(crate) fn values(&self) -> Vec<Bytes> {
        self.state.keys.lock().unwrap().values().map(|kv| kv.value.clone()).collect()
    }

    /// The number of live leases, and of leases ever granted.
    pub(crate) fn leases(&self) -> (usize, u64) {
        self.state.leases.count()
    }
}

impl Drop for Fake {
    fn drop(&mut self) {
        drop(self.stop.take());
        let ended = self.thread.take().unwrap().join();
        assert!(ended.is_ok() || std::thread::panicking(), "the fake received an invalid request");
    }
}

async fn accept(listener: TcpListener, tls: Option<TlsAcceptor>, state: Arc<State>) {
    loop {
        let (socket, _) = listener.accept().await.unwrap();
        socket.set_nodelay(true).unwrap();
        let (tls, state) = (tls.clone(), state.clone());
        tokio::task::spawn_local(async move {
            match tls {
                None => serve(socket, state).await,
                Some(tls) => {
                    if let Ok(socket) = tls.accept(socket).await {
                        serve(socket, state).await;
                    }
                }
            }
        });
    }
}

async fn serve<S: AsyncRead + AsyncWrite + Unpin>(socket: S, state: Arc<State>) {
    let Ok(mut connection) = h2::server::handshake(socket).await else { return };
    while let Some(Ok((request, respond))) = connection.accept().await {
        tokio::task::spawn_local(call(request, respond, state.clone()));
    }
}

/// A gRPC status code and message.
type Rejection = (&'static str, &'static str);

async fn call(request: Request<RecvStream>, mut respond: SendResponse<Bytes>, state: Arc<State>) {
    let token = request.headers().get("token").map(|token| token.to_str().unwrap().to_owned());
    let path = request.uri().path().to_owned();
    assert_eq!(request.headers()["te"], "trailers");
    assert_eq!(request.headers()["content-type"], "application/grpc");
    let mut body = request.into_body();
    match path.as_str() {
        "/etcdserverpb.Lease/LeaseKeepAlive" => return lease::keep_alive(body, respond, &state, token).await,
        "/etcdserverpb.Watch/Watch" => return watch::stream(body, respond, state, token).await,
        "/etcdserverpb.Maintenance/Snapshot" if state.check_token(token.as_deref()).is_ok() => {
            return snapshot::stream(respond, &state).await;
        }
        _ => {}
    }
    let mut bytes = BytesMut::new();
    while let Some(chunk) = body.data().await {
        let Ok(chunk) = chunk else { return };
        let _ = body.flow_control().release_capacity(chunk.len());
        bytes.extend_from_slice(&chunk);
    }
    let length = u32::from_be_bytes(bytes[1..5].try_into().unwrap()) as usize;
    assert!(bytes[0] == 0 && bytes.len() == 5 + length, "one uncompressed message");
    let response = state.handle(&path, token.as_deref(), &bytes[5..]);
    let head = Response::builder().header("content-type", "application/grpc");
    // The client may have disconnected.
    match response {
        Ok(response) => {
            if let Ok(mut send) = respond.send_response(head.body(()).unwrap(), false) {
                let _ = send.send_data(framed(&response), false);
                let _ = send.send_trailers(success());
            }
        }
        Err((code, message)) => {
            let head = head.header("grpc-status", code).header("grpc-message", message);
            let _ = respond.send_response(head.body(()).unwrap(), true);
        }
    }
}

/// Reads the next gRPC message of a request. Returns `None` at its end or after an error.
async fn next_message(body: &mut RecvStream, buffer: &mut BytesMut) -> Option<BytesMut> {
    loop {
        let end = buffer.get(1..5).map(|length| 5 + u32::from_be_bytes(length.try_into().unwrap()) as usize);
        if let Some(end) = end.filter(|end| *end <= buffer.len()) {
            return Some(buffer.split_to(end).split_off(5));
        }
        let chunk = body.data().await?.ok()?;
        let _ = body.flow_control().release_capacity(chunk.len());
        buffer.extend_from_slice(&chunk);
    }
}

/// Adds the gRPC length prefix.
fn framed(message: &[u8]) -> Bytes {
    let mut framed = BytesMut::new();
    framed.put_u8(0);
    framed.put_u32(message.len() as u32);
    framed.put_slice(message);
    framed.freeze()
}

fn success() -> HeaderMap {
    HeaderMap::from_iter([(HeaderName::from_static("grpc-status"), HeaderValue::from_static("0"))])
}

/// Counts an occurrence, and returns whether its number is a multiple of `period`.
fn is_nth(counter: &AtomicU64, period: Option<u64>) -> bool {
    let number = counter.fetch_add(1, Ordering::Relaxed) + 1;
    period.is_some_and(|period| number.is_multiple_of(period))
}

impl State {
    fn header(&self, revision: i64) -> Option<ResponseHeader> {
        Some(ResponseHeader { revision, cluster_id: self.cluster, member_id: 2, raft_term: 3 })
    }

    fn now(&self) -> Option<ResponseHeader> {
        self.header(self.revision.load(Ordering::Relaxed))
    }

    fn token(&self) -> String {
        let uses = self.token_uses.load(Ordering::Relaxed);
        format!("abcdefgh.{}", uses / self.faults.token_uses.unwrap_or(u64::MAX))
    }

    fn check_token(&self, token: Option<&str>) -> Result<(), Rejection> {
        match token {
            _ if !self.faults.requires_token => Ok(()),
            None => Err(("3", "etcdserver: user name is empty")),
            Some(token) if token != self.token() => Err(INVALID_TOKEN),
            Some(_) => {
                self.token_uses.fetch_add(1, Ordering::Relaxed);
                Ok(())
            }
        }
    }

    fn handle(&self, path: &str, token: Option<&str>, request: &[u8]) -> Result<Vec<u8>, Rejection> {
        let now = || self.now();
        if path == "/etcdserverpb.Auth/Authenticate" {
            if self.faults.no_auth {
                return Err(("12", "etcdserver: Authenticate is not there yet"));
            }
            let AuthenticateRequest { name, password } = AuthenticateRequest::decode(request).unwrap();
            if !self.faults.requires_token {
                return Err(("9", "etcdserver: authentication is not enabled"));
            }
            if (name.as_str(), password.as_str()) != ("root", "right:one") {
                return Err(("3", "etcdserver: authentication failed, invalid user ID or password"));
            }
            return Ok(AuthenticateResponse { header: now(), token: self.token() }.encode_to_vec());
        }
        self.check_token(token)?;
        if path == "/etcdserverpb.Maintenance/Status" {
            let status = StatusResponse {
                header: now(),
                version: "3.7.1-fake".to_owned(),
                leader: if self.faults.is_follower { 1 } else { 2 },
                ..StatusResponse::default()
            };
            return Ok(status.encode_to_vec());
        }
        if path == "/etcdserverpb.Cluster/MemberList" {
            let port = if self.faults.other_members { 2 } else { 1 };
            let client_urls = vec![format!("http://127.0.0.1:{port}")];
            let members = vec![api::etcdserverpb::Member { id: 2, client_urls, ..Default::default() }];
            let list = api::etcdserverpb::MemberListResponse { header: now(), members };
            return Ok(list.encode_to_vec());
        }
        if path == "/etcdserverpb.KV/Range" {
            let range = RangeRequest::decode(request).unwrap();
            if range.keys_only && range.limit == CHECKED_PAGE_KEYS {
                return Ok(self.range(&range).encode_to_vec());
            }
        }
        drop(self.pause.lock());
        let request_count = self.request_count.fetch_add(1, Ordering::Relaxed) + 1;
        if self.faults.stall_after == Some(request_count) {
            // This blocks the only thread, so all requests stall.
            std::thread::sleep(STALL);
        }
        if self.faults.die_after == Some(request_count) {
            self.die.notify_one();
        }
        let each = |period: Option<u64>| period.is_some_and(|period| request_count.is_multiple_of(period));
        if each(self.faults.reject_each) {
            return Err(("8", "etcdserver: too many requests"));
        }
        // Returns the new revision and the header to send, which may carry a stale revision.
        let write = || {
            let revision = self.revision.fetch_add(1, Ordering::Relaxed) + 1;
            let is_stale = is_nth(&self.writes, self.faults.old_revision_each);
            (revision, self.header(if is_stale { 2 } else { revision }))
        };
        match path {
            "/etcdserverpb.KV/Put" => {
                let put = PutRequest::decode(request).unwrap();
                if put.lease != 0 && !self.leases.exists(put.lease) {
                    return Err(lease::NOT_FOUND);
                }
                let (revision, header) = write();
                self.put(put, revision);
                Ok(PutResponse { header, prev_kv: None }.encode_to_vec())
            }
            "/etcdserverpb.KV/Range" => {
                let mut response = self.range(&RangeRequest::decode(request).unwrap());
                response.header = now();
                Ok(response.encode_to_vec())
            }
            "/etcdserverpb.KV/Txn" => {
                let txn = TxnRequest::decode(request).unwrap();
                let mut is_satisfied = txn.compare.iter().all(|compare| self.is_satisfied(compare));
                if !txn.compare.is_empty() {
                    is_satisfied |= each(self.faults.blind_txn_each);
                    is_satisfied &= !is_nth(&self.conditional_txns, self.faults.false_conflict_each);
                }
                let operations = if is_satisfied { &txn.success } else { &txn.failure };
                let (revision, header) = if kv::writes(operations) { write() } else { (0, now()) };
                Ok(self.txn(operations, is_satisfied, revision, header).encode_to_vec())
            }
            "/etcdserverpb.KV/DeleteRange" => {
                let delete = DeleteRangeRequest::decode(request).unwrap();
                let (revision, header) = write();
                let deleted = self.delete(&delete, revision);
                Ok(DeleteRangeResponse { header, deleted, prev_kvs: Vec::new() }.encode_to_vec())
            }
            "/etcdserverpb.KV/Compact" => self.compact(request),
            "/etcdserverpb.Lease/LeaseGrant" => self.grant(request, request_count),
            "/etcdserverpb.Lease/LeaseRevoke" => self.revoke(request),
            _ => Err(("12", "unknown method")),
        }
    }
}
