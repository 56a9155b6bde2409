//! Tests of the store through its public interface.

#![allow(
    clippy::unwrap_used,
    clippy::print_stdout,
    reason = "a test fails by panicking, and prints its counts"
)]

mod address_space;
mod basics;
mod bus_error;
mod campaign;
mod cold_file;
mod crash_loop;
mod fault_tests;
mod inspect;
mod install;
mod model;
mod page_cache;
mod scans;
mod sorted_exports;
mod space;
mod transcripts;
mod view_expiry;
