//! The gRPC services and HTTP endpoints. To add an RPC, give it a row in `access_table.rs` and a handler in
//! `router.rs`. `admission` decodes, validates and authorizes each request before its handler runs.

mod access_table;
mod admission;
mod auth;
mod auth_retry;
mod cluster;
mod concurrency;
mod diagnostic_record;
mod doctor;
mod health;
mod http;
mod key_queries;
mod kv;
mod lease;
mod limit_admin;
mod limit_confirmation;
mod limit_dry_run;
mod maintenance;
mod peer_http;
mod probes;
mod range_stream;
mod router;
mod snapshot_stream;
mod tracing_spans;
mod usage;
mod watch;
mod while_available;
mod witness_admin;

#[cfg(test)]
pub(crate) use access_table::PAGES;
pub(crate) use http::METRICS;
pub(crate) use peer_http::PeerHttpHandler;
pub(crate) use probes::ConversionProbes;
pub(crate) use router::Router;
