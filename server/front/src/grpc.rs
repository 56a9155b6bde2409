//! The interface between gRPC connections and the [`Services`] behind them, and etcd's error statuses.

pub use crate::call::errors::*;
pub use crate::call::{
    Call, CallId, CallTimer, Code, Frame, FrameBuilder, Kind, Metadata, Method, NestedStream, Outcome,
    Services, Status, Stream, StreamOut, StreamWaker, Timeout,
};
pub use crate::deprecated::grpc::*;
