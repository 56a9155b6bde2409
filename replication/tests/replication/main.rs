//! Tests of the public API, with a real log in a temporary directory or on the fake disk.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod availability;
mod catch_up;
mod corruption;
mod divergence;
mod driver;
mod early_apply;
mod long_log;
mod member;
mod peers;
mod reads;
mod replay;
mod space;
mod stages;
mod storage_faults;
mod support;
mod three_members;
mod witness;
