//! The client-facing network layer: listeners, TLS, gRPC and HTTP, compatible with etcd's clients.
//!
//! This module knows etcd's RPCs by name only. The caller implements them behind [`grpc::Services`].
//!
//! Each module uses only the modules to its left:
//!
//! ```text
//!   net < tls < listener < call < http1, http2 < loops
//! ```
//!
//! [`grpc`] and [`http`] export the public part of `call`.

mod call;
mod http1;
mod http2;
mod listener;
pub mod loops;
mod net;
#[cfg(feature = "testing")]
pub mod parsers;
#[cfg(feature = "testing")]
pub mod testing;
pub mod tls;

pub use base::text::LogRateLimiter;
pub use call::{Counters, Pacer};
pub use listener::IncomingConnection;
pub use net::NetStream;

/// The interface between gRPC connections and the [`Services`](grpc::Services) behind them, and etcd's error statuses.
pub mod grpc {
    pub use crate::front::call::errors::*;
    pub use crate::front::call::{
        Call, CallId, CallLog, CallRecord, CallTimer, Cancellation, Cancellations, Claim, Code,
        ConnectionObserver, Frame, FrameBuilder, Kind, LARGE_RESPONSE_BYTES, MemoryBudget, Metadata, Method,
        MovedObserver, NestedStream, NewCall, NewConnection, OVERDRAFT_FACTOR, OnResponse, Outcome,
        PieceSource, Reservation, Services, Status, Stream, StreamOut, StreamWaker, Timeout,
    };
}

/// The interface for plain HTTP on the client port: `/health`, `/version`, `/metrics` and the JSON gateway.
pub mod http {
    pub use crate::front::call::{
        ForeignPage, GatewayCodec, GatewayRpc, HttpOutcome, HttpRequest, HttpResponse, OwnNames, ResponseFn,
    };
}
