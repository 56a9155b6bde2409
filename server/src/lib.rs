//! A member: etcd's semantics over a replicated log and a store.
//!
//! ```text
//!   services   RPCs and pages: decode, check, ask
//!   gateway    what RPCs look like in JSON
//!   member     what they share: propose, wait for a read, errands
//!   apply      deterministic: an entry in, a change of the store out
//!   upkeep     what is done between batches
//!   kv  watch  lease  cluster  alarm  compaction  auth     rules and state
//! ```
//!
//! Each uses what stands below it only. Connections, gRPC and HTTP are the front end's, a crate of its own.

pub mod alarm;
pub mod apply;
pub mod auth;
pub mod cluster;
pub mod compaction;
mod gateway;
pub mod kv;
pub mod lease;
pub mod member;
mod memory;
pub mod metrics;
pub mod services;
pub mod upkeep;
pub mod watch;

mod config;
mod data_dir;
mod descriptors;
mod limits;
mod logging;
mod os_error;
mod processor;
mod run;
#[cfg(test)]
mod simulation;
mod systemd;
mod transport;
mod version;
mod wal_method;
mod wire;

pub use config::table as flag_table;
pub use config::{
    Address, Auth, AuthTokens, AutoCompaction, Backup, Bootstrap, Browsers, Clients, Cluster, ClusterOptions,
    Config, ConfigError, FlagError, Flags, Gate, InitialCluster, InitialMember, JwtOptions, Listener,
    LogFormat, LogOutput, Logging, MemberSource, Names, Parsed, Remark, Rotation, SHADOWED, Security,
    SelfSigned, Slow, Storage, Tls, help,
};
pub use data_dir::{DataDir, DataDirError};
pub use descriptors::raise_limit as raise_descriptor_limit;
pub use logging::{reasons, start as start_log, start_default as start_default_log};
pub use processor::refused_processor;
pub use run::{Removal, Removed, Server, allow_repair};
pub use systemd::{Pulse, ServiceManager};
pub use version::{ETCD_VERSION, version_text};
