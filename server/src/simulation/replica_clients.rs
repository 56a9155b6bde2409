//! The clients of replicas in a seeded run. The other random clients write and watch there too; these use the router,
//! and check the age that a replica gives its data.

use api::etcdserverpb::{LeaseKeepAliveRequest, RangeRequest};
use net::front::grpc::{self, Metadata, Method};
use prost::Message as _;
use rand::RngExt as _;

use super::clients::LONG_TTL;
use super::request::KEYS;
use super::world::World;

impl World {
    pub(super) fn run_replica_clients(&mut self) {
        self.acknowledged_at.insert(self.now, self.oracle.acknowledged);
        for id in self.running() {
            if self.process(id).member.is_replica() && !self.host(id).may_read_wrongly() {
                self.check_staleness(id);
                self.call_replica(id);
            }
        }
    }

    fn check_staleness(&mut self, id: u64) {
        let member = &self.process(id).member;
        assert!(!member.is_diverged(), "replica {id} calls itself corrupt");
        let (Some(age), revision) = (member.staleness_ms(), member.reader().view().revision()) else {
            return;
        };
        let due = self.acknowledged_at.range(..=self.now.saturating_sub(age)).next_back();
        assert!(due.is_none_or(|(_, due)| revision >= *due), "replica {id} is more than {age} ms behind");
        self.count("replicas: ages checked");
    }

    fn call_replica(&mut self, member: u64) {
        let lease = self.oracle.model.leases.iter().find(|(_, ttl)| **ttl < LONG_TTL).map(|(id, _)| *id);
        let key = vec![self.rng.random_range(KEYS)].into();
        let (method, request) = match (self.rng.random_range(0..6), lease) {
            (0, Some(id)) => (Method::LeaseKeepAlive, LeaseKeepAliveRequest { id }.encode_to_vec()),
            (choice @ 1..=2, _) => {
                let read = RangeRequest { key, serializable: choice == 1, ..RangeRequest::default() };
                (Method::Range, read.encode_to_vec())
            }
            _ => return,
        };
        let call = self.send_rpc(member, method, Metadata::default(), request.into());
        let error = self.rpcs.result(call).and_then(|result| result.as_ref().err());
        assert_ne!(error, Some(&grpc::NOT_SUPPORTED_FOR_LEARNER));
        self.count("replicas: calls");
    }
}
