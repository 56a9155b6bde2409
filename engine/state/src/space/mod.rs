//! Space on a full disk: the introduction for the server and the library, and the decisions of their state machine.
//!
//! # The promise
//!
//! A full disk causes rejected requests, not a failure. Requests that add data are rejected before they become entries,
//! because an entry cannot be taken back. Reads continue. So do deletions and compaction, and the checkpoint that then
//! frees their space. `docs/reference/GUARANTEES.md` has the limits that users must know.
//!
//! # Terms
//!
//! | term | meaning |
//! |---|---|
//! | space effect | whether a request *needs* space, or *frees* it or must always proceed (`SpaceEffect`) |
//! | reserve | preallocated space in the log or the database that only requests that free space may use |
//! | room | what requests that need space may still take: the free space less the reserve and all unwritten changes |
//! | deletion room | what requests that free space may take in the database: the room and the reserve |
//!
//! A reserve is part of a file, so no other program can take it. A file that has reached `ulimit -f` is on a full disk.
//!
//! # The library's invariant
//!
//! **After each write that adds data, and after closing, the files hold the next checkpoint, the deletion of any one
//! stored key, and the compaction and checkpoint after that.** `Store::can_delete_any_key` tests it.
//!
//! - The database's reserve is never below 64 KiB. For keys beyond a page it also has one run of free pages, three times
//!   as long as the longest key, which only the deletion of a single key may use.
//! - A further part is only for the sweep: the fold of the largest partition, one extent, and the long
//!   keys that the base will store a second time (`mvcc/base/room.rs`). A store of a release that had no base lacks that
//!   part, and may need free space once before a compaction frees any.
//! - The log has two files, which take turns. A deletion whose entry fits into neither is written without one.
//! - Deletions may use up the reserve. A compaction and its checkpoint then restore it.
//! - The store can always make one more revision, whose compaction frees the space of the last deletions. So without
//!   keys, it lets one small put use the reserve.
//!
//! On a disk with more than 256 MiB to spare, the file may grow just after a write instead of before it.
//!
//! # The database
//!
//! Only a checkpoint frees pages, and it must first write every dirty page. So the file grows ahead of the changes,
//! until its free pages hold the dirty pages and the reserve. The reserve is an eighth of the data, at most 64 MiB. A
//! database below 24 MiB reserves 3 MiB or half of its size, and a server's below 512 KiB nothing. Defragmentation keeps
//! the reserve. The library shortens it while a store is closed, and restores it before the first write.
//!
//! The attempts to grow the file drive one state machine, the engine's `DiskState` (`btree/space/disk_state.rs`):
//!
//! | state | the last attempt | requests that need space | maintenance |
//! |---|---|---|---|
//! | `Available` | succeeded | are accepted | grows the file |
//! | `Low` | failed; the reserve is complete | must fit into the room | protects the next checkpoint |
//! | `Full` | failed; the reserve is not | are rejected | the same |
//!
//! In `Low` and `Full`, growth is retried each second and after each checkpoint. A checkpoint starts, and compaction
//! pauses, when the dirty pages fill half of the free ones (`maintenance/disk_space.rs`). Values that were stored
//! uncompressed are compressed in the reserve if that halves them. In `Full`, the records of deletions and those that a
//! compaction moves are stored one page at a time, because the free pages may be single ones. In every state, the views
//! of slow readers expire before they pin more pages than are still free.
//!
//! The state `Available` does not say that a large write fits. So unless the disk is far from full, the library grows the
//! file before it accepts a write that would use more than a quarter of the reserve.
//!
//! The reserve can still be exceeded: by a server's entries in flight, by a value for which no gap is long enough, or by
//! deletions that no check covers. The checkpoint then fails, and is retried with backoff. The log keeps the changes,
//! and the room is also limited by the memory for them. The library's deletions and compactions do not wait for that
//! memory, because only they can free it.
//!
//! # The log
//!
//! The log preallocates its next segment. If that fails, the rest of the current segment is all its space.
//!
//! | | reserve | what even a request that frees space leaves | code |
//! |---|---|---|---|
//! | server | an eighth of a segment | a 64th of a segment, for raft's own records | `replication/src/storage/space.rs` |
//! | library | an eighth of the current segment | 4 KiB, to record the release of segments | `member/log.rs` |
//!
//! Small segments reserve a larger share. A checkpoint lets the log reuse its older segments, so a deletion that finds
//! the library's log full waits for one. If the database cannot be written for lack of space, the log removes its spare
//! files. On a file system that copies on write, an append to preallocated space can still fail. It is then repeated
//! until there is space, and no later write is acknowledged meanwhile.
//!
//! # Where each question is asked
//!
//! | question | answered by | the server asks in | the library asks in |
//! |---|---|---|---|
//! | What does a write cost? | `write_cost` | `services/kv.rs` | `member/commit/route.rs` |
//! | Does a deletion fit? | `deletions` | `services/kv.rs` | `member/commit/route.rs` |
//! | Has the database room? | `database` | `raft_core/quorum_space.rs` | `member/commit/admission.rs`, `route.rs` |
//! | Has the log room? | its reserve, and `wal::append_cost` | `raft_core/quorum_space.rs` | `member/commit/admission.rs` |
//! | Has a quorum room? | the followers' reports of their room | `raft_core/quorum_space.rs` | |
//!
//! A leader appends an entry that needs space only if a quorum has room for it, so a quorum always keeps its reserve. A
//! deleted key takes about 100 bytes and two or three times its name until a compaction, and a scattered one about 8 KiB until a
//! checkpoint.
//!
//! The library checks every deletion, also of single keys and by the end of a lease. One of its writes may delete a
//! million keys, and it can delay that write until a checkpoint has freed pages. A server checks only ranges. Its
//! transactions are limited by `--max-txn-ops`, and it relies on the early checkpoint above. That is weaker: many
//! deletions of single keys, or the end of a large lease, can exceed the reserve.
//!
//! # An example
//!
//! A database has 128 MiB of data, 8 MiB of dirty pages and 30 MiB of free pages, so its reserve is 17 MiB. Another
//! program fills the disk.
//!
//! 1. The file fails to grow. The state is `Low`, and the room is 30 - 8 - 17 = 5 MiB.
//! 2. Puts take the room. Further ones are rejected.
//! 3. A client deletes a range of 200,000 keys with names of 20 bytes. Their records would take 28 MB, and a deletion
//!    may take half of the deletion room. So it is rejected, with the advice to delete about 60,000 keys first.
//! 4. The client does so, and compacts. The changed pages go into the reserve, and a checkpoint frees the old ones.
//! 5. The next attempt to grow finds enough free pages in the file. The state is `Available`, and puts are accepted.

mod deletions;
pub mod write_cost;

pub use deletions::{DISK_TOO_FULL, Decision, Deletions, WaitingDeletion};
