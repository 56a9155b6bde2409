//! The synchronization primitives of `handoff.rs`. `tests/replication/interleavings.rs` replaces them with a test
//! scheduler's, to run thousands of interleavings.

pub(crate) use std::sync::{Mutex, MutexGuard};
pub(crate) use std::thread::{Thread, current, park};
