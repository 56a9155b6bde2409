//! Watch: delivers every change of a range exactly once, in order, and in whole revisions.
//!
//! ```text
//!   the thread that applies                          the watcher's thread or task
//!   -----------------------                          ----------------------------
//!   Hub::publish: the index finds the watchers
//!     room in the queue: copy the record  ---------> takes the queue
//!     no room: extend the unread revisions --------> reads them from the history, a slice at a time
//! ```
//!
//! A watcher's changes are in three places, from the oldest to the newest: its own buffer, its queue in the hub, and
//! the history. While it has unread revisions in the history nothing is queued, so the order is kept.
//!
//! Only a change in a watcher's range touches its state. So a watcher on a quiet range costs a write nothing, and has
//! no cursor that a compaction could overtake.
//!
//! The changes of a transaction that bypasses the log are not published. The hub reads their keys from the history, and
//! adds the revision to the unread ones of their watchers.
//!
//! A watcher registers under the hub's lock. The hub then knows the last revision that it has published: earlier
//! changes are in the history, and later ones will be published to the watcher. A view is published before its changes,
//! so the newest view always has the unread revisions.

mod event;
mod hub;
mod watcher;

pub use event::Event;
pub(crate) use hub::Hub;
pub use watcher::Watcher;
