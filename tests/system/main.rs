//! Whole-process tests. They see a server as a client or an operator does: flags, a data directory, ports and a log.
//!
//! Each module is a suite: `cargo test -p graven-tests --test system proxy::` selects one. `GRAVEN_BIN` replaces the
//! server under test, so that `bad_input` and `gateway` can verify their expectations against etcd.

mod background_tasks;
mod backup;
mod bad_input;
mod cluster;
mod corruption;
mod ctl;
mod docs;
mod doctor;
mod gateway;
mod import_export;
mod kill9;
mod library;
mod max_size;
mod page_cache;
mod parsers;
mod process;
mod proxy;
mod security;
mod together;
mod undo;
