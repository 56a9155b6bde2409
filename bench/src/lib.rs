//! Load generation and measurements: the program `graven-bench`, and some of its loads for other programs of ours.

mod calls;
mod cli;
mod client;
mod compare;
mod error;
mod etcd_check;
mod load;
mod local_cluster;
#[cfg(feature = "testing")]
pub mod parsers;
mod prefix;
mod preset;
mod process;
mod put_load;
mod report;
mod server;
mod storage;
mod terminal;

pub use cli::{definition, run};
pub use etcd_check::{CheckError, CheckRequest, EtcdCheck};
pub use put_load::{PutFigures, PutLoad};
