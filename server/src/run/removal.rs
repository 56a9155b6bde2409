//! The end of a member that its cluster has removed.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tracing::warn;

/// For the answer to whoever asked for the removal, and for the others to hear that it is committed.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(1);

/// Why a member does not start. Nothing is wrong: as etcd's, the process ends with status 0.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("the member has been permanently removed from the cluster")]
pub struct Removed;

/// The news of it, from the log or from a peer.
#[derive(Clone, Debug, Default)]
pub struct Removal(Arc<OnceLock<Removed>>);

impl Removal {
    /// Returns when the member was removed and should stop, which may be never.
    pub fn wait(&self) {
        self.0.wait();
        std::thread::sleep(SHUTDOWN_GRACE);
    }

    pub(super) fn announce(&self) {
        self.0.get_or_init(|| {
            warn!(error = %Removed, "server error");
            warn!("data-dir used by this member must be removed");
            Removed
        });
    }

    pub(super) fn check(&self) -> Result<(), Removed> {
        self.0.get().copied().map_or(Ok(()), Err)
    }
}
