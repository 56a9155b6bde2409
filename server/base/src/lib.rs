//! What the server and its tools share: gRPC's statuses, Graven's own RPCs, JSON, flags, text files, output files,
//! Kubernetes' objects and the allocator.

pub mod admin_api;
pub mod allocator;
pub mod encoding;
pub mod grpc;
pub mod kubernetes;
pub mod output;
pub mod pflag;
pub mod prefix;
pub mod protojson;
