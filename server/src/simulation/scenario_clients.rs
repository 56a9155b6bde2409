//! The clients of a scenario. Their RPCs pass through the member's production router, admission and handlers.

use std::marker::PhantomData;
use std::time::Instant;

use api::etcdserverpb::*;
use api::health::{HealthCheckRequest, HealthCheckResponse};
use bytes::Bytes;
use net::front::grpc::{CallId, Metadata, Method, Status};
use prost::Message;

use super::request::{ROOT, Request, TOKEN_PREFIX};
use super::scenario::Scenario;

/// A request of etcd's API. For a stream, the result is its first response.
pub(super) trait Rpc: Message {
    const METHOD: Method;
    type Response: Message + Default;
}

macro_rules! rpcs {
    ($($method:ident $request:ident $response:ident;)*) => {
        $(impl Rpc for $request {
            const METHOD: Method = Method::$method;
            type Response = $response;
        })*
    };
}

rpcs! {
    Range RangeRequest RangeResponse;
    Put PutRequest PutResponse;
    DeleteRange DeleteRangeRequest DeleteRangeResponse;
    Txn TxnRequest TxnResponse;
    Compact CompactionRequest CompactionResponse;
    LeaseGrant LeaseGrantRequest LeaseGrantResponse;
    LeaseRevoke LeaseRevokeRequest LeaseRevokeResponse;
    LeaseKeepAlive LeaseKeepAliveRequest LeaseKeepAliveResponse;
    LeaseTimeToLive LeaseTimeToLiveRequest LeaseTimeToLiveResponse;
    MemberAdd MemberAddRequest MemberAddResponse;
    MemberRemove MemberRemoveRequest MemberRemoveResponse;
    MemberUpdate MemberUpdateRequest MemberUpdateResponse;
    MemberList MemberListRequest MemberListResponse;
    MemberPromote MemberPromoteRequest MemberPromoteResponse;
    Alarm AlarmRequest AlarmResponse;
    Status StatusRequest StatusResponse;
    Defragment DefragmentRequest DefragmentResponse;
    MoveLeader MoveLeaderRequest MoveLeaderResponse;
    Downgrade DowngradeRequest DowngradeResponse;
    UserAdd AuthUserAddRequest AuthUserAddResponse;
    RoleAdd AuthRoleAddRequest AuthRoleAddResponse;
    RoleList AuthRoleListRequest AuthRoleListResponse;
    HealthCheck HealthCheckRequest HealthCheckResponse;
}

/// The member that a client calls, and the metadata that it sends. A member's id converts to an anonymous client.
#[derive(Clone)]
pub(super) struct Client {
    member: u64,
    metadata: Metadata,
}

impl Client {
    pub(super) fn with_deadline(member: u64, deadline: Instant) -> Client {
        Client { member, metadata: Metadata::with_deadline(deadline) }
    }

    pub(super) fn with_token(member: u64, token: &str) -> Client {
        Client { member, metadata: Metadata::with_token(token.parse().unwrap()) }
    }
}

impl From<u64> for Client {
    fn from(member: u64) -> Client {
        Client { member, metadata: Metadata::default() }
    }
}

impl From<&Client> for Client {
    fn from(client: &Client) -> Client {
        client.clone()
    }
}

/// A call in flight, whose response is an `R`.
#[must_use]
pub(super) struct Pending<R>(CallId, PhantomData<R>);

impl<R> Pending<R> {
    pub(super) fn call(&self) -> CallId {
        self.0
    }
}

pub(super) fn put_request(key: &str, value: &str) -> PutRequest {
    PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..PutRequest::default() }
}

pub(super) fn get_request(key: &str) -> RangeRequest {
    RangeRequest { key: key.to_owned().into(), ..RangeRequest::default() }
}

// Any RPC.
impl Scenario {
    /// Sends a request and waits for its result.
    #[track_caller]
    pub(super) fn call<R: Rpc>(
        &mut self,
        client: impl Into<Client>,
        request: R,
    ) -> Result<R::Response, Status> {
        let pending = self.send(client, request);
        self.wait(pending)
    }

    /// Sends a request. Its handler runs at once unless the member is frozen, and no time passes.
    pub(super) fn send<R: Rpc>(&mut self, client: impl Into<Client>, request: R) -> Pending<R::Response> {
        self.send_encoded::<R>(client, request.encode_to_vec())
    }

    /// Like `send`, for bytes that the generated types cannot express.
    pub(super) fn send_encoded<R: Rpc>(
        &mut self,
        client: impl Into<Client>,
        request: Vec<u8>,
    ) -> Pending<R::Response> {
        let Client { member, metadata } = client.into();
        Pending(self.world.send_rpc(member, R::METHOD, metadata, request.into()), PhantomData)
    }

    #[track_caller]
    pub(super) fn wait<R: Message + Default>(&mut self, pending: Pending<R>) -> Result<R, Status> {
        self.run_until("a response", |cluster| cluster.has_result(&pending));
        let result = self.world.rpcs.result(pending.0).unwrap().as_ref();
        result.map(|frame| R::decode(frame.message()).unwrap()).map_err(Status::clone)
    }

    pub(super) fn has_result<R>(&self, pending: &Pending<R>) -> bool {
        self.world.rpcs.result(pending.0).is_some()
    }

    /// Calls one of Graven's own methods without a token. Returns its error, if any.
    #[track_caller]
    pub(super) fn call_own_method(
        &mut self,
        member: u64,
        path: &'static str,
        request: Bytes,
    ) -> Result<(), Status> {
        let metadata = Metadata::default().with_extension(path);
        let call = self.world.send_rpc(member, Method::EXTENSION, metadata, request);
        self.wait(Pending(call, PhantomData))
    }

    /// The client leaves without a result.
    pub(super) fn abandon<R>(&mut self, pending: Pending<R>) {
        self.world.abandon_rpc(pending.0);
    }

    /// Calls an HTTP endpoint of the member's peer port.
    #[track_caller]
    pub(super) fn call_as_peer(&mut self, member: u64, request: peers::Request) -> peers::Response {
        let response = self.world.request_as_peer(member, request);
        self.run_until("a response to a peer", |_| !response.is_empty());
        response.blocking_recv().unwrap()
    }
}

// The usual RPCs.
impl Scenario {
    /// Returns the revision.
    #[track_caller]
    pub(super) fn put(&mut self, client: impl Into<Client>, key: &str, value: &str) -> Result<i64, Status> {
        Ok(self.call(client, put_request(key, value))?.header.unwrap().revision)
    }

    /// A linearizable read.
    #[track_caller]
    pub(super) fn get(&mut self, client: impl Into<Client>, key: &str) -> Result<Option<String>, Status> {
        self.call(client, get_request(key)).map(value_of)
    }

    /// A serializable read. No time passes.
    #[track_caller]
    pub(super) fn get_local(
        &mut self,
        client: impl Into<Client>,
        key: &str,
    ) -> Result<Option<String>, Status> {
        self.call(client, RangeRequest { serializable: true, ..get_request(key) }).map(value_of)
    }

    /// Returns the lease's id.
    #[track_caller]
    pub(super) fn grant(&mut self, client: impl Into<Client>, ttl: i64) -> Result<i64, Status> {
        Ok(self.call(client, LeaseGrantRequest { id: 0, ttl })?.id)
    }

    /// Returns the new TTL, or 0 if the lease does not exist.
    #[track_caller]
    pub(super) fn keep_alive(&mut self, client: impl Into<Client>, id: i64) -> Result<i64, Status> {
        Ok(self.call(client, LeaseKeepAliveRequest { id })?.ttl)
    }

    /// Returns the remaining TTL, or -1 if the lease does not exist.
    #[track_caller]
    pub(super) fn time_to_live(&mut self, client: impl Into<Client>, id: i64) -> Result<i64, Status> {
        Ok(self.call(client, LeaseTimeToLiveRequest { id, keys: false })?.ttl)
    }

    /// Adds the user `root`, enables authentication, and returns a token of that user. It proposes the entries itself,
    /// because the handlers would hash the password on a real thread.
    #[track_caller]
    pub(super) fn enable_auth(&mut self, member: u64) -> String {
        for request in [Request::AddRootWithPassword, Request::GrantRole(ROOT), Request::EnableAuth] {
            self.commit(member, request);
        }
        format!("{TOKEN_PREFIX}.{}", self.commit(member, Request::LogInAsRoot) - 1)
    }

    /// Returns the index of the request's entry.
    #[track_caller]
    pub(super) fn commit(&mut self, member: u64, request: Request) -> u64 {
        let id = self.world.oracle.next_id();
        self.world.propose(member, request);
        self.run_until("a response", |cluster| cluster.world.oracle.outcomes.contains_key(&id));
        self.world.oracle.position_of(id).expect("the request is applied").index
    }
}

fn value_of(response: RangeResponse) -> Option<String> {
    response.kvs.first().map(|kv| String::from_utf8(kv.value.to_vec()).unwrap())
}
