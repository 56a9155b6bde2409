//! Starts the accounts of the service `gravenpb.Usage`.

use std::sync::Arc;

use anyhow::{Context, Result};
use replication::Identity;

use crate::config::{Config, StartOptions};
use crate::metrics::Metrics;

/// In `member/`. No other file refers to it, and it may be deleted.
const REVISION_TIMES: &str = "revision-times";

/// Call this after the log is replayed, and before clients connect.
pub(super) fn start(
    config: &Config,
    options: StartOptions,
    identity: Identity,
    metrics: &Metrics,
    reader: &engine::Reader,
) -> Result<usage::Recorder> {
    if options.skip_request_counts {
        metrics.accounts.stop_counting_requests();
    }
    let path = files::member(&config.storage.data_dir).join(REVISION_TIMES);
    let ids = [identity.cluster_id, identity.member_id];
    usage::Recorder::start(Arc::clone(&metrics.accounts), reader.clone(), path, ids)
        .context("cannot start the thread of the accounts")
}
