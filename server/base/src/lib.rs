//! What the server and its tools share: Graven's own RPCs, JSON, flags, text files, Kubernetes' objects and the allocator.

pub mod admin_api;
pub mod allocator;
pub mod encoding;
pub mod kubernetes;
pub mod pflag;
pub mod protojson;
