//! The server's side of maintenance (`state::maintenance`): Defragment calls, and the detection of disk stalls.

mod defragment;
mod disk_watchdog;

pub(crate) use defragment::{DefragmentCalls, DefragmentRequests};
pub(crate) use disk_watchdog::{OnStall, Stall, Watchdog, WatchedDisk, Writes};
