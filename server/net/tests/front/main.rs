//! Tests the front end with real clients: tonic, a raw HTTP/2 client and a raw HTTP/1.1 client.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a failed unwrap fails the test")]

mod blocked_threads;
mod calls;
mod client;
mod client_tls;
mod echo;
mod fairness;
mod floods;
mod frames;
mod gateway_turns;
mod headers;
mod http1;
mod isolation;
mod message_frames;
mod pauses;
mod plain_http2;
mod raw;
mod schedules;
mod shutdown;
mod slow_readers;
mod streams;
mod tonic_client;
