//! Tests of HPACK and of the server side of a connection, without sockets.

#![expect(clippy::unwrap_used, reason = "tests")]

#[path = "../../src/http2/hpack/code_lengths.rs"]
mod code_lengths;
mod conformance;
mod differential;
mod echo;
mod flow_control;
mod hpack;
mod random_encoder;
mod shared_connection;
mod transcript;
mod unary;
mod wire;
