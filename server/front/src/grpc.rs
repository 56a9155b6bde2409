//! The interface between gRPC connections and the [`Services`] behind them, and etcd's error statuses.

pub use crate::call::errors::*;
pub use crate::call::{
    Call, CallId, CallTimer, Claim, Code, ConnectionObserver, Frame, FrameBuilder, Kind,
    LARGE_RESPONSE_BYTES, MemoryBudget, Metadata, Method, NestedStream, NewConnection, OVERDRAFT_FACTOR,
    OnResponse, Outcome, PieceSource, Reservation, Services, Status, Stream, StreamOut, StreamWaker, Timeout,
};
pub use crate::deprecated::grpc::*;
