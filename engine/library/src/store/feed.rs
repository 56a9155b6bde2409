//! Named feeds: watchers whose position is stored. `member/retention/holds.rs` keeps their history.

use std::ops::{Deref, DerefMut};

use base::threads::lock;
use engine::End;
use state::feeds::{self, FeedChange, MAX_NAME_BYTES};

use super::{Store, Transaction};
use crate::member::{Request, oldest_revision};
use crate::{Batch, Error, KeyRange, Result, Revision, Watcher};

/// Each acknowledgment stores the feed's range again.
const MAX_BOUND_BYTES: usize = 1024;

/// A [`Watcher`] with a name and a stored position. It has that watcher's methods.
///
/// The store keeps the feed's events until they are acknowledged, also while the feed or the store is closed. An
/// event that was received and not acknowledged is delivered again after the next [`Store::feed`]. Like a clone, a feed
/// keeps the store open.
///
/// A feed ends with [`Error::Compacted`] if it falls behind by more than [`MAX_HELD_BYTES`](crate::MAX_HELD_BYTES), and
/// in a restored store. [Remove](Store::remove_feed) it then, create it anew, and read its range again.
///
/// ```
/// # let store = graven::Store::temporary()?;
/// let mut feed = store.feed("invoices", graven::KeyRange::prefix("orders/"))?;
/// store.put("orders/1", "a lamp")?;
///
/// // The invoice and the acknowledgment are one write, so each order gets exactly one invoice.
/// let events = feed.recv()?;
/// store.transaction(|txn| {
///     txn.put([b"invoices/", events[0].key()].concat(), "sent")?;
///     txn.acknowledge(&feed, events[0].revision())
/// })?;
/// # Ok::<(), graven::Error>(())
/// ```
#[derive(Debug)]
#[must_use = "a feed holds history until it acknowledges, or is removed"]
pub struct Feed<W = Watcher> {
    // It is dropped before the store, whose closing would otherwise keep what it holds.
    watcher: W,
    claim: Claim,
}

/// The use of a name, which one handle has at a time.
#[derive(Debug)]
struct Claim {
    store: Store,
    name: String,
}

/// # Feeds
impl Store {
    /// Opens the feed with this name, which continues after its last acknowledgment. If there is none, this creates one
    /// that begins after the current revision.
    ///
    /// Fails with [`Error::Compacted`] if the feed has [ended](Feed). Fails with [`Error::InvalidArgument`] if it is open
    /// already or has another range, and unless the name has 1 to 255 bytes and each bound at most 1 KiB.
    pub fn feed(&self, name: &str, range: impl Into<KeyRange>) -> Result<Feed> {
        let KeyRange(range) = range.into().validated()?;
        let end_bytes = if let End::Before(end) = &range.end { end.len() } else { 0 };
        if range.start.len().max(end_bytes) > MAX_BOUND_BYTES {
            let reason = format!("each bound of a feed's range must have at most {MAX_BOUND_BYTES} bytes");
            return Err(Error::InvalidArgument { reason });
        }
        let claim = Claim::new(self, name)?;
        loop {
            let Some((feed, oldest)) = self.stored_feed(name)? else {
                self.change_feed(FeedChange::create(name, &range))?;
                continue;
            };
            if feed.position < oldest {
                return Err(Error::Compacted { oldest });
            }
            if feed.range() != range {
                let reason =
                    format!("the feed {name:?} has another range; call Store::remove_feed to replace it");
                return Err(Error::InvalidArgument { reason });
            }
            match Watcher::new(&self.member.shared, range.clone(), Some(feed.position), Some(name)) {
                // A compaction is in flight, which either moves the feed or ends it.
                Err(Error::Compacted { .. }) => self.sync()?,
                watcher => return Ok(Feed { watcher: watcher?, claim }),
            }
        }
    }

    /// Removes a feed, which releases its history. Returns whether it existed. Fails with [`Error::InvalidArgument`]
    /// while it is open. [`Store::stats`] lists the feeds.
    pub fn remove_feed(&self, name: &str) -> Result<bool> {
        let _claim = Claim::new(self, name)?;
        self.member.check_writable()?;
        if self.stored_feed(name)?.is_none() {
            return Ok(false);
        }
        self.change_feed(FeedChange::remove(name))?;
        self.member.compactor.after_release(Revision::MAX);
        Ok(true)
    }

    /// The feed, and the oldest revision at that moment.
    pub(super) fn stored_feed(&self, name: &str) -> Result<Option<(feeds::Feed, Revision)>> {
        let view = self.newest()?;
        let feed = feeds::Feed::get(view.contents(), name).map_err(|error| self.member.read_failed(error))?;
        Ok(feed.map(|feed| (feed, oldest_revision(&view))))
    }

    fn change_feed(&self, change: FeedChange) -> Result<()> {
        self.commit(Request::batch(&[], &Batch::new())?.with_feeds(vec![change])).map(drop)
    }
}

impl<W> Feed<W> {
    /// The name.
    pub fn name(&self) -> &str {
        &self.claim.name
    }

    /// Records that the events up to `revision` are processed, and releases their history. This is as durable as a put,
    /// and takes no revision. An earlier revision than the last acknowledged one changes nothing. If the handle has not yet
    /// returned some of those events, it may still return some of them, and skip the others. Open the feed again to skip all.
    ///
    /// [`Transaction::acknowledge`] does it atomically with other writes.
    pub fn acknowledge(&self, revision: Revision) -> Result<()> {
        let store = &self.claim.store;
        store.change_feed(self.advance(revision)?)?;
        store.member.compactor.after_release(revision);
        Ok(())
    }

    fn advance(&self, revision: Revision) -> Result<FeedChange> {
        let current = self.claim.store.revision()?;
        if revision > current {
            return Err(Error::FutureRevision { current });
        }
        Ok(FeedChange::advance(self.name(), revision))
    }

    pub(super) fn map<V>(self, convert: impl FnOnce(W) -> V) -> Feed<V> {
        Feed { watcher: convert(self.watcher), claim: self.claim }
    }

    pub(super) fn try_map<V>(self, convert: impl FnOnce(W) -> Result<V>) -> Result<Feed<V>> {
        Ok(Feed { watcher: convert(self.watcher)?, claim: self.claim })
    }
}

impl Feed {
    /// See [`Watcher::with_previous`].
    pub fn with_previous(self) -> Feed {
        self.map(Watcher::with_previous)
    }
}

impl<W> Deref for Feed<W> {
    type Target = W;

    fn deref(&self) -> &W {
        &self.watcher
    }
}

impl<W> DerefMut for Feed<W> {
    fn deref_mut(&mut self) -> &mut W {
        &mut self.watcher
    }
}

impl Transaction {
    /// Like [`Feed::acknowledge`], but takes effect with the commit, or not at all. Fails with
    /// [`Error::InvalidArgument`] for a feed of another store.
    pub fn acknowledge<W>(&mut self, feed: &Feed<W>, revision: Revision) -> Result<()> {
        let change = if std::sync::Arc::ptr_eq(&feed.claim.store.member, &self.store().member) {
            feed.advance(revision)
        } else {
            let reason = format!("the feed {:?} belongs to another store", feed.name());
            Err(Error::InvalidArgument { reason })
        };
        self.add_feed_change(change)
    }
}

impl Claim {
    fn new(store: &Store, name: &str) -> Result<Claim> {
        store.member.check()?;
        if !(1..=MAX_NAME_BYTES).contains(&name.len()) {
            let reason =
                format!("the name of a feed must have 1 to {MAX_NAME_BYTES} bytes, not {}", name.len());
            return Err(Error::InvalidArgument { reason });
        }
        if !lock(&store.member.open_feeds).insert(name.to_owned()) {
            return Err(Error::InvalidArgument {
                reason: format!("the feed {name:?} is open; drop it first"),
            });
        }
        Ok(Claim { store: store.clone(), name: name.to_owned() })
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        // In the child of a `fork`, the lock may be held forever.
        if self.store.member.shared.check_process().is_ok() {
            lock(&self.store.member.open_feeds).remove(&self.name);
        }
    }
}
