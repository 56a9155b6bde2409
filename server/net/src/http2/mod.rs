//! HTTP/2 (RFC 9113) without I/O. The server and graven-bench's client share the frames and HPACK.
//!
//! This module knows no sockets, no runtime and no gRPC messages. It trusts no peer: any input gives a result or an error, in
//! bounded time and memory.

pub mod frame;
pub mod hpack;
pub mod server;
