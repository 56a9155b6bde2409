//! The endpoints that a command asks one by one, and what it does when one of them fails.
//!
//! The voters must be operable while a replica is down or cut off. So `gravenctl --cluster` waits only briefly for a
//! learner, and reports its failure without failing itself. As `etcdctl` it treats all members alike.

use std::time::{Duration, Instant};

use api::etcdserverpb as pb;
use api::etcdserverpb::maintenance_client::MaintenanceClient;

use super::member;
use crate::cli::{Exit, Invocation, Mode, note, printable};
use crate::ctl::client::{CallError, Deadline, Retry};
use crate::ctl::session::Session;

/// How long a learner has to respond, unless `--dial-timeout` is longer or `--command-timeout` shorter.
const LEARNER_TIMEOUT: Duration = Duration::from_secs(5);
/// The response of a running learner that is no replica. Scripts wait for its promotion by this failure.
const AWAITS_PROMOTION: &str = "etcdserver: rpc not supported for learner";

pub(super) struct Target {
    pub(super) endpoint: String,
    /// It is a learner that the member list has named, and the user has not.
    pub(super) is_optional: bool,
}

/// The configured endpoints or, with `--cluster`, the client URLs of all members.
pub(super) fn targets(session: &Session, invocation: &Invocation<'_>) -> Result<Vec<Target>, Exit> {
    if !invocation.flags.bool("cluster") {
        let given = |endpoint: &String| Target { endpoint: endpoint.clone(), is_optional: false };
        return Ok(session.client.endpoints().iter().map(given).collect());
    }
    let list = member::fetch_list(session, true).map_err(|failure| {
        Exit::error(format!("failed to fetch endpoints from etcd cluster member list: {failure}"))
    })?;
    let of_member = |member: pb::Member| {
        let is_optional = member.is_learner && session.style.mode == Mode::Native;
        member.client_urls.into_iter().map(move |endpoint| Target { endpoint, is_optional })
    };
    Ok(list.members.into_iter().flat_map(of_member).collect())
}

impl Target {
    /// For a call that a working member completes at once.
    pub(super) fn deadline(&self, session: &Session) -> Deadline {
        if !self.is_optional {
            return session.deadline();
        }
        Some(Instant::now() + LEARNER_TIMEOUT.max(session.dial_timeout).min(session.command_timeout))
    }

    pub(super) fn status(&self, session: &Session) -> Result<Result<pb::StatusResponse, CallError>, Exit> {
        let client = session.client.to_endpoint(&self.endpoint)?;
        let (deadline, request) = (self.deadline(session), pb::StatusRequest {});
        Ok(session.run(client.unary(Retry::No, deadline, MaintenanceClient::status, &request)))
    }

    /// Whether a call that may take long would only wait for a learner that does not respond.
    pub(super) fn is_silent_learner(&self, session: &Session) -> Result<bool, Exit> {
        Ok(self.is_optional && matches!(self.status(session)?, Err(CallError::TimedOut)))
    }

    /// Whether the command succeeds although this endpoint has failed with `error`. If so, it prints a note.
    pub(super) fn tolerates(&self, error: &str) -> bool {
        let is_tolerated = self.is_optional && error != AWAITS_PROMOTION;
        if is_tolerated {
            let endpoint = printable(&self.endpoint);
            note(&format!(
                "{endpoint} is a replica or a learner, so its failure does not change the exit code"
            ));
        }
        is_tolerated
    }
}
