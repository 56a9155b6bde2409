//! The limits of `gravenctl limit`. The member that receives a request checks it before it proposes it, so limits are no
//! input of apply.
//!
//! ```text
//!   stored   as the names of roles without permissions, which etcd replicates and hashes like Graven     role.rs
//!   expiry   part of the name; each member compares it with its clock, and proposes nothing              table.rs
//!   rates    each member has the whole allowance, and subtracts what its peers report                    rate.rs, report.rs
//!   reads    wait for their turn, and a list that has begun can end                                      read.rs, lists.rs
//!   sizes    each member measures its own store, and reserves space for its writes in flight             space.rs, measure.rs
//! ```
//!
//! This crate has no clock, thread or connection.

mod active;
mod admit;
mod dry_run;
mod limit;
mod lists;
mod measure;
mod rate;
mod read;
mod read_rates;
mod report;
mod role;
mod rule;
mod space;
mod table;

pub use active::{ClientLimit, Limiter};
pub use admit::{Put, Write};
pub use dry_run::{Affected, dry_run, largest_sizes};
pub use limit::{Limit, Target, measure_name};
pub use read::{LimitedRead, Read, Turn, max_small_read_bytes};
pub use role::{StoredLimit, limit_roles};
pub use rule::is_rate_rejection;
pub use space::RESERVATION_TIME;

#[cfg(test)]
mod tests;
