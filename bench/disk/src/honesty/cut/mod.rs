//! The power-cut test: every acknowledged write must survive a power cut.
//!
//! `write` runs on the machine under test. Each lane is a thread with its own write pattern and sync method ([`plan`])
//! that writes self-describing sectors ([`lane::Sector`]). After each sync, the lane sends an ack to the witness over TCP
//! ([`protocol`]). `witness` runs on a machine that keeps its power; it syncs the acks to its own disk and confirms
//! them. A lane is never more than [`plan::WINDOW`] writes ahead of the witness. After the cut, `verify` compares the
//! files with the record.
//!
//! The seed determines all writes, so `verify` needs only the last acknowledged write of each lane. Later writes were
//! in flight and prove nothing. A missing earlier write proves a dishonest sync, because the sync had returned before
//! the ack was sent. A file name is durable only after a sync of its directory. Without a reboot or remount the test
//! proves nothing, because reads may come from memory ([`run_dir::Uptime`]).
//!
//! ```text
//! writer                         disk                witness                    record
//!   write 7 of lane 3  --------->  cache
//!   sync               --------->  medium (if the disk is honest)
//!   ack 3 7 ...        ---------------------------->  append, sync  ---------->  ack 3 7 ...
//!                      <----------------------------  recorded
//!   write 8 of lane 3  --------->  power cut
//! verify: writes 1 to 7 of lane 3 must be intact; write 8 may be intact, torn or missing.
//! ```

pub(super) mod lane;
pub(super) mod plan;
pub(super) mod protocol;
pub(super) mod record;
pub(super) mod reporter;
pub(super) mod run_dir;
pub(super) mod verify;
pub(super) mod witness;
pub(super) mod write;
