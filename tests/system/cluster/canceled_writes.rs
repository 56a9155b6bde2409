//! A cancellation reaches the member's write on every route.
//!
//! All writes wait at a follower, which must catch up with a paused leader because their token is from its future.
//! Their calls end in each way, the leader resumes, and their keys are written again. Clients that stay show that the
//! writes have only waited. `server/src/simulation/tests/cancellation.rs` has the other places of a wait.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use api::etcdserverpb::request_op::Request::RequestPut;
use api::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RequestOp, TxnRequest,
};
use api::v3electionpb::CampaignRequest;
use api::v3lockpb::LockRequest;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use cluster_tests::{Client, Plan, eventually};
use h2::client::ResponseFuture;
use h2::{Reason, SendStream};
use harness::test_support::{MetricsPage, Proxy, server_binary};
use prost::Message;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;

use crate::gateway::streams::WebSocket;

const FUTURE_TOKEN: &str = "future.999999";
const DEADLINE: &str = "500m";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Route {
    Grpc,
    GrpcProxy,
    TcpGateway,
    JsonOverHttp1,
    JsonOverHttp2,
    WebSocket,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ending {
    Stays,
    ResetStream,
    ClosedConnection,
    Deadline,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Write {
    Put,
    DeleteRange,
    Txn,
    LeaseRevoke,
    Lock,
    Campaign,
}

const ROUTES: [Route; 6] = [
    Route::Grpc,
    Route::GrpcProxy,
    Route::TcpGateway,
    Route::JsonOverHttp1,
    Route::JsonOverHttp2,
    Route::WebSocket,
];
const ENDINGS: [Ending; 4] = [Ending::Stays, Ending::ResetStream, Ending::ClosedConnection, Ending::Deadline];
/// Each has the name of its method. The metrics omit locks and campaigns, so these start and end before the others.
const WRITES: [Write; 6] =
    [Write::Lock, Write::Campaign, Write::Put, Write::DeleteRange, Write::Txn, Write::LeaseRevoke];

#[derive(Clone, Copy, Debug)]
struct Case {
    route: Route,
    ending: Ending,
    write: Write,
    /// Also names the key.
    lease: i64,
}

fn all_cases() -> Vec<Case> {
    let mut cases = Vec::new();
    for route in ROUTES {
        let is_possible = |ending: &Ending| match route {
            // HTTP/1.1 has no streams, and a browser sets no headers for a WebSocket.
            Route::JsonOverHttp1 => *ending != Ending::ResetStream,
            Route::WebSocket => matches!(ending, Ending::Stays | Ending::ClosedConnection),
            _ => true,
        };
        for ending in ENDINGS.into_iter().filter(is_possible) {
            for write in WRITES {
                cases.push(Case { route, ending, write, lease: cases.len() as i64 + 1 });
            }
        }
    }
    cases
}

impl Case {
    fn name(self) -> String {
        format!("name{}", self.lease)
    }

    /// The key that a lock of that name and lease has.
    fn key(self) -> String {
        format!("{}/{:x}", self.name(), self.lease)
    }

    fn put(self, value: &'static str) -> PutRequest {
        PutRequest { key: self.key().into(), value: value.into(), ..Default::default() }
    }

    fn creates_key(self) -> bool {
        matches!(self.write, Write::Lock | Write::Campaign)
    }

    fn value_before(self) -> Option<&'static str> {
        (!self.creates_key()).then_some("before")
    }

    async fn prepare(self, client: &Client) -> Result<()> {
        client.lease().lease_grant(LeaseGrantRequest { id: self.lease, ttl: 3600 }).await?;
        if let Some(value) = self.value_before() {
            client.kv().put(PutRequest { lease: self.lease, ..self.put(value) }).await?;
        }
        Ok(())
    }

    fn grpc_request(self) -> (&'static str, Vec<u8>) {
        let (name, lease, put) = (Bytes::from(self.name()), self.lease, self.put("canceled"));
        let (path, message) = match self.write {
            Write::Put => ("/etcdserverpb.KV/Put", put.encode_to_vec()),
            Write::DeleteRange => {
                let delete = DeleteRangeRequest { key: put.key, ..Default::default() };
                ("/etcdserverpb.KV/DeleteRange", delete.encode_to_vec())
            }
            Write::Txn => {
                let success = vec![RequestOp { request: Some(RequestPut(put)) }];
                ("/etcdserverpb.KV/Txn", TxnRequest { success, ..Default::default() }.encode_to_vec())
            }
            Write::LeaseRevoke => {
                ("/etcdserverpb.Lease/LeaseRevoke", LeaseRevokeRequest { id: lease }.encode_to_vec())
            }
            Write::Lock => ("/v3lockpb.Lock/Lock", LockRequest { name, lease }.encode_to_vec()),
            Write::Campaign => {
                let campaign = CampaignRequest { name, lease, value: put.value };
                ("/v3electionpb.Election/Campaign", campaign.encode_to_vec())
            }
        };
        (path, [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat())
    }

    fn json_request(self) -> (&'static str, Vec<u8>) {
        let (name, key, lease) = (STANDARD.encode(self.name()), STANDARD.encode(self.key()), self.lease);
        let put = json!({ "key": key, "value": STANDARD.encode("canceled") });
        let (path, body): (_, Value) = match self.write {
            Write::Put => ("/v3/kv/put", put),
            Write::DeleteRange => ("/v3/kv/deleterange", json!({ "key": key })),
            Write::Txn => ("/v3/kv/txn", json!({ "success": [{ "request_put": put }] })),
            Write::LeaseRevoke => ("/v3/lease/revoke", json!({ "ID": lease })),
            Write::Lock => ("/v3/lock/lock", json!({ "name": name, "lease": lease })),
            Write::Campaign => ("/v3/election/campaign", json!({ "name": name, "lease": lease })),
        };
        (path, body.to_string().into_bytes())
    }

    /// Sends the write on a connection of its own. The client has no timer, so only the server enforces the deadline.
    async fn send(self, address: SocketAddr) -> Result<OpenCall> {
        if self.route == Route::WebSocket {
            let (path, body) = self.json_request();
            let token = format!("Bearer, {FUTURE_TOKEN}");
            let mut socket =
                WebSocket::open(&address.to_string(), path, &[("Sec-WebSocket-Protocol", &token)]);
            socket.send(1, str::from_utf8(&body)?);
            return Ok(OpenCall::Http1(TcpStream::from_std(socket.into_nonblocking()?)?));
        }
        let is_json = matches!(self.route, Route::JsonOverHttp1 | Route::JsonOverHttp2);
        let (path, body) = if is_json { self.json_request() } else { self.grpc_request() };
        let content_type = if is_json { "application/json" } else { "application/grpc" };
        let mut headers = vec![("content-type", content_type), ("authorization", FUTURE_TOKEN)];
        if self.ending == Ending::Deadline {
            headers.push(("grpc-timeout", DEADLINE));
        }

        let mut socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        if self.route == Route::JsonOverHttp1 {
            socket.write_all(&harness::test_support::http::request("POST", path, &headers, body)).await?;
            return Ok(OpenCall::Http1(socket));
        }
        let (client, connection) = h2::client::handshake(socket).await?;
        let connection = tokio::spawn(async move { _ = connection.await });
        let head = http::Request::post(format!("http://{address}{path}"));
        let head = headers.into_iter().fold(head, |head, (name, value)| head.header(name, value));
        let mut client = client.ready().await?;
        let (response, mut request) = client.send_request(head.body(())?, false)?;
        request.send_data(Bytes::from(body), true)?;
        Ok(OpenCall::Http2 { _client: client, connection, request, response })
    }
}

enum OpenCall {
    Http1(TcpStream),
    Http2 {
        /// Keeps the connection open after the call has ended.
        _client: h2::client::SendRequest<Bytes>,
        connection: JoinHandle<()>,
        request: SendStream<Bytes>,
        response: ResponseFuture,
    },
}

impl OpenCall {
    async fn wait_for_response(&mut self) -> Result<()> {
        match self {
            OpenCall::Http1(socket) => _ = socket.read_u8().await?,
            OpenCall::Http2 { response, .. } => _ = response.await?,
        }
        Ok(())
    }

    async fn end(&mut self, ending: Ending) -> Result<()> {
        match (self, ending) {
            (OpenCall::Http2 { request, .. }, Ending::ResetStream) => request.send_reset(Reason::CANCEL),
            (OpenCall::Http2 { connection, .. }, Ending::ClosedConnection) => connection.abort(),
            (OpenCall::Http1(socket), Ending::ClosedConnection) => socket.shutdown().await?,
            _ => {}
        }
        Ok(())
    }
}

/// Waits until the member's metrics show as many open writes as the cases with these endings have.
async fn wait_for_open_writes(member: SocketAddr, endings: &[Ending]) -> Result<()> {
    let is_counted = |case: &Case| endings.contains(&case.ending) && !case.creates_key();
    let expected = all_cases().into_iter().filter(is_counted).count();
    let check = async || {
        let page = MetricsPage::get(member)?;
        let open_of = |write: Write| {
            let method = format!("grpc_method=\"{write:?}\"");
            page.sum(&["grpc_server_started_total", &method])
                - page.sum(&["grpc_server_handled_total", &method])
        };
        let open: f64 = WRITES.into_iter().map(open_of).sum();
        ensure!(open == expected as f64, "it has {open}");
        Ok(())
    };
    eventually(&format!("the member has {expected} open writes"), check).await
}

#[tokio::test]
async fn no_route_lets_a_canceled_write_be_applied() -> Result<()> {
    let (leader, follower) = (0, 1);
    let mut cluster = Plan::of(2).prepare()?;
    // The follower must keep its leader during the pause.
    cluster[follower].set_flag("--election-timeout=50000");
    cluster.start().await?;
    if cluster.leader().await? != leader {
        cluster.move_leader(leader).await?;
    }
    let (client, endpoint) = (cluster[follower].client(), cluster[follower].endpoint());
    let member: SocketAddr = endpoint.parse()?;
    let grpc_proxy = Proxy::start(server_binary(), "grpc-proxy", &["--endpoints", &endpoint])?;
    let tcp_gateway = Proxy::start(server_binary(), "gateway", &["--endpoints", &endpoint])?;
    let proxied = Client::at(grpc_proxy.address());
    eventually("the proxy reaches the member", async || Ok(proxied.get("key").await?)).await?;
    let address_of = |route| match route {
        Route::GrpcProxy => grpc_proxy.address(),
        Route::TcpGateway => tcp_gateway.address(),
        Route::Grpc | Route::JsonOverHttp1 | Route::JsonOverHttp2 | Route::WebSocket => member,
    };
    let cases = all_cases();
    for case in &cases {
        case.prepare(&client).await?;
    }

    cluster[leader].pause()?;
    // On a busy machine, some threads run on for a moment after the signal.
    let threads = format!("/proc/{}/task", cluster[leader].pid().context("the leader runs")?);
    eventually("the leader has stopped", async || {
        for thread in std::fs::read_dir(&threads)? {
            let status = std::fs::read_to_string(thread?.path().join("status"))?;
            ensure!(status.contains("State:\tT"), "{status}");
        }
        Ok(())
    })
    .await?;
    let mut calls = Vec::new();
    for case in cases.iter().filter(|case| case.ending == Ending::Deadline) {
        calls.push((*case, case.send(address_of(case.route)).await?));
    }
    for (case, call) in &mut calls {
        call.wait_for_response().await.with_context(|| format!("{case:?}"))?;
    }
    wait_for_open_writes(member, &[]).await?;

    for case in cases.iter().filter(|case| case.ending != Ending::Deadline) {
        calls.push((*case, case.send(address_of(case.route)).await?));
    }
    wait_for_open_writes(member, &[Ending::Stays, Ending::ResetStream, Ending::ClosedConnection]).await?;
    for (case, call) in &mut calls {
        call.end(case.ending).await?;
    }
    wait_for_open_writes(member, &[Ending::Stays]).await?;

    cluster[leader].resume()?;
    for (case, call) in calls.iter_mut().filter(|(case, _)| case.ending == Ending::Stays) {
        call.wait_for_response().await.with_context(|| format!("{case:?}"))?;
    }
    for case in &cases {
        let again = client.kv().put(PutRequest { prev_kv: true, ..case.put("later") }).await?;
        let previous = again.into_inner().prev_kv.map(|kv| kv.value);
        let is_applied = previous != case.value_before().map(Bytes::from);
        assert_eq!(is_applied, case.ending == Ending::Stays, "{case:?}");
    }
    for case in &cases {
        assert_eq!(client.get(&case.key()).await?.as_deref(), Some("later"), "{case:?}");
    }
    Ok(())
}
