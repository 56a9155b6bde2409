//! Waiting for a condition.

use std::time::Duration;

use anyhow::anyhow;
use test_support::TIMEOUT;
use tokio::time::{Instant, sleep, timeout_at};

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Retries `attempt` until it succeeds. After [`TIMEOUT`] the error names `what` and the last failure.
pub async fn eventually<T>(what: &str, attempt: impl AsyncFnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    within(TIMEOUT, what, attempt).await
}

/// Like [`eventually`], with another timeout.
pub async fn within<T>(
    limit: Duration,
    what: &str,
    mut attempt: impl AsyncFnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let deadline = Instant::now() + limit;
    let mut last = anyhow!("the attempt did not finish");
    while Instant::now() < deadline {
        match timeout_at(deadline, attempt()).await {
            Ok(Ok(result)) => return Ok(result),
            Ok(Err(error)) => last = error,
            Err(_) => break,
        }
        sleep(RETRY_INTERVAL).await;
    }
    Err(last.context(format!("not within {limit:?}: {what}")))
}
