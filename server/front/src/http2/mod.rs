//! HTTP/2 connections: gRPC, and plain HTTP requests from clients that negotiated HTTP/2.
//!
//! Only this directory uses the `h2` crate, and `serve` is its only entry point. It reaches the services through
//! `call/lifecycle.rs`, so another HTTP/2 implementation can replace it without changes elsewhere.

mod connection;
mod deframe;
mod draining;
mod gateway;
mod gzip;
mod inspect;
mod payload;
mod pieces;
mod plain_http;
mod policy;
mod request;
mod response;
mod slots;
mod socket;
mod streaming;
mod unary;

pub(crate) use connection::serve;
#[cfg(feature = "testing")]
pub(crate) use {deframe::Deframer, gzip::Encoding, request::parse as parse_head};
