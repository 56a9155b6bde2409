#![doc = include_str!("README.md")]

mod ending;
pub(crate) mod headers;
pub(crate) mod next_file;
mod read_ahead;
pub(crate) mod reading;
mod replay;
pub(crate) mod scan;

use std::path::Path;
use std::sync::Arc;
use std::thread;

pub(crate) use headers::Headers;
use next_file::NextFile;
use read_ahead::ReadAhead;
use replay::Replay;
pub(crate) use replay::{Keep, SegmentInfo};
use scan::{Scanned, Successor};

use crate::batch::{Entry, HardState, Metadata, Position};
use crate::error::Error;
use crate::io::{Access, Io};
use crate::recovered::TornTail;
use crate::segment::header::SegmentHeader;
use crate::terms::Terms;

/// Reads a directory, and never writes. With `Access::Write` it syncs the newest segment before reading it.
pub(crate) struct Recovery<'a> {
    pub(crate) dir: &'a Path,
    pub(crate) io: &'a Arc<dyn Io>,
    pub(crate) access: Access,
}

/// All that recovery has found.
pub(crate) struct RecoveredState {
    pub(crate) metadata: Metadata,
    pub(crate) start: Position,
    /// Empty unless [`Keep::Entries`] was requested.
    pub(crate) entries: Vec<Entry>,
    pub(crate) last: Position,
    pub(crate) terms: Terms,
    pub(crate) hard_state: Option<HardState>,
    pub(crate) replaced_commit: Option<u64>,
    pub(crate) segments: Vec<SegmentInfo>,
    pub(crate) newest: Scanned,
    pub(crate) torn_tail: Option<TornTail>,
    pub(crate) next_file: Option<NextFile>,
    /// Segments that were released, but not yet renamed when the process exited.
    pub(crate) released: Vec<u64>,
    pub(crate) spares: Vec<u64>,
    /// Files whose preallocation did not finish.
    pub(crate) unfinished: Vec<u64>,
}

impl Recovery<'_> {
    pub(crate) fn run(&self, keep: Keep) -> Result<RecoveredState, Error> {
        // 1. Read the headers.
        let headers = self.read_all_headers()?;
        self.recover(&headers, keep)
    }

    /// Like `run`, for headers that are already read.
    pub(crate) fn recover(&self, headers: &Headers, keep: Keep) -> Result<RecoveredState, Error> {
        let jobs = read_ahead::jobs(headers);

        thread::scope(|scope| {
            // 2. Start to read ahead. The errors of a job count only when a later step asks for its result.
            let mut ahead = ReadAhead::start(self, &jobs, scope, keep);

            // 3. Scan the newest segment, and classify its end.
            let mut newest = ahead.segment(headers.newest(), &headers.successor_of_newest())?;
            let torn_tail = newest.torn_tail();

            // 4. Check the next file.
            let mut started = &headers.started[..];
            let mut next_file = None;
            if newest.lacks_first_frame() {
                // The segment was not started. Its file is recreated under the same id, so that a preallocated
                // successor always proves a durable first frame.
                let unstarted = newest.header.id;
                started = &started[..started.len() - 1];
                next_file = Some(NextFile::torn(unstarted));
                newest = self.scan_segment_before(unstarted, started, keep)?;
            } else if let Some(id) = headers.next_file {
                next_file = Some(self.check_next_file(&mut ahead, id, &newest)?);
            }
            if keep == Keep::Terms {
                newest.forget_lanes_but_last_block();
            }

            // 5. Check that no segment is missing.
            self.check_complete(started, &newest, next_file.as_ref().map(|file| file.id))?;
            let first_needed = started.partition_point(|header| header.id < newest.oldest);
            let (released, needed) = started.split_at(first_needed);

            // 6. Replay the segments, oldest first. The newest one has no successor in the loop, and is already scanned.
            let mut replay = Replay::new(keep);
            for (header, next) in needed.iter().zip(needed.iter().skip(1)) {
                let mut scanned = ahead.segment(header, &Successor::Started(next))?;
                replay.add_segment(&mut scanned)?;
            }
            replay.add_segment(&mut newest)?;

            Ok(RecoveredState {
                metadata: newest.header.metadata.clone(),
                start: replay.start,
                entries: replay.entries,
                last: replay.last,
                terms: replay.terms,
                hard_state: replay.hard_state,
                replaced_commit: replay.replaced_commit,
                segments: replay.segments,
                newest,
                torn_tail,
                next_file,
                released: released.iter().map(|header| header.id).collect(),
                spares: headers.spares.clone(),
                unfinished: headers.unfinished.clone(),
            })
        })
    }

    /// Scans the last of the `started` segments as the newest. It must directly precede the segment `unstarted`.
    fn scan_segment_before(
        &self,
        unstarted: u64,
        started: &[SegmentHeader],
        keep: Keep,
    ) -> Result<Scanned, Error> {
        match started.last() {
            Some(header) if header.id + 1 == unstarted => {
                self.scan_segment(header, &Successor::Preallocated(unstarted), &mut |frame| {
                    keep.reduce(frame)
                })
            }
            _ => Err(self.no_segment_before(unstarted)),
        }
    }
}
