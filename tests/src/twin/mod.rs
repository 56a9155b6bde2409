//! The twin run, a differential test: it sends one sequence of requests to two servers and compares every response.
//!
//! A seeded generator creates requests on a small, hot key space. Each request goes to the reference (a real etcd) and
//! to the subject before the next one is sent, so that both pass through the same states. The run compares every
//! response, every error by code and text, and every watch event. It first masks what may differ between two clusters:
//! cluster and member ids, the raft term, ids that the server chose, the order of unordered lists, the remaining
//! TTL of a lease, and the leases that etcd omits with `keys_only`.
//!
//! Watch responses are asynchronous, so they are not compared one by one. Besides the watchers under test, each server
//! has one that sees all events, called the log. At a barrier both logs must be complete and equal, and each watcher
//! must have received exactly what the log implies: the right range, filters, start and previous values, in order, with
//! no revision split across responses. A barrier precedes each compaction, so that no watcher loses events that it is
//! due.
//!
//! Locks, elections, maintenance and user management are mixed in, and some requests go through the JSON gateway.
//!
//! The hash of the keys ([`HashKV`](api::etcdserverpb::HashKvRequest)) is compared at each compaction and at the end.

mod compare;
mod endpoint;
mod gateway;
mod generator;
mod mixer;
mod planted_fault;
mod populate;
mod random_requests;
mod request;
mod run;
mod step;
mod users;
mod watch_stream;

pub use compare::{difference, mask};
pub use endpoint::Endpoint;
pub use planted_fault::PlantedFault;
pub use populate::populate;
pub use random_requests::{RandomRequests, random_requests};
pub use request::{Request, Response};
pub use run::{Options, Report, run};
pub use step::{Step, Summary};
pub use users::run as run_users;
