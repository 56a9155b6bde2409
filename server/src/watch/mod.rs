//! Watch: delivers every change of a key to its watchers exactly once, in order and without gaps.
//!
//! # How it works
//!
//! ```text
//!  apply stage                      loop thread                                    client
//!  -------------                    -----------                                    ------
//!  batch applied, published
//!  Hub::publish(batch) ---post---> Hub::deliver_posts: the index finds the watchers
//!                                   synced watcher -> delivery, stream woken
//!                                  WatchStream::wake: can the stream send?
//!                                     yes: response, cursor advances ------------> events
//!                                     no:  watcher is unsynced, cursor stays
//!                                  ... client reads, stream woken again
//!                                  catch_up: reads history from the cursor ------> events
//!                                     at the current revision: synced again
//! ```
//!
//! A watcher is a range and a cursor (`next`, the lowest revision that it has not received). Nothing is queued beyond
//! its connection's buffer: under backpressure a watcher only keeps its cursor, and later reads the events from the
//! store. So a slow watcher uses no memory, blocks no other, and loses no events. Only a compaction can remove its
//! history, and then it is canceled with the compact revision.
//!
//! A large response needs room in the memory budget. Without room a synced watcher becomes unsynced too, and `catch_up`
//! waits for the memory before it builds the response.
//!
//! The same happens if a previous value is not in the page cache. `catch_up` then waits for a `HistoryFetch`.
//!
//! A revision may have millions of events. Apply does not post those, and `large_revision` reads them in slices. The
//! loop's other calls wait while it handles posts, so it also leaves to the history what exceeds a bound: of the events
//! and bytes for one watcher (`delivery`), or of the work for all watchers (`hub`).
//!
//! In these cases the client is not at fault, so a compaction leaves the watcher its history (`compaction`).
//!
//! Only a loop's thread uses its watchers. A batch is posted only to loops that may watch one of
//! its keys (`router`). Each of them holds one reference to it, and encodes an event once for all its watchers, so
//! loops write nothing that they share for an event or a delivery.
//!
//! # Why no event is lost or duplicated
//!
//! A new watcher first registers its range with the router, and then reads the current revision R. Every batch after R
//! with a key in that range is posted to the loop, because the apply stage routes after it publishes. A batch up to R
//! may arrive too, and is skipped because its revision is below the cursor. The same comparison makes the switch from
//! unsynced to synced safe: the watcher has read history up to some view's revision, and posts up to that revision are
//! below its cursor.
//!
//! When a snapshot replaces the state, or a batch is too large to post, no batch contains the changes. The loops are
//! notified in order with the batches. Every watcher whose cursor, or whose loop's last seen revision, is below the new
//! revision becomes unsynced, unless the batch has none of its keys (`ChangedKeys`).
//!
//! # Why progress notifications are monotonic
//!
//! A progress notification promises that no event up to its revision is still to come. It names the revision of the
//! last post, or of a later batch that was not for this loop, and is sent after all posted events. It waits while an
//! earlier response has a higher revision, which is possible because history is read from the store, ahead of the
//! posts.
//!
//! # What etcd's gRPC proxy relies on
//!
//! It takes the revision in the header of events to mean that the watcher has everything up to it, and then merges the
//! watcher with others. So a slice of history names the last revision that it covers, not that of the store.
//!
//! It passes a cancellation on only if that has a compact revision. So each cancellation that the client has not asked
//! for has one, beside its reason: the lowest revision from which a new watcher can continue.

mod catch_up;
mod changed_keys;
mod compaction;
mod delivery;
mod events;
mod filter;
mod hub;
mod large_revision;
#[cfg(test)]
mod large_revision_tests;
#[cfg(test)]
mod random_tests;
mod response;
mod router;
#[cfg(test)]
mod schedule_tests;
mod stream;
mod stream_state;
#[cfg(test)]
mod test_harness;
#[cfg(test)]
mod tests;

// For `router`, which `schedule_tests` compiles against other atomics.
use std::sync::atomic;

pub(crate) use changed_keys::ChangedKeys;
pub(crate) use compaction::{Compaction, HeldCompactions};
pub(crate) use events::EventBatch;
pub(crate) use hub::{Hub, WatchOptions};
pub(crate) use stream::WatchStream;
