//! Stops a member that was removed from its cluster.

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use tracing::warn;

use super::hosting::Hosting;
use crate::Member;

/// Time to respond to the removal request, and for the peers to learn that it is committed.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(1);

/// The member was removed, so it does not start. As with etcd, the exit status is 0.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("the member has been permanently removed from the cluster")]
pub struct Removed;

/// Signals the member's removal, which comes from the log or from a peer.
#[derive(Clone, Debug, Default)]
pub struct Removal {
    removed: Arc<OnceLock<Removed>>,
    member: Arc<OnceLock<Weak<Member>>>,
    hosting: Hosting,
}

// Each value in the fields is set once, so a panic cannot leave them half changed.
impl std::panic::UnwindSafe for Removal {}
impl std::panic::RefUnwindSafe for Removal {}

impl Removal {
    pub(super) fn new(hosting: &Hosting) -> Removal {
        Removal { hosting: hosting.clone(), ..Removal::default() }
    }

    /// Blocks until the member is removed and should stop.
    pub fn wait(&self) {
        self.removed.wait();
        std::thread::sleep(SHUTDOWN_GRACE);
    }

    pub(super) fn announce(&self) {
        self.removed.get_or_init(|| {
            warn!(error = %Removed, "server error");
            warn!("data-dir used by this member must be removed");
            warn!("if the cluster was restarted with --force-new-cluster, keep a copy: it may have writes that the cluster lacks");
            Removed
        });
        if let Some(member) = self.member.get().and_then(Weak::upgrade) {
            member.on_removed();
        }
        self.hosting.on_removed();
    }

    /// Lets `member` reject its clients once it is removed. A member that is removed before this call never serves any.
    pub(super) fn attach(&self, member: &Arc<Member>) {
        self.member.get_or_init(|| Arc::downgrade(member));
    }

    pub(super) fn check(&self) -> Result<(), Removed> {
        self.removed.get().copied().map_or(Ok(()), Err)
    }
}
