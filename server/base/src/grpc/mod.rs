//! The part of gRPC that needs no connection: statuses, the errors of etcd, and the prefix of a message.

pub mod errors;
pub mod framing;
pub mod header;
mod status;

pub use errors::*;
pub use status::{Code, Status};

/// A response of this size needs a reservation in the memory budget.
pub const LARGE_RESPONSE_BYTES: usize = 64 << 10;
