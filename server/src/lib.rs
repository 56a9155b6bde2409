//! A member: etcd's semantics on top of a replicated log and a store.
//!
//! ```text
//!   services      gRPC and HTTP handlers: decode, validate, authorize, call the member
//!   gateway       the JSON form of the RPCs
//!   tasks         background tasks: lease expiry, auto-compaction, corruption checks, versions
//!   member        what handlers and tasks share: proposals and linearizable reads
//!   apply         the deterministic state machine: applies committed entries to the store
//!   maintenance   storage work between batches: checkpoints, compaction, defragmentation
//!   auth          tokens and passwords
//!   kv  watch     long reads, and watchers
//! ```
//!
//! Each layer uses only the layers below it. Connections, gRPC and HTTP are in `net::front`, and etcd's semantics
//! of keys, leases, users and members in the crate `state`.

mod activity;
mod apply;
mod architectures;
mod audit;
mod auth;
mod call_queue;
mod config;
mod descriptors;
mod fetch_threads;
#[cfg(test)]
mod full_stack;
mod gateway;
mod kv;
mod limits;
mod logging;
mod maintenance;
mod member;
mod metrics;
mod peer_probe;
mod process;
mod run;
mod services;
#[cfg(test)]
mod simulation;
mod systemd;
mod tasks;
mod transport;
mod version;
mod watch;
mod wire;
mod witness_handle;

pub use apply::ResponseWriter;
pub use architectures::unsupported_arch;
pub use config::{
    Config, ConfigError, FlagError, Flags, LogFormat, LogOutput, Logging, Parsed, SHADOWED, flag_table, help,
};
pub use descriptors::raise_limit as raise_descriptor_limit;
pub use kv::{Failure, append_range};
pub use logging::{error_chain, start as start_log, start_default as start_default_log};
use member::Member;
use net::listen::os_error;
pub use run::{EmbeddedError, EmbeddedServer, Removal, Removed, Server};
use state::memory;
pub use systemd::ServiceManager;
pub use version::version_text;

/// For the program `graven` only.
pub mod program {
    pub use crate::descriptors::default_loops;
    pub use crate::logging::queue::{QueuedLog, queue_log_lines};
    pub use crate::process::{
        ignore_hangup_if_audited, ignore_unused_signals, probe_system_calls, run_system_call_probe,
    };
    pub use crate::run::{
        allow_repair, begin_record, is_failed_start_fatal, log_settings, record_invalid_flags,
    };
}
