//! Logs in again when a server rejects the token of a call or a stream.
//!
//! A token becomes invalid when it expires, when its member restarts, when a password changes, and, if it is signed,
//! when any user or role changes. A client also needs a token once authentication is enabled.

use super::backoff::Backoff;
use super::client::{CallError, Client, Deadline};

/// Limits how often a client logs in again while users and roles keep changing.
const MAX_RENEWALS: u32 = 10;

const OLD_REVISION: &str = "etcdserver: revision of auth store is old";
const NO_VALID_TOKEN: [&str; 2] = ["etcdserver: invalid auth token", "etcdserver: user name is empty"];
const TOO_MANY_REQUESTS: &str = "etcdserver: too many requests";

/// Whether a server has rejected a call because its token is missing, invalid or old.
pub(crate) fn is_token_error(message: &str) -> bool {
    NO_VALID_TOKEN.contains(&message) || message == OLD_REVISION
}

/// The renewals since a server last accepted the token.
#[derive(Default)]
pub(crate) struct Renewal {
    count: u32,
    backoff: Backoff,
}

impl Renewal {
    /// Whether a new login may cure this error, which is a status message or the reason why a watcher was canceled. The
    /// server has not executed such a request, so a retry is safe.
    pub(crate) fn may_cure(&self, client: &Client, error: &str) -> bool {
        let needs_token = NO_VALID_TOKEN.iter().any(|text| error.ends_with(text)) && client.has_password();
        (needs_token || error.ends_with(OLD_REVISION)) && self.count < MAX_RENEWALS
    }

    /// Logs in, and retries while the server is too busy to check the password.
    pub(crate) async fn log_in(&mut self, client: &Client, deadline: Deadline) -> Result<(), CallError> {
        // The first renewal does not wait. Without a password there is no new token to wait for.
        let mut must_wait = self.count > 0 && client.has_password();
        loop {
            if must_wait {
                let retry_at = std::time::Instant::now() + self.backoff.next_delay();
                tokio::time::sleep_until(deadline.map_or(retry_at, |deadline| deadline.min(retry_at)).into())
                    .await;
            }
            match client.log_in(deadline).await {
                Err(CallError::Status(status))
                    if [TOO_MANY_REQUESTS, OLD_REVISION].contains(&&*status.message) =>
                {
                    must_wait = true;
                }
                result => {
                    self.count += 1;
                    return result;
                }
            }
        }
    }
}
