//! Retries: the delay before an endpoint is tried again, and a new login when a server rejects the token.
//!
//! A token becomes invalid when it expires, when its member restarts, when a password changes, and, if it is signed,
//! when any user or role changes. A client also needs a token once authentication is enabled.

use std::time::Duration;

use super::client::{CallError, Client, Deadline, before};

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
                before(deadline, tokio::time::sleep(self.backoff.next_delay())).await;
            }
            match client.log_in(deadline).await {
                Err(busy) if busy.has_message(TOO_MANY_REQUESTS) || busy.has_message(OLD_REVISION) => {
                    must_wait = true
                }
                result => {
                    self.count += 1;
                    return result;
                }
            }
        }
    }
}

const FIRST: Duration = Duration::from_millis(25);
/// The delay doubles up to this length, so that a command with the default timeout still finds a restarted member.
const SHORT: Duration = Duration::from_secs(1);
/// After `SHORT`, the delay grows by a tenth up to this length.
const MAX: Duration = Duration::from_secs(10);

/// Exponential backoff.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Backoff {
    last: Duration,
}

impl Backoff {
    /// The delay after one more failure. It is up to a fifth shorter at random, so that clients spread out.
    pub(crate) fn next_delay(&mut self) -> Duration {
        self.last = match self.last < SHORT {
            true => (self.last * 2).clamp(FIRST, SHORT),
            false => (self.last + self.last / 10).min(MAX),
        };
        self.last.mul_f64(rand::random_range(0.8..=1.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_quickly_at_first_and_rarely_later() {
        let mut backoff = Backoff::default();
        let delays: Vec<Duration> = (0..100).map(|_| backoff.next_delay()).collect();
        let took = |failures: usize| delays[..failures].iter().sum::<Duration>();
        assert!(took(4) < Duration::from_millis(400) && took(10) > Duration::from_secs(4), "{delays:?}");
        assert!(delays[50..].iter().all(|delay| (MAX * 3 / 4..=MAX).contains(delay)), "{delays:?}");
    }
}
