//! The events that etcd logs too. Those of storage, snapshots and membership are in `state::events`.

pub(crate) mod health;

use std::time::SystemTime;

pub(crate) use state::events::*;

/// A point in time as the value of a field.
pub(crate) fn time(at: SystemTime) -> String {
    super::timestamp::for_line(at)
}
