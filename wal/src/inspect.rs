//! Read-only inspection of a closed log, also of a corrupt one, for tools.
//!
//! [`walk`] keeps one segment and a copy of all its entries in memory. To read only the entries of a valid log, use
//! [`Summary::entries`], which needs far less.

use std::iter;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base::thresholds::crossed;

use crate::batch::{Entry, HardState, Metadata, Position};
use crate::error::Error;
use crate::io::{Access, Io};
use crate::reader::EntryReader;
use crate::recovered::TornTail;
use crate::recovery::reading::ReadRequest;
use crate::recovery::scan::{Frame, Successor, valid_frames};
use crate::recovery::{Keep, RecoveredState, Recovery};
use crate::segment::Name;
use crate::segment::lanes::ForeignSectors;
use crate::segment::sector::offset_of;
use crate::terms::Terms;
use crate::thresholds::SUMMARY_READ_BYTES;

/// The contents of a log directory, and the result that recovery would have.
#[derive(Debug)]
pub struct Inspection {
    /// Files named as segments, oldest first.
    pub segments: Vec<SegmentReport>,
    /// Everything else.
    pub rest: WalkResult,
}

/// The findings of [`walk`], apart from the segments.
#[derive(Debug)]
pub struct WalkResult {
    /// Released segments kept for reuse.
    pub spares: Vec<PathBuf>,
    /// Files whose preallocation did not finish; they contain no data.
    pub unfinished: Vec<PathBuf>,
    /// Files that do not belong to the log.
    pub others: Vec<PathBuf>,
    /// The result that recovery would have.
    pub verdict: Result<Summary, Error>,
}

/// The contents of a valid log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    /// As given when the log was created.
    pub metadata: Metadata,
    /// The position before the first entry.
    pub start: Position,
    /// Index of the last entry.
    pub last_index: u64,
    /// The newest hard state.
    pub hard_state: Option<HardState>,
    /// The last write, if it was torn.
    pub torn_tail: Option<TornTail>,
    /// The oldest segment that is needed; earlier ones were released.
    pub oldest: u64,
    terms: Terms,
}

impl Summary {
    /// Verifies the log in `dir` as opening does, but changes nothing and keeps no entry.
    pub fn read(dir: &Path, io: &Arc<dyn Io>) -> Result<Summary, Error> {
        let state = Recovery { dir, io, access: Access::Read }.run(Keep::Terms)?;
        Ok(Summary::of(&state))
    }

    pub(crate) fn of(state: &RecoveredState) -> Summary {
        Summary {
            metadata: state.metadata.clone(),
            start: state.start,
            last_index: state.last.index,
            hard_state: state.hard_state,
            torn_tail: state.torn_tail.clone(),
            oldest: state.newest.oldest,
            terms: state.terms.clone(),
        }
    }

    /// The term at an index from `start` to `last_index`, or else `None`.
    pub fn term_at(&self, index: u64) -> Option<u64> {
        if index < self.start.index || index > self.last_index {
            return None;
        }
        Some(self.terms.at(index))
    }

    /// Reads the entries after the index `after` from the log that this describes, a few at a time. Entries that were
    /// replaced are left out. It ends after an error.
    pub fn entries(
        &self,
        dir: &Path,
        io: &Arc<dyn Io>,
        after: u64,
    ) -> impl Iterator<Item = Result<Entry, Error>> + use<'_> {
        let mut reader = EntryReader::new(dir, Arc::clone(io));
        let mut unread = after.max(self.start.index).saturating_add(1)..self.last_index + 1;
        let mut read = Vec::new().into_iter();
        iter::from_fn(move || {
            if read.len() == 0 && !unread.is_empty() {
                match reader.read(self.oldest, unread.clone(), SUMMARY_READ_BYTES.get(), &|index| {
                    self.terms.at(index)
                }) {
                    Ok(entries) => read = entries.into_iter(),
                    Err(error) => {
                        unread.start = unread.end;
                        return Some(Err(error));
                    }
                }
                unread.start += read.len() as u64;
                if !unread.is_empty() {
                    crossed!(SUMMARY_READ_BYTES, unread.start += 1);
                }
            }
            read.next().map(Ok)
        })
    }
}

/// One file.
#[derive(Debug)]
pub struct SegmentReport {
    /// Its path.
    pub file: PathBuf,
    /// Id in the file name.
    pub id: u64,
    /// Its contents.
    pub content: SegmentContent,
}

/// The contents of a segment file.
#[derive(Debug)]
pub enum SegmentContent {
    /// Preallocated, and not yet written.
    Unused,
    /// A valid header, and the frames before the first invalid one.
    Frames {
        /// The position before its first entry.
        start: Position,
        /// File length according to the header.
        file_bytes: u64,
        /// The oldest segment that was needed when this one was started.
        oldest: u64,
        /// The hard state carried over from the previous segment.
        hard_state: Option<HardState>,
        /// Its valid frames, in order.
        frames: Vec<FrameReport>,
        /// File offset after the last of them.
        end: u64,
    },
    /// The header is invalid, or the file cannot be read.
    Unreadable(Error),
}

/// One valid frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FrameReport {
    /// File offset.
    pub offset: u64,
    /// Bytes without stamps.
    pub bytes: u64,
    /// One higher than the frame before, across segments.
    pub sequence: u64,
    /// Highest sequence known durable when it was written.
    pub watermark: u64,
    /// The oldest segment that is needed.
    pub oldest: u64,
    /// The position before its first entry.
    pub before: Position,
    /// Its entries.
    pub entries: Vec<Entry>,
    /// The hard state it sets.
    pub hard_state: Option<HardState>,
    /// Its checksum, the next frame's seed.
    pub checksum: u32,
}

/// Inspects a log without changing it. Fails only if the directory cannot be listed.
pub fn inspect(dir: &Path, io: Arc<dyn Io>) -> Result<Inspection, Error> {
    let mut segments = Vec::new();
    let rest = walk(dir, io, &mut |segment| segments.push(segment))?;
    Ok(Inspection { segments, rest })
}

/// Like [`inspect`], but passes each segment to `each` and keeps none.
pub fn walk(dir: &Path, io: Arc<dyn Io>, each: &mut dyn FnMut(SegmentReport)) -> Result<WalkResult, Error> {
    let recovery = Recovery { dir, io: &io, access: Access::Read };
    let names = io.list(dir).map_err(|source| Error::io("list", dir, source))?;
    let mut ids = Vec::new();
    let mut spares = Vec::new();
    let mut unfinished = Vec::new();
    let mut others = Vec::new();
    for name in names {
        match Name::parse(&name) {
            Name::Segment(id) => ids.push(id),
            Name::Spare(_) => spares.push(dir.join(name)),
            Name::New(_) => unfinished.push(dir.join(name)),
            Name::Other => others.push(dir.join(name)),
        }
    }
    ids.sort_unstable();
    spares.sort_unstable();
    unfinished.sort_unstable();
    others.sort_unstable();

    for (at, &id) in ids.iter().enumerate() {
        let later_file = ids.get(at + 1).copied();
        let content = content(&recovery, id, later_file).unwrap_or_else(SegmentContent::Unreadable);
        each(SegmentReport { file: Name::Segment(id).in_dir(dir), id, content });
    }
    Ok(WalkResult { spares, unfinished, others, verdict: Summary::read(dir, &io) })
}

/// Inspects one segment as if it were the newest of its log. Returns its contents and whether its end is valid, or
/// `None` if the file name is not a segment's.
pub fn inspect_segment(path: &Path, io: Arc<dyn Io>) -> Option<(SegmentReport, Result<(), Error>)> {
    let name = path.file_name()?.to_str()?;
    let Name::Segment(id) = Name::parse(name) else { return None };
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let recovery = Recovery { dir, io: &io, access: Access::Read };
    let verdict = check_as_newest(&recovery, id);
    let content = content(&recovery, id, None).unwrap_or_else(SegmentContent::Unreadable);
    Some((SegmentReport { file: path.to_path_buf(), id, content }, verdict))
}

fn check_as_newest(recovery: &Recovery<'_>, id: u64) -> Result<(), Error> {
    if let Some(header) = recovery.read_header(id, None)? {
        recovery.scan_segment(&header, &Successor::Nothing, &mut |_| {})?;
    }
    Ok(())
}

fn content(recovery: &Recovery<'_>, id: u64, later_file: Option<u64>) -> Result<SegmentContent, Error> {
    let Some(header) = recovery.read_header(id, later_file)? else { return Ok(SegmentContent::Unused) };
    let request = ReadRequest {
        id,
        file_bytes: header.file_bytes,
        access: Access::Read,
        foreign: ForeignSectors::Keep,
    };
    let scanned = valid_frames(&recovery.read(request)?, header);
    Ok(SegmentContent::Frames {
        start: scanned.header.start,
        file_bytes: scanned.header.file_bytes,
        oldest: scanned.header.oldest,
        hard_state: scanned.header.hard_state,
        frames: scanned.frames.into_iter().map(FrameReport::from).collect(),
        end: offset_of(scanned.end.position),
    })
}

impl From<Frame> for FrameReport {
    fn from(frame: Frame) -> Self {
        Self {
            offset: offset_of(frame.position),
            bytes: frame.header.frame_bytes(),
            sequence: frame.header.sequence,
            watermark: frame.header.watermark,
            oldest: frame.header.oldest,
            before: frame.header.before,
            entries: frame.entries,
            hard_state: frame.hard_state,
            checksum: frame.checksum,
        }
    }
}
