//! The twin run, and the clients that the whole-process tests in `tests/system` and the cluster trials share.
//!
//! All of it uses only etcd's public API, so it works against Graven and against etcd.

mod clients;
mod dir_contents;
mod maintenance_loop;
pub mod raw;
mod rng;
pub mod twin;
mod visible_state;

pub use clients::{Clients, connect};
pub use dir_contents::dir_contents;
pub use maintenance_loop::{FREQUENT_CHECKPOINTS, MaintenanceLoop};
pub use rng::SeededRng;
pub use visible_state::{VisibleState, enable_auth, visible_state};
