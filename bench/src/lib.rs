//! The `graven-bench` binary, and the loads that `gravenctl` and `graven-disk` share with it.

#![cfg_attr(
    not(feature = "compare"),
    expect(
        dead_code,
        unused_imports,
        reason = "some items serve only graven-compare; the tests' build checks all"
    )
)]

mod activity;
mod calls;
mod cli;
mod client;
mod cold;
mod compare;
mod document;
mod error;
mod etcd_flags;
mod load;
mod local_cluster;
pub mod measure;
#[cfg(feature = "testing")]
pub mod parsers;
mod preset;
mod process;
mod put_load;
mod recording;
mod report;
pub mod runner;
mod scrape;
mod server;
pub mod ssd;

pub use activity::{Stage, StageTotals, Stages};
pub use calls::Login;
pub use cli::{definition, run};
#[cfg(feature = "compare")]
pub use compare::program::run as run_compare;
pub use load::job::Found;
pub use load::job::store::Store;
pub use load::{control_plane_writes, ycsb_rates};
pub use preset::{CheckError, CheckRequest, EtcdCheck};
pub use put_load::{PutFigures, PutLoad};
pub use scrape::read_local_metrics;
