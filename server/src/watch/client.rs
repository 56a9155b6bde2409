//! The client of a watch stream, as the log names it.

use std::net::IpAddr;
use std::sync::LazyLock;
use std::time::Instant;

use net::front::LogRateLimiter;
use net::front::grpc::Status;

#[derive(Default)]
pub(super) struct WatchClient {
    /// `None` on a Unix socket.
    pub(super) address: Option<IpAddr>,
    /// Empty without authentication.
    pub(super) user: String,
}

impl WatchClient {
    /// etcd's Go client drops the reason of such a cancellation, and only closes its channel. `error` names the flag.
    /// `next_revision` is the first one that the watcher has not received.
    pub(super) fn log_canceled_for_memory(&self, next_revision: i64, error: &Status, now: Instant) {
        static LIMIT: LazyLock<LogRateLimiter> = LazyLock::new(LogRateLimiter::default);
        let Some(suppressed) = LIMIT.allow_line(now) else { return };
        tracing::warn!(
            user = self.user,
            remote_addr = self.address.map(|address| address.to_string()).unwrap_or_default(),
            next_revision,
            error = %error.message,
            untold = suppressed,
            "canceled a watcher, because the events of one revision exceed --response-memory-bytes"
        );
    }
}
