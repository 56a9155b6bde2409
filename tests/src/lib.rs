//! The twin run, and the clients that the whole-process tests in `tests/system` and the cluster trials share.
//!
//! All of it uses only etcd's public API, so it works against Graven and against etcd.

mod clients;
mod dice;
mod picture;
pub mod raw;
mod seen;
pub mod twin;
mod upkeep;

pub use clients::{Clients, connect};
pub use dice::Dice;
pub use picture::picture;
pub use seen::{Seen, enable_auth, seen};
pub use upkeep::{BUSY, Upkeep};
