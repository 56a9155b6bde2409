//! The watch loads: `watch`, `watch-latency` and `watch-get`.
//!
//! A watch must deliver every event of its key exactly once, in ascending order of `mod_revision`. Speed means nothing
//! otherwise. So each value starts with a stamp that identifies its run and put, and a tracker knows which puts
//! each watch still has to receive. An event may arrive before the response to its put.
//!
//! ```text
//! put 7 to key 2, due at t0 --------> response: revision 40    kind "put": from t0
//!                           \-------> event at watch 2          kind "event": from t0; its mod_revision must be 40
//!                            \------> event at watch 12         one more "event"
//! ```
//!
//! Each thread has its own keys, watches and puts, so the threads share no state.

mod flags;
mod get;
mod response;
mod stamp;
mod streams;
mod tracker;
mod watch;

pub(crate) use flags::{WATCH_LATENCY_RATE, WatchGetArguments, WatchOptions, watch_latency_default};
pub(super) use get::WatchGet;
pub(super) use response::Response;
pub(crate) use stamp::STAMP_BYTES;
pub(super) use streams::create;
pub(super) use watch::{Watch, WatchMode};

/// A number that distinguishes the stamps of this run from those of others.
fn run_number() -> u64 {
    base::text::since_epoch().as_nanos() as u64 ^ u64::from(std::process::id()) << 48
}
