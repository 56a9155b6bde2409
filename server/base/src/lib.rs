//! What the server and its tools share: Graven's own RPCs, JSON, flags, Kubernetes' objects and the allocator.

pub mod admin_api;
pub mod allocator;
pub mod kubernetes;
pub mod pflag;
pub mod protojson;
