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

pub mod apply;
mod audit;
pub mod auth;
mod gateway;
pub mod kv;
pub mod maintenance;
pub mod member;
pub mod metrics;
pub mod services;
pub mod tasks;
pub mod watch;

mod activity;
mod arch;
mod call_queue;
mod config;
mod descriptors;
#[cfg(test)]
mod full_stack;
mod limits;
mod logging;
mod peer_probe;
mod run;
mod signals;
#[cfg(test)]
mod simulation;
mod system_call_probe;
mod systemd;
mod transport;
mod version;
mod wal_method;
mod wire;
mod witness_handle;

pub use arch::unsupported_arch;
pub use config::{
    Address, AllowList, Auth, AuthTokens, AutoCompaction, Backup, Bootstrap, Clients as ClientConfig,
    Cluster as ClusterConfig, ClusterOptions, Config, ConfigError, ConfigNote, FeatureGate, FlagError, Flags,
    HttpOptions, InitialCluster, InitialMember, JwtOptions, Listener, LogFormat, LogOutput, Logging,
    MemberSource, Parsed, Rotation, SHADOWED, Security, SelfSigned, SlowThresholds, Storage as StorageConfig,
    Tls, flag_table, help,
};
pub use descriptors::raise_limit as raise_descriptor_limit;
pub use logging::{error_chain, start as start_log, start_default as start_default_log};
use member::running::Member;
use net::listen::os_error;
pub use run::{EmbeddedError, EmbeddedServer, Removal, Removed, Server};
pub use state::data_dir::{DataDir, DataDirError};
use state::memory;
pub use systemd::ServiceManager;
pub use version::{ETCD_VERSION, version_text};

/// For the program `graven` only.
pub mod program {
    pub use crate::descriptors::default_loops;
    pub use crate::logging::queue::{QueuedLog, queue_log_lines};
    pub use crate::run::{
        allow_repair, begin_record, is_failed_start_fatal, log_settings, record_invalid_flags,
    };
    pub use crate::signals::{ignore_hangup_if_audited, ignore_unused_signals};
    pub use crate::system_call_probe::{probe_system_calls, run_system_call_probe};
}
