//! The events that etcd logs too, such as failed probes and resources that run low, and those of the witness. Those of
//! storage, snapshots and membership are in `state::events`.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use features::diagnosis::WitnessState;
use net::front::LogRateLimiter;
use net::front::grpc::{self, Status};
use server_base::admin_api::gravenpb::WitnessView;
pub(crate) use state::events::*;
use tracing::{error, info, warn};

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

const UNAVAILABLE: u16 = 503;

/// Why `/health` fails. The texts are the reasons in its response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unhealthy {
    #[error("ALARM {0}")]
    Alarm(String),
    #[error("no disk space left: requests that add data are rejected")]
    NoDiskSpace,
    #[error("RAFT NO LEADER")]
    NoLeader,
    #[error("RANGE ERROR:{0}")]
    Range(String),
    #[error("{0}")]
    Other(String),
}

pub(crate) fn unhealthy(why: &Unhealthy, body: &str) {
    let reason = why.to_string();
    match why {
        Unhealthy::Alarm(alarm) => {
            warn!(name: "starting", alarm, reason, "serving /health false due to an alarm")
        }
        Unhealthy::NoLeader => warn!(name: "starting", reason, "serving /health false; no leader"),
        Unhealthy::Range(error) => {
            warn!(name: "starting", error, reason, "serving /health false; Range fails")
        }
        Unhealthy::NoDiskSpace | Unhealthy::Other(_) => {
            warn!(name: "starting", reason, "serving /health false")
        }
    }
    warn!(name: "starting", output = body, status_code = UNAVAILABLE, "/health error");
}

/// `kind` is `livez` or `readyz`, and `reason` has a line for each check.
pub(crate) fn checks_failed(kind: &str, reason: &str) {
    error!(
        name: "starting",
        path = format!("/{kind}"),
        reason,
        status_code = UNAVAILABLE,
        "Health check error"
    );
}

/// The gRPC health service reports `NOT_SERVING` for this reason, or `SERVING` if there is none.
pub(crate) fn serving_status_changed(reason: Option<String>) {
    match reason {
        Some(reason) => {
            warn!(name: "routine", service = "", status = "NOT_SERVING", reason, "grpc service status changed")
        }
        None => info!(service = "", status = "SERVING", "grpc service status changed"),
    }
}

/// A read waited longer than `limit` for its read index.
pub(crate) fn read_index_slow(limit: Duration) {
    static LIMIT: LazyLock<LogRateLimiter> = LazyLock::new(LogRateLimiter::default);
    if LIMIT.allow_line(Instant::now()).is_some() {
        warn!(
            name: "slow-request",
            retry_timeout = ?limit,
            "waiting for ReadIndex response took too long, retrying"
        );
    }
}

/// A read got no read index. `timeout` is the member's request timeout.
pub(crate) fn read_index_failed(status: &Status, waited: Duration, timeout: Duration) {
    static LIMIT: LazyLock<LogRateLimiter> = LazyLock::new(LogRateLimiter::default);
    if LIMIT.allow_line(Instant::now()).is_none() {
        return;
    }
    if *status == grpc::TIMEOUT || waited >= timeout {
        warn!(
            name: "starting",
            ?timeout,
            "timed out waiting for read index response (local node might have slow network)"
        );
    } else {
        warn!(name: "starting", error = %status.message, "failed to get read index from Raft");
    }
}

/// Warns if the process is close to its limit of open files.
pub(crate) fn descriptors_counted(used: u64, limit: u64) {
    if used >= limit / 5 * 4 {
        warn!(used, limit, "80% of file descriptors are used");
    }
}

/// A member that refuses may serve no client, so the end of its log must have the reason.
const REFUSAL_INTERVAL: Duration = Duration::from_secs(30);

/// A member that returns refuses too, until it hears its leader.
const REFUSAL_DELAY: Duration = Duration::from_secs(1);

/// Tells the operator when writes have one copy, when the witness fails, and when this member refuses to lead.
///
/// Logs each state when it begins and when it ends.
#[derive(Default)]
pub(crate) struct WitnessLog {
    /// The states that hold, each with the time of its last line.
    logged: Vec<(WitnessState, Instant)>,
    refused_since: Option<Instant>,
}

impl WitnessLog {
    /// `view` is `None` without a witness.
    pub(crate) fn observe(&mut self, view: Option<&WitnessView>, now: Instant) {
        let Some(view) = view else {
            *self = WitnessLog::default();
            return;
        };
        self.refused_since = (view.waits_for != 0).then(|| self.refused_since.unwrap_or(now));
        let mut states = WitnessState::of(view);
        if self.refused_since.is_some_and(|since| now - since < REFUSAL_DELAY) {
            states.retain(|state| *state != WitnessState::Refused);
        }
        for (ended, _) in self.logged.extract_if(.., |(state, _)| !states.contains(state)) {
            let message = match ended {
                WitnessState::Alone => "this member is no longer alone",
                WitnessState::Refused => "this member no longer waits for the other member",
                WitnessState::Unreachable => "the witness responds again",
                WitnessState::Changed if states.contains(&WitnessState::Unreachable) => continue,
                WitnessState::Changed => "the witness's record is trusted again",
            };
            info!("{message}");
        }
        self.logged.retain(|(state, at)| *state != WitnessState::Refused || now - *at < REFUSAL_INTERVAL);
        for state in states {
            if self.logged.iter().any(|(logged, _)| *logged == state) {
                continue;
            }
            self.logged.push((state, now));
            let (cause, remedy) = (state.cause(view), state.remedy(view));
            if state == WitnessState::Changed {
                error!(remedy, "{cause}");
            } else {
                warn!(remedy, "{cause}");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_is_logged_only_if_it_lasts_and_then_repeatedly() {
        let (mut log, start) = (WitnessLog::default(), Instant::now());
        let mut last_line = |waits_for, second| {
            let view = WitnessView { waits_for, ..WitnessView::default() };
            log.observe(Some(&view), start + Duration::from_secs(second));
            log.logged.first().map(|(_, at)| (*at - start).as_secs())
        };
        assert_eq!([last_line(2, 0), last_line(0, 1), last_line(2, 2)], [None; 3]);
        assert_eq!([3, 32, 33].map(|second| last_line(2, second)), [Some(3), Some(3), Some(33)]);
    }
}
