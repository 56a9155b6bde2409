//! The interface for plain HTTP on the client port: `/health`, `/version`, `/metrics` and the JSON gateway.

pub use crate::call::{GatewayCodec, GatewayRpc, HttpOutcome, HttpRequest, HttpResponse, ResponseFn};
pub use crate::deprecated::http::*;
