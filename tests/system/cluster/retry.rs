//! Retries calls until their outcome no longer depends on an election or a timeout.

use std::fmt::Debug;

use anyhow::{Result, ensure};
use cluster_tests::eventually;
use tonic::{Code, Status};

/// Retries a call while it is unavailable or canceled, and returns the first other outcome.
pub(crate) async fn final_outcome<T>(
    mut call: impl AsyncFnMut() -> Result<T, Status>,
) -> Result<Result<T, Status>> {
    eventually("a call has a final outcome", async || match call().await {
        Err(status) if matches!(status.code(), Code::Unavailable | Code::Cancelled) => Err(status.into()),
        outcome => Ok(outcome),
    })
    .await
}

/// Expects the final outcome of a call to be this etcd error.
pub(crate) async fn expect_error<T: Debug>(
    text: &str,
    call: impl AsyncFnMut() -> Result<T, Status>,
) -> Result<()> {
    let outcome = final_outcome(call).await?;
    ensure!(
        outcome.as_ref().is_err_and(|status| status.message() == format!("etcdserver: {text}")),
        "{outcome:?}, not {text}"
    );
    Ok(())
}
