//! The write-ahead log. An entry is durable once it is here.
//!
//! The log stores numbered entries, each with a term, and a small hard state. It knows nothing of consensus, of entry
//! contents, or of async tasks. One thread uses it at a time, but its writes may run on others.
//!
//! This page says what the log guarantees, and why. The pages under [`design`] follow the code: the stored format, one
//! append from the call to the sync, recovery, and the life of a segment file. [`thresholds`] lists the sizes that choose
//! a path through that code.
//!
//! # Guarantees
//!
//! * [`Wal::append`] makes a batch durable atomically, with one write. When it returns `Ok`, the batch survives `kill
//!   -9` and a power cut.
//! * [`Wal::begin`] starts that write and [`Wal::finish`] waits for it, so the caller can work in between. Nothing is
//!   acknowledged before `finish` returns `Ok`.
//! * [`Wal::prepare`] hands the write to the caller, so that several can be in flight. [`Wal::complete`] takes them
//!   back in any order, and acknowledges a batch once it and all earlier ones are durable. Such a write also encodes
//!   its frame, unless that is short ([`design::appending`]).
//! * [`Wal::open`] recovers every acknowledged batch unchanged, or fails with an error that names the file, the offset
//!   and the expected contents. It never drops acknowledged data silently.
//! * A torn write, which was never acknowledged, is discarded with all later ones and reported
//!   ([`Recovered::torn_tail`]).
//! * The first failed or short write poisons the log: every later call returns [`Error::Poisoned`]. A sync is never
//!   retried.
//! * The first write after a pause poisons the log if another process has appended meanwhile (`log/other_writer.rs`).
//! * Opening waits for the writes that a killed process has left in flight (`io/earlier_writes.rs`).
//! * Opening does not write to the log's segments, and opening twice gives the same result.
//! * Segments are preallocated and recycled in the background. An append waits only if it needs a segment that is not
//!   ready, and fails with [`Error::NoSegment`] if there is no space for one.
//! * Released entries stay in the files until these are overwritten. An erasure removes them (`log/erase.rs`).
//! * Segments have one length, or grow with the load and shrink again ([`Wal::grow_segments`], [`Wal::shrink`]).
//!
//! # Assumptions
//!
//! * A device writes a sector of 512 bytes atomically, and does not invent data. The sectors of all writes in flight
//!   may land in any order.
//! * A write is durable once the device reports it so.
//! * The file system applies renames atomically and in order, and a sync of the directory makes them durable.
//! * The directory exists, and the caller has locked it.
//!
//! # Example
//!
//! ```
//! use std::sync::Arc;
//! use wal::{Batch, Entry, HardState, Metadata, Options, OsIo, Position, Wal};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let dir = tempfile::tempdir()?;
//! let io = Arc::new(OsIo::new());
//! let options = Options { segment_bytes: 1 << 20, ..Options::default() };
//!
//! let metadata = Metadata("member 1 of cluster 7".into());
//! let mut wal = Wal::create(dir.path(), io.clone(), metadata, Position::default(), options.clone())?;
//! let entry = |index, term, data: &'static str| Entry { index, term, kind: 0, data: data.into() };
//! let hard_state = Some(HardState { term: 1, vote: 1, commit: 0 });
//! wal.append(&Batch { entries: &[entry(1, 1, "a"), entry(2, 1, "b"), entry(3, 1, "c")], hard_state })?;
//! // A new leader had another entry 2: it replaces 2 and 3.
//! wal.append(&Batch { entries: &[entry(2, 2, "B")], hard_state: None })?;
//! wal.close()?;
//!
//! let (wal, recovered) = Wal::open(dir.path(), io, options)?;
//! assert_eq!(recovered.entries, [entry(1, 1, "a"), entry(2, 2, "B")]);
//! assert_eq!(recovered.hard_state, hard_state);
//! assert_eq!(wal.last_index(), 2);
//! # Ok(())
//! # }
//! ```
//!
//! # Layout
//!
//! ```text
//! 0000000000000004.wal   segment 4: header, frame 97, frame 98 ...
//! 0000000000000005.wal   segment 5, the newest: header, frame 131, frame 132, then unwritten sectors
//! 0000000000000006.wal   preallocated: its header is zeros
//! 0000000000000003.spare released, to become segment 7
//! ```
//!
//! One append is one frame. A frame has a header with its own checksum, and a checksum over all of it. Each header
//! contains the previous frame's checksum, also across segments. Every sector ends with a *stamp* derived from the
//! segment id and the sector number, which shows whether this segment wrote the sector. [`design::format`] has the
//! bytes.
//!
//! After [`Wal::compress`], the data of entries is compressed across frames. Checksums and stamps cover the stored
//! bytes, and a frame is decompressed only after its checksum is verified. With [`WriteDepth::Adaptive`], a member
//! without a free core skips compression while the device is faster (`compression_policy.rs`).
//!
//! # Several writes in flight
//!
//! On a slow device that serves writes concurrently, up to [`MAX_WRITES_IN_FLIGHT`] are in flight (`depth.rs`). Four
//! rules keep them apart (`log/prepare.rs`):
//!
//! * A write begins during another only if the previous frame is padded to a block boundary. So no two share a block.
//! * The write that starts a segment runs alone. So all writes in flight are in one segment, whose header is durable.
//! * Each write has its own open file, because Linux reports a writeback error only once for each.
//! * Each frame records a *watermark*: the last frame that was acknowledged when it was prepared. With one write at a
//!   time, that is the previous frame.
//!
//! ```text
//! frame        7       8       9       10
//! watermark    6       6       7       7        9 and 10 prove that 7 was durable; nothing proves that of 8
//! on disk      whole   torn    whole   torn     the log ends after 7. If 7 lacked a sector, it would be corrupt
//! ```
//!
//! An acknowledged frame and all earlier ones are whole. So the valid frames before the first torn one include every
//! acknowledged frame, and recovery discards the rest.
//!
//! The format is the same at every depth. A release that writes one frame at a time opens such a log after a clean
//! stop. After a crash it may reject it as corrupt, if part of a write survived after a torn one; it drops nothing.
//!
//! # Corruption or torn write
//!
//! A frame was durable if a later segment exists, or a later frame whose watermark covers it. If the first two rules
//! above forbid a concurrent write, any later sector proves it too. Recovery classifies the end of the newest segment
//! in this order (`recovery/ending.rs`):
//!
//! | found where the next frame should be | result |
//! |---|---|
//! | no valid frame, but proof that it was durable | corrupt |
//! | a frame header, and a sector of its frame has no stamp | torn |
//! | a frame header, and every sector of its frame is stamped | corrupt |
//! | other nonzero bytes in a stamped sector | corrupt: a frame header lies within one sector and cannot be torn |
//! | a stamp with a few wrong bits | corrupt |
//! | a valid frame with an unstamped inner sector (whose payload is all zeros) | torn |
//! | zeros, or a stale sector of a recycled file | the end of the log |
//! | the same, followed by stamped sectors, or by garbage in a fresh file | torn |
//!
//! So even in the last frames, recovery detects every flipped bit and accepts every torn write. One kind of corruption
//! looks like a torn write: *whole sectors* revert to zeros or older contents, in frames that no surviving watermark
//! covers. These are the last frame, those in flight with it, and any others that begin in its first sector.
//! [`Wal::seal`] closes that gap: it writes an empty frame that extends into the next sector, after which the loss of
//! any sector of any batch is detected. Call it when the log is idle and before closing.
//!
//! No log can detect the loss of everything after some instant: an older disk image, or the newest segment and the
//! preallocated file missing together. The caller must check its applied index against the log for that.
//!
//! Across files, segment ids are consecutive. A header records its own id, and the previous segment's end and last
//! checksum. Every frame names the oldest segment still needed. A missing, swapped, copied or foreign segment
//! contradicts one of these. Stale frames in a recycled file have the wrong stamp, segment id, position and sequence. A
//! file whose length differs from its header is corrupt, because it had its full length before it got its name. Garbage
//! in the unwritten part of a recycled file looks like stale data and is ignored.
//!
//! # Why a crash at any point is harmless
//!
//! * *During appends:* each frame is complete or torn, and the first torn one is discarded with all later ones. The
//!   rest of that segment is never used, so no new frame can link to a discarded one: the next append starts the next
//!   segment, whose header records where this one ended. Recovery wipes nothing, so a crash during recovery changes
//!   nothing.
//! * *During rotation:* a segment's header and its first frame are one write. If either is missing, the segment was not
//!   started. Its file is retired and recreated, so that the next recovery does not mistake a newly preallocated file
//!   for evidence of a later write.
//! * *During preallocation:* the file has a temporary name until it is complete and durable, and its header is zeroed
//!   before it is renamed.
//! * *During a release:* the next frame records which segments are no longer needed, and only then are their files
//!   renamed. The rename is durable before the contents change. The next open releases any files that a crash left.
//! * *During a change of length:* only a spare or the preallocated file changes its length, and is synced before a header
//!   records that. The next open replaces a preallocated file whose length it does not expect.
//! * *During creation:* the first segment gets its name after its header is durable. Until then there is no log.

mod batch;
mod compression;
mod compression_policy;
mod depth;
mod encoding;
mod error;
mod inspect;
mod io;
mod log;
mod maintenance;
mod monitor;
mod options;
mod probe;
mod reader;
mod recovered;
mod recovery;
mod scrub;
mod segment;
mod stats;
mod sync;
mod tail;
mod terms;
pub mod thresholds;
mod write;

pub use batch::{Batch, Entry, HardState, Metadata, Position, append_cost};
pub use compression::{CompressedBlock, CompressionFilter, Compressor, Decompressor};
pub use compression_policy::{CompressionPolicy, CpuShortage};
pub use depth::{DepthPolicy, MAX_WRITES_IN_FLIGHT, Overlap, WriteDepth};
pub use error::{Corruption, Error, Evidence, Poison};
pub use inspect::{
    FrameReport, Inspection, SegmentContent, SegmentReport, Summary, WalkResult, inspect, inspect_segment,
    walk,
};
pub use io::{
    Access, AlignedBuffer, AsyncWrite, Directory, EarlierWriters, EffectiveMethod, File, Io, Method, OsIo,
    Overwriting, Unavailable, UnsyncedFile, await_earlier_writes,
};
#[cfg(target_os = "linux")]
pub use io::{RingSync, RingWriter};
pub use log::{CommitFile, Erasure, UnopenedLog, UnsyncedEntries, Wal, exists};
pub use monitor::SyncMonitor;
pub use options::{Fill, Maintenance, Options, SMALL_SEGMENT_BYTES};
pub use probe::{Probe, ProbeRow, Timing, probe};
pub use reader::{EntryReader, Follower};
pub use recovered::{Recovered, TornTail};
pub use scrub::{Scrub, ScrubProgress};
pub use stats::{Histogram, NextSegment, Stats};
pub use write::Write;

pub mod design {
    //! How the log works inside. These modules have only documentation, and the crate's front page comes before them.
    //!
    //! | page | subject | source |
    //! |---|---|---|
    //! | [`mod@format`] | the bytes of a segment | `src/segment` |
    //! | [`appending`] | one append, from the call to the sync | `src/log` |
    //! | [`recovery`] | opening a log after a crash | `src/recovery` |
    //! | [`maintenance`] | preallocating and recycling files | `src/maintenance` |

    #[doc = include_str!("log/README.md")]
    pub mod appending {}

    #[doc = include_str!("segment/README.md")]
    pub mod format {}

    #[doc = include_str!("maintenance/README.md")]
    pub mod maintenance {}

    #[doc = include_str!("recovery/README.md")]
    pub mod recovery {}
}
