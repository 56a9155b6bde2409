//! Leases. `tasks/lease_expiry.rs` proposes their revocations, and `member/lease_renewal.rs` handles keep-alives.

pub(crate) use state::lease::*;
pub use state::lease::{Clock, ExpiredLease, Lessor};
