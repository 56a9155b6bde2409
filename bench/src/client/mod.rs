//! The gRPC client of the load generator.
//!
//! The owning thread drives it. The caller submits calls with a `tag` of its choice, and [`Client::poll`] sends them,
//! waits, and returns the events. The client spawns nothing and shares nothing, so each thread needs its own.
//!
//! ```text
//! client.call(connection, Method::Put, &request, tag);
//! client.poll(Until::Time(soon), &mut events)?;
//! for event in events.iter() {
//!     match event.outcome {
//!         Outcome::Response(message) => ...        // a unary call succeeded
//!         Outcome::Failed(failure) => ...          // a call or stream failed
//!         Outcome::Message(message) => ...         // one message of a stream
//!         Outcome::Ended => ...                    // the server closed a stream with status 0
//!     }
//! }
//! ```
//!
//! The client checks that a response is valid gRPC: status 200, content type, exactly one message, grpc-status 0. The
//! caller checks its contents.

mod events;
mod failure;
mod lean;
mod login;
mod method;
mod servers;
mod target;
mod tls;

use std::time::Instant;

pub(crate) use events::{Event, Events, Outcome};
pub(crate) use failure::{Failure, is_token_rejection};
pub(crate) use lean::Client;
#[cfg(feature = "testing")]
pub(crate) use lean::feed;
pub(crate) use login::{call_unary, find_leader, identify_cluster, log_in};
pub(crate) use method::Method;
pub(crate) use servers::Servers;
pub(crate) use target::{Credentials, Endpoint, Target};
pub(crate) use tls::TlsFiles;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct StreamId {
    connection: usize,
    id: u32,
    /// The number of the token with which it was opened.
    token_number: u64,
}

/// How long a poll may wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Until {
    /// Until the first event or this deadline.
    Time(Instant),
    /// Do not wait.
    Now,
}
