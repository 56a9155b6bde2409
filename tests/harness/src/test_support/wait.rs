//! Waiting for a condition, on a thread or in a task.

use std::time::{Duration, Instant};

use anyhow::{anyhow, ensure};

/// The upper bound of every wait. It is generous because the machine may be busy: only a failing test reaches it.
pub const TIMEOUT: Duration = Duration::from_secs(120);

/// Polls until `condition` is true.
///
/// # Panics
/// After [`TIMEOUT`], with a message that names `what`.
#[track_caller]
pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    assert!(poll(|| condition().then_some(())).is_some(), "not within {TIMEOUT:?}: {what}");
}

/// Calls `check` until it returns a value. Returns `None` after [`TIMEOUT`].
pub fn poll<T>(mut check: impl FnMut() -> Option<T>) -> Option<T> {
    let start = Instant::now();
    loop {
        let elapsed = start.elapsed();
        let result = check();
        if result.is_some() || elapsed > TIMEOUT {
            return result;
        }
        std::thread::sleep(backoff(elapsed));
    }
}

/// Like [`wait_until`], for async tests. An error of `condition` counts as false.
pub async fn until(
    what: &str,
    mut condition: impl AsyncFnMut() -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    eventually(what, async || {
        ensure!(condition().await?, "not yet");
        Ok(())
    })
    .await
}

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
    let start = tokio::time::Instant::now();
    let mut last = anyhow!("the attempt did not finish");
    while start.elapsed() < limit {
        match tokio::time::timeout_at(start + limit, attempt()).await {
            Ok(Ok(result)) => return Ok(result),
            Ok(Err(error)) => last = error,
            Err(_) => break,
        }
        tokio::time::sleep(backoff(start.elapsed())).await;
    }
    Err(last.context(format!("not within {limit:?}: {what}")))
}

/// A short wait ends promptly, and a long one takes little CPU time.
fn backoff(elapsed: Duration) -> Duration {
    (elapsed / 4).clamp(Duration::from_millis(1), Duration::from_millis(100))
}
