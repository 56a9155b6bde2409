//! Coalesced watches: every watcher gets each of its events once and in order, as from a member.
//!
//! A session serves the watch streams of one token over one stream to a member. A *group* is one watcher at the member,
//! and the clients' watchers that receive its events. Each group and each watcher has a cursor: the lowest revision
//! that it may still need.
//!
//! ```text
//!   create, resume or failover
//!        |
//!     Probing ---- the cursor is in the past ----> Replaying
//!        |                                            |
//!        +---------------> Live <---- caught up ------+        at most one live group for each range
//! ```
//!
//! - **Probing.** Every new watcher is first created at the member, at the current revision. So the member checks the
//!   token, the permission and the range of each one, and the session learns the revision. The member never sees a
//!   future start revision, which would block the progress notifications of the whole stream.
//! - **Merging.** A group moves into the live group of its range once that group's cursor is not ahead of its own. Its
//!   watchers keep their cursors, and skip the events below them.
//! - **A slow client** has a bounded outbox. When it is full, a watcher leaves its group and keeps only its cursor.
//!   Once the client has read everything, the watcher replays from the member's history.
//! - **Failover.** When the stream to the member ends, all groups are created again at another one, from their cursors.
//!   Periodic progress requests keep the cursors of idle groups ahead of compaction.
//!
//! `session/` has these rules and does no I/O. `task.rs` connects it to a member, and `stream.rs` to a client.

mod events;
mod outbox;
mod session;
mod stream;
mod task;

pub(super) use session::Command;
pub(super) use stream::WatchStream;
pub(super) use task::run;
