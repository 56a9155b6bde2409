//! The events that etcd logs too, and those of the witness. Those of storage, snapshots and membership are in
//! `state::events`.

pub(crate) mod health;
pub(crate) mod witness;

use std::time::SystemTime;

use net::front::grpc::{self, Status};
pub(crate) use state::events::*;

/// A point in time as the value of a field.
pub(crate) fn time(at: SystemTime) -> String {
    super::timestamp::for_line(at)
}

/// `--strict-reconfig-check` rejected a change. `what` is `add`, `remove` or `promote`.
pub(crate) fn change_rejected(what: &str, member: u64, status: &Status) {
    let is_addition = what == "add";
    let is_unhealthy = *status == grpc::UNHEALTHY;
    let reason = if !is_unhealthy {
        "not enough healthy members"
    } else if is_addition {
        "local member has not been connected to majority peers, reconfigure breaks active quorum"
    } else {
        "local member has not been connected to all peers, reconfigure breaks active quorum"
    };

    // The member's id is in one of three fields. A field with `None` is not logged.
    let id_if = |is_used: bool| is_used.then(|| hex(member));
    let requested_member_add = id_if(is_addition);
    let requested_member_remove = id_if(!is_addition && is_unhealthy);
    let requested_member_remove_id = id_if(!is_addition && !is_unhealthy);
    tracing::warn!(
        name: "starting",
        local_member_id = local_member_id(),
        requested_member_add,
        requested_member_remove,
        requested_member_remove_id,
        error = %status.message,
        "rejecting member {what} request; {reason}"
    );
}
