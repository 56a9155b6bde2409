//! The log's tests, on real files and on the fake disk.

#![expect(clippy::unwrap_used, clippy::print_stdout, reason = "tests")]

mod append;
mod compression;
mod corruption;
mod crash;
mod denied_ring;
mod erasure;
mod faults;
mod format;
mod growth;
mod handoff;
mod in_flight;
mod inspect;
mod late_writes;
mod long_segments;
mod model;
#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod mounts;
mod moved_directory;
mod probe;
mod reader;
mod reading;
mod scrub;
mod slow_disk;
mod space;
mod support;
mod two_passes;

// The log's `handoff.rs` is compiled here against `crate::sync`.
use handoff::sync;
