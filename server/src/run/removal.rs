//! Stops a member that was removed from its cluster.

use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use base::threads::lock;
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
#[derive(Clone, Default)]
pub struct Removal {
    removed: Arc<OnceLock<Removed>>,
    member: Arc<OnceLock<Weak<Member>>>,
    observers: Arc<Mutex<Vec<Observer>>>,
    hosting: Hosting,
}

/// What the log says about the directory of a removed member.
#[derive(Clone, Copy)]
pub(super) enum Data {
    Obsolete,
    Keep,
}

type Observer = Box<dyn FnOnce() + Send>;

impl Removal {
    pub(super) fn new(hosting: &Hosting) -> Removal {
        Removal { hosting: hosting.clone(), ..Removal::default() }
    }

    /// Blocks until the member is removed and should stop.
    pub fn wait(&self) {
        self.removed.wait();
        std::thread::sleep(SHUTDOWN_GRACE);
    }

    /// Calls `observer` once the member is removed, at once if it already is. The observer must not block.
    pub fn on_removed(&self, observer: impl FnOnce() + Send + 'static) {
        lock(&self.observers).push(Box::new(observer));
        if self.check().is_err() {
            self.call_observers();
        }
    }

    pub(super) fn announce(&self, data: Data) {
        self.removed.get_or_init(|| {
            warn!(error = %Removed, "server error");
            match data {
Data::Obsolete => warn!("data-dir used by this member must be removed"),
Data::Keep => warn!("keep the data directory: if a peer was forced, it may be the only copy of some writes"),
}
            warn!(
                note = "keep it also after gravenutl witness force",
                "if the cluster was restarted with --force-new-cluster, keep a copy: it may have writes that the cluster lacks"
            );
            Removed
        });
        if let Some(member) = self.member.get().and_then(Weak::upgrade) {
            member.on_removed();
        }
        self.hosting.on_removed();
        self.call_observers();
    }

    fn call_observers(&self) {
        let observers = std::mem::take(&mut *lock(&self.observers));
        observers.into_iter().for_each(|observer| observer());
    }

    /// Lets `member` reject its clients once it is removed. A member that is removed before this call never serves any.
    pub(super) fn attach(&self, member: &Arc<Member>) {
        self.member.get_or_init(|| Arc::downgrade(member));
    }

    pub(super) fn check(&self) -> Result<(), Removed> {
        self.removed.get().copied().map_or(Ok(()), Err)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn observers_are_called_once_whether_they_come_before_or_after_the_removal() {
        let (removal, (sender, calls)) = (Removal::default(), std::sync::mpsc::channel());
        let early = sender.clone();
        removal.on_removed(move || early.send("early").unwrap());
        assert!(calls.try_recv().is_err());
        removal.announce(Data::Obsolete);
        removal.on_removed(move || sender.send("late").unwrap());
        removal.announce(Data::Keep);
        assert_eq!(calls.try_iter().collect::<Vec<_>>(), ["early", "late"]);
    }
}
