//! Retries calls until their outcome no longer depends on an election or a timeout.

use std::fmt::Debug;

use anyhow::{Result, ensure};
use cluster_tests::eventually;
use tonic::{Code, Status};

/// Retries a call while it is unavailable or canceled, and returns the first other outcome.
pub(crate) async fn verdict<T>(
    mut call: impl AsyncFnMut() -> Result<T, Status>,
) -> Result<Result<T, Status>> {
    eventually("a call is decided", async || match call().await {
        Err(status) if matches!(status.code(), Code::Unavailable | Code::Cancelled) => Err(status.into()),
        outcome => Ok(outcome),
    })
    .await
}

/// Expects the final outcome of a call to be this etcd error.
pub(crate) async fn refused<T: Debug>(
    text: &str,
    call: impl AsyncFnMut() -> Result<T, Status>,
) -> Result<()> {
    let outcome = verdict(call).await?;
    ensure!(
        outcome.as_ref().is_err_and(|status| status.message() == format!("etcdserver: {text}")),
        "{outcome:?}, not {text}"
    );
    Ok(())
}

/// Waits until a condition is true.
pub(crate) async fn until(what: &str, mut holds: impl AsyncFnMut() -> Result<bool>) -> Result<()> {
    eventually(what, async || {
        ensure!(holds().await?, "not yet");
        Ok(())
    })
    .await
}
