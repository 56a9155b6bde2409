//! Failed probes and reads, and resources that run low.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use net::front::LogRateLimiter;
use net::front::grpc::{self, Status};
use tracing::{error, info, warn};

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
    warn!(name: "starting", output = body.trim_end(), status_code = UNAVAILABLE, "/health error");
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
