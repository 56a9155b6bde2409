//! HTTP/2 connections: gRPC, and plain HTTP requests from clients that negotiated HTTP/2.
//!
//! The protocol itself is `http2::server`. This directory connects it to a socket on one side, and through
//! `call/lifecycle.rs` to the services on the other. Start with `connection.rs`.

mod call_table;
mod calls;
mod connection;
mod deframe;
mod detach;
mod exchange;
mod heads;
mod plain_http;
mod request;
mod response;
mod socket;
mod streaming;
mod timeouts;
mod unary;

pub(crate) use connection::serve;
#[cfg(feature = "testing")]
pub(crate) use deframe::{Deframer, Encoding};
#[cfg(feature = "testing")]
pub(crate) use request::parse as parse_head;
