//! The events that etcd logs too, and those of the witness. Those of storage, snapshots and membership are in
//! `state::events`.

pub(crate) mod health;
pub(crate) mod witness;

use std::time::SystemTime;

pub(crate) use state::events::*;

/// A point in time as the value of a field.
pub(crate) fn time(at: SystemTime) -> String {
    super::timestamp::for_line(at)
}
