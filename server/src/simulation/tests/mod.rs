//! Scenarios, by subject. `simulation/scenario.rs` shows how to write one.

mod admission;
mod auth;
mod bad_links;
mod cancellation;
mod corruption;
mod disks;
mod distance;
mod erasure;
mod failover;
mod kills;
mod leases;
mod limits;
mod long_reads;
mod membership;
mod monitoring;
mod outages;
mod overload;
mod peer_http;
mod proposals;
mod readiness;
mod replicas;
mod restored_disks;
mod snapshots;
mod versions;
mod witness_changes;
mod witness_failures;
mod witness_promise;
mod witness_rules;

/// Lets a scenario use `?` on the result of an RPC.
type Result<T = ()> = std::result::Result<T, net::front::grpc::Status>;
