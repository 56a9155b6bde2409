//! A client that goes on at one member while a scenario does other things. It puts, reads and renews a lease, and
//! measures the time without a write. None of its requests may fail.

use api::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use net::front::grpc::{CallId, Metadata, Method};
use prost::Message;

use super::plan::Millis;
use super::scenario::Scenario;
use super::scenario_clients::{get_request, put_request};
use super::world::{Event, World};

const KEY: &str = "steady";
/// In seconds. An outage of 1.3 s and the pause between renewals take most of it.
const TTL: i64 = 2;
/// The client looks for responses this often.
const POLL_INTERVAL: Millis = 5;
/// Its kinds of requests, each with the shortest time from one to the next.
const REQUESTS: [(Method, Millis); 3] =
    [(Method::Put, 30), (Method::Range, 100), (Method::LeaseKeepAlive, 400)];

pub(super) struct SteadyClient {
    member: u64,
    lease: i64,
    /// By `REQUESTS`: the call in flight, and the earliest time of the next one.
    calls: [(Option<CallId>, Millis); 3],
    is_stopping: bool,
    has_stopped: bool,
    /// The key's version before the first put, plus the acknowledged puts.
    version: i64,
    last_write: Millis,
    longest_gap: Millis,
}

impl World {
    pub(super) fn run_steady_client(&mut self) {
        let mut client = self.steady_client.take().expect("it stays until it has stopped");
        for ((method, interval), (call, next)) in REQUESTS.into_iter().zip(&mut client.calls) {
            if let Some(result) = call.and_then(|call| self.rpcs.result(call)) {
                let response =
                    result.as_ref().unwrap_or_else(|status| panic!("{method:?} fails: {status:?}"));
                if method == Method::Put {
                    client.version += 1;
                    client.longest_gap = client.longest_gap.max(self.now - client.last_write);
                    client.last_write = self.now;
                } else if method == Method::LeaseKeepAlive {
                    let renewal = LeaseKeepAliveResponse::decode(response.message()).unwrap();
                    assert_eq!(renewal.ttl, TTL, "the lease has ended");
                }
                *call = None;
            }
            if call.is_none() && self.now >= *next && !client.is_stopping {
                let request = match method {
                    Method::Put => put_request(KEY, "").encode_to_vec(),
                    Method::Range => get_request(KEY).encode_to_vec(),
                    _ => LeaseKeepAliveRequest { id: client.lease }.encode_to_vec(),
                };
                *call = Some(self.send_rpc(client.member, method, Metadata::default(), request.into()));
                *next = self.now + interval;
            }
        }
        client.has_stopped = client.is_stopping && client.calls.iter().all(|(call, _)| call.is_none());
        if !client.has_stopped {
            self.after(POLL_INTERVAL, Event::SteadyClient);
        }
        self.steady_client = Some(client);
    }
}

impl Scenario {
    /// Runs `work` while the client uses this member. Returns the longest time without a write.
    #[track_caller]
    pub(super) fn under_load(&mut self, member: u64, work: impl FnOnce(&mut Scenario)) -> Millis {
        let version = self.version_of_steady_key(member);
        let lease = self.grant(member, TTL).unwrap();
        self.world.steady_client = Some(SteadyClient {
            member,
            lease,
            calls: Default::default(),
            is_stopping: false,
            has_stopped: false,
            version,
            last_write: self.world.now,
            longest_gap: 0,
        });
        self.world.run_steady_client();
        work(self);
        self.world.steady_client.iter_mut().for_each(|client| client.is_stopping = true);
        self.run_until("the last responses", |cluster| {
            cluster.world.steady_client.iter().all(|client| client.has_stopped)
        });
        let client = self.world.steady_client.take().unwrap();
        assert_eq!(self.version_of_steady_key(member), client.version, "each put is applied once");
        client.longest_gap
    }

    #[track_caller]
    fn version_of_steady_key(&mut self, member: u64) -> i64 {
        self.call(member, get_request(KEY)).unwrap().kvs.first().map_or(0, |kv| kv.version)
    }
}
