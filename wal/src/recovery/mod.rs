//! Recovers the log from the files in its directory.

pub(crate) mod read_ahead;
pub(crate) mod reading;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;

use mutants::fault;

use crate::batch::{Entry, HardState, Metadata, Position};
use crate::error::{Corruption, Error, Evidence};
use crate::io::{Access, AlignedBuffer, File, Io, Method};
use crate::recovered::TornTail;
use crate::recovery::read_ahead::{BatchConsumer, Job, ReadAhead};
use crate::recovery::reading::{ReadRequest, ReadSegment, read, read_while};
use crate::scan::{Frame, Scanned, Successor, Tail, check_never_started, scan};
use crate::segment::MAX_EXTENDED_BYTES;
use crate::segment::header::{NotAHeader, SegmentHeader, VERSION};
use crate::segment::lanes::{ForeignSectors, Lanes};
use crate::segment::name::Name;
use crate::segment::sector::{BLOCK, LANE, LaneWriter, Mark, SECTOR, offset_of};
use crate::terms::{Terms, runs};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SegmentInfo {
    pub(crate) id: u64,
    /// The highest index in it, including replaced entries, or the index before it.
    pub(crate) highest: u64,
    /// The position before the lowest entry in it.
    pub(crate) floor: Position,
}

impl SegmentInfo {
    pub(crate) fn new(id: u64, start: Position) -> Self {
        Self { id, highest: start.index, floor: start }
    }

    pub(crate) fn extend(&mut self, before: Position, last: u64) {
        self.highest = self.highest.max(last);
        if before.index < self.floor.index {
            self.floor = before;
        }
    }
}

/// The preallocated file after the newest segment.
pub(crate) struct Blank {
    pub(crate) id: u64,
    /// It has the full length and contains no torn first write.
    pub(crate) usable: bool,
    /// Its length, if it contains no torn first write.
    pub(crate) unwritten_bytes: Option<u64>,
    /// It contains data other than zeros.
    pub(crate) recycled: bool,
}

pub(crate) struct RecoveredState {
    pub(crate) metadata: Metadata,
    pub(crate) start: Position,
    /// Empty unless [`Keep::Entries`] was requested.
    pub(crate) entries: Vec<Entry>,
    pub(crate) last: Position,
    pub(crate) terms: Terms,
    pub(crate) hard_state: Option<HardState>,
    pub(crate) segments: Vec<SegmentInfo>,
    pub(crate) newest: Scanned,
    pub(crate) torn_tail: Option<TornTail>,
    pub(crate) blank: Option<Blank>,
    /// Segments that were released, but not yet renamed when the process exited.
    pub(crate) released: Vec<u64>,
    pub(crate) spares: Vec<u64>,
    /// Files whose preallocation did not finish.
    pub(crate) unfinished: Vec<u64>,
}

/// The ids in a directory's file names.
#[derive(Default)]
pub(crate) struct Listing {
    pub(crate) segments: Vec<u64>,
    pub(crate) spares: Vec<u64>,
    pub(crate) unfinished: Vec<u64>,
}

/// How much of the entries a [`RecoveredState`] keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Keep {
    Entries,
    /// Their terms only, so that memory does not grow with the log.
    Terms,
}

impl Keep {
    /// Drops what is not kept as soon as a frame is verified. The terms need only the first entry of each, and the
    /// last.
    fn reduce(self, frame: &mut Frame) {
        if self == Keep::Terms {
            let last = frame.entries.last().map(|last| Position { index: last.index, term: last.term });
            let entry = |Position { index, term }| Entry { index, term, kind: 0, data: Default::default() };
            let mut kept: Vec<Entry> = runs(&frame.entries).chain(last).map(entry).collect();
            kept.dedup_by_key(|entry| entry.index);
            kept.shrink_to_fit();
            frame.entries = kept;
        }
    }
}

/// Reads a directory, and never writes. With `Access::Write` it syncs the newest segment before reading it.
pub(crate) struct Recovery<'a> {
    pub(crate) dir: &'a Path,
    pub(crate) io: &'a Arc<dyn Io>,
    pub(crate) access: Access,
}

/// The segment headers and file names, which are read before any frames.
struct Headers {
    /// The headers of the started segments, in ascending order.
    headers: Vec<SegmentHeader>,
    /// The last file, if it has no header.
    blank: Option<u64>,
    spares: Vec<u64>,
    unfinished: Vec<u64>,
}

impl Recovery<'_> {
    pub(crate) fn run(&self, keep: Keep) -> Result<RecoveredState, Error> {
        let all_headers = self.all_headers()?;
        let jobs = self.jobs(&all_headers, None);
        thread::scope(|scope| self.replay_all(&all_headers, ReadAhead::start(self, &jobs, scope, keep), keep))
    }

    /// Like `run` with all entries, but also delivers valid frames from the first needed one on. The checks and their
    /// order are the same.
    pub(crate) fn run_streaming(&self, consumer: BatchConsumer<'_>) -> Result<RecoveredState, Error> {
        let all_headers = self.all_headers()?;
        let jobs = self.jobs(&all_headers, Some(consumer.after));
        thread::scope(|scope| {
            let ahead = ReadAhead::stream(self, &jobs, scope, consumer.on_batch);
            self.replay_all(&all_headers, ahead, Keep::Entries)
        })
    }

    /// The metadata and the length of the started segments, from their headers alone.
    pub(crate) fn read_headers(&self) -> Result<(Metadata, u64), Error> {
        let all = self.all_headers()?;
        Ok((all.newest().metadata.clone(), all.headers.iter().map(|header| header.file_bytes).sum()))
    }

    fn all_headers(&self) -> Result<Headers, Error> {
        let Listing { segments: ids, spares, unfinished } = self.list()?;
        if ids.is_empty() {
            return Err(Error::NotFound { dir: self.dir.to_path_buf() });
        }
        let mut headers = Vec::with_capacity(ids.len());
        let mut blank = None;
        for (at, &id) in ids.iter().enumerate() {
            match self.read_header(id, ids.get(at + 1).copied())? {
                Some(header) => headers.push(header),
                None => blank = Some(id),
            }
        }
        if headers.is_empty() {
            return Err(self.no_segment_at_all(blank));
        }
        Ok(Headers { headers, blank, spares, unfinished })
    }

    /// Lists the files to read, most urgent first. Without `after`, that is the newest segment, which names the others
    /// that are needed. With `after`, it is the segments that contain later entries, so that streaming starts at once.
    /// These cannot have been released, because the caller still needs them.
    fn jobs<'a>(&self, all_headers: &'a Headers, after: Option<u64>) -> Vec<Job<'a>> {
        let headers = &all_headers.headers;
        let newest = all_headers.newest();
        let job = move |at: usize| {
            let successor = match headers.get(at + 1) {
                Some(next) => Successor::Started(next),
                None => all_headers.blank.map_or(Successor::Nothing, Successor::Preallocated),
            };
            Job::Segment(&headers[at], successor)
        };
        let last = headers.len() - 1;
        let needed = headers.iter().position(|header| header.id >= newest.oldest).unwrap_or(last);
        let first = match after {
            None => last,
            Some(after) => {
                let holds = headers.iter().rposition(|header| header.start.index <= after);
                let gap = headers.windows(2).rposition(|pair| pair[0].id + 1 != pair[1].id);
                holds.unwrap_or(0).max(gap.map_or(0, |at| at + 1))
            }
        };
        let blank = all_headers.blank.map(|id| Job::Blank(Self::blank_request(id, newest)));
        (first..=last).map(job).chain(blank).chain((needed..first).map(job)).collect()
    }

    fn replay_all(
        &self,
        all_headers: &Headers,
        mut ahead: ReadAhead<'_>,
        keep: Keep,
    ) -> Result<RecoveredState, Error> {
        let mut headers = &all_headers.headers[..];
        let successor = all_headers.blank.map_or(Successor::Nothing, Successor::Preallocated);
        let mut newest = ahead.segment(all_headers.newest(), &successor)?;
        let torn_tail = TornTail::of(&newest);
        let blank;
        if newest.frames.is_empty() && !newest.header.bare {
            // A header is written with its first frame, so that write was torn and the segment was not started. Its
            // file is recreated under the same id, so that a preallocated successor always proves a durable first
            // frame.
            let id = newest.header.id;
            headers = &headers[..headers.len() - 1];
            blank = Some(Blank { id, usable: false, unwritten_bytes: None, recycled: true });
            newest = self.unstarted(id, headers.last(), keep)?;
        } else {
            blank = all_headers.blank.map(|id| self.blank(&mut ahead, id, &newest)).transpose()?;
        }
        if keep == Keep::Terms {
            newest.forget_lanes_but_last_block();
        }
        let blank_id = blank.as_ref().map(|blank| blank.id);

        let released = self.check_complete(headers, &newest, blank_id)?;
        let mut replay = Replay::new(keep);
        for pair in headers.windows(2).skip(released.len()) {
            let mut scanned = ahead.segment(&pair[0], &Successor::Started(&pair[1]))?;
            replay.segment(&mut scanned)?;
        }
        replay.segment(&mut newest)?;
        Ok(RecoveredState {
            metadata: newest.header.metadata.clone(),
            start: replay.start,
            entries: replay.entries,
            last: replay.last,
            terms: replay.terms,
            hard_state: replay.hard_state,
            segments: replay.segments,
            newest,
            torn_tail,
            blank,
            released,
            spares: all_headers.spares.clone(),
            unfinished: all_headers.unfinished.clone(),
        })
    }

    /// Scans the segment before `id`, which has a header but was not started.
    fn unstarted(&self, id: u64, before: Option<&SegmentHeader>, keep: Keep) -> Result<Scanned, Error> {
        let header = before.filter(|before| before.id + 1 == id);
        let header = header.ok_or_else(|| self.no_segment_at_all(Some(id)))?;
        self.segment(header, &Successor::Preallocated(id), &mut |frame| keep.reduce(frame))
    }

    /// Lists the ids in ascending order.
    pub(crate) fn list(&self) -> Result<Listing, Error> {
        let names = self
            .io
            .list(self.dir)
            .map_err(|source| self.failed("list", self.dir.to_path_buf(), 0, source))?;
        let mut listing = Listing::default();
        for name in names {
            match Name::parse(&name) {
                Name::Segment(id) => listing.segments.push(id),
                Name::Spare(id) => listing.spares.push(id),
                Name::New(id) => listing.unfinished.push(id),
                Name::Other => {}
            }
        }
        listing.segments.sort_unstable();
        listing.spares.sort_unstable();
        listing.unfinished.sort_unstable();
        Ok(listing)
    }

    /// Reads a segment's header. Returns `None` for the last file if it was never started.
    pub(crate) fn read_header(&self, id: u64, next: Option<u64>) -> Result<Option<SegmentHeader>, Error> {
        let (path, file) = self.open(id, Access::Read)?;
        let mut block = AlignedBuffer::new(BLOCK);
        let read =
            file.read_at(0, block.as_mut()).map_err(|source| self.failed("read", path.clone(), 0, source))?;
        let lanes = Lanes::new(BLOCK as u64);
        lanes.fill(0, id, &block.as_ref()[..read], ForeignSectors::Keep);
        let corrupt = |found: &str, evidence| -> Error {
            let expected = format!("the header of segment {id}");
            Box::new(Corruption {
                path: path.clone(),
                offset: 0,
                expected,
                found: found.to_owned(),
                evidence,
            })
            .into()
        };
        let unless_last = |found| match next {
            Some(next) => Err(corrupt(found, Evidence::LaterSegment { id: next })),
            None => Ok(None),
        };
        let mark = lanes.mark_at(0);
        match SegmentHeader::decode(&lanes.get(0, LANE as u64)) {
            Ok(header) if header.id != id => Err(Error::Misplaced { path, expected: id, found: header.id }),
            Ok(header) if mark == Mark::Ours => Ok(Some(header)),
            Ok(_) if mark == Mark::Corrupt => {
                Err(corrupt("its sector's stamp is wrong", Evidence::WholeOnDisk))
            }
            Ok(_) => unless_last("its sector's stamp is missing"),
            Err(NotAHeader::Newer(found)) => Err(Error::NewerVersion { path, found, supported: VERSION }),
            Err(NotAHeader::Blank) if mark == Mark::Foreign => unless_last("zeros"),
            Err(NotAHeader::Corrupt(found)) if mark == Mark::Foreign => unless_last(found),
            Err(NotAHeader::Corrupt(found)) => Err(corrupt(found, Evidence::WholeOnDisk)),
            Err(NotAHeader::Blank) => Err(corrupt("zeros under its stamp", Evidence::WholeOnDisk)),
        }
    }

    /// Reads a started segment and passes its valid frames to `on_frame`. If the scan needs sectors that the read
    /// skipped, it starts again from the first frame. Keeps the contents in memory only for the newest segment.
    pub(crate) fn segment(
        &self,
        header: &SegmentHeader,
        successor: &Successor<'_>,
        on_frame: &mut dyn FnMut(&mut Frame),
    ) -> Result<Scanned, Error> {
        let newest = !matches!(successor, Successor::Started(_));
        let mut request = self.request(header, newest);
        loop {
            let (scanned, missed) = read_while(self, request, |ReadSegment { path, file_bytes, lanes }| {
                let kept = Arc::clone(&lanes);
                (scan(&path, header.clone(), kept, file_bytes, successor, on_frame), lanes.missed())
            })?;
            if !missed {
                let mut scanned = scanned?;
                if !newest {
                    scanned.forget_lanes();
                }
                return Ok(scanned);
            }
            request.foreign = ForeignSectors::Keep;
        }
    }

    fn request(&self, header: &SegmentHeader, newest: bool) -> ReadRequest {
        ReadRequest {
            id: header.id,
            file_bytes: header.file_bytes,
            access: if newest { self.access } else { Access::Read },
            // In a fresh file, data without a stamp is significant.
            foreign: if header.recycled { ForeignSectors::Skip } else { ForeignSectors::Keep },
        }
    }

    /// For the preallocated file, only its stamps matter.
    fn blank_request(id: u64, newest: &SegmentHeader) -> ReadRequest {
        ReadRequest { id, file_bytes: newest.file_bytes, access: Access::Read, foreign: ForeignSectors::Skip }
    }

    /// Checks the preallocated file after the newest segment. A torn first write can leave at most one frame there,
    /// without the header. A second frame proves that the header was durable.
    fn blank(&self, ahead: &mut ReadAhead<'_>, id: u64, newest: &Scanned) -> Result<Blank, Error> {
        let expected_bytes = newest.header.file_bytes;
        let request = Self::blank_request(id, &newest.header);
        let mut segment = ahead.blank(request)?;
        if segment.file_bytes > expected_bytes {
            // In an extended segment, the second frame may lie beyond the expected length.
            segment =
                read(self, ReadRequest { file_bytes: MAX_EXTENDED_BYTES.max(expected_bytes), ..request })?;
        }
        let ReadSegment { path, file_bytes: bytes, lanes } = segment;
        let unwritten_bytes = (lanes.written() == 0).then_some(bytes);
        let usable = unwritten_bytes == Some(expected_bytes);
        let recycled = !lanes.is_blank();
        if !usable {
            let header = SegmentHeader {
                id,
                file_bytes: bytes.max(expected_bytes),
                start: Position::default(),
                sequence: newest.sequence + 1,
                oldest: 0,
                previous_end: newest.end,
                previous_checksum: newest.checksum,
                hard_state: None,
                metadata: newest.header.metadata.clone(),
                bare: true,
                recycled: true,
            };
            check_never_started(&path, header, lanes)?;
        }
        Ok(Blank { id, usable, unwritten_bytes, recycled })
    }

    /// Checks that the segments from the oldest needed to the newest exist, and that the preallocated one follows them.
    /// Returns the older, released ones.
    fn check_complete(
        &self,
        headers: &[SegmentHeader],
        newest: &Scanned,
        blank: Option<u64>,
    ) -> Result<Vec<u64>, Error> {
        let ids = headers.iter().map(|header| header.id);
        let needed = ids.clone().chain(blank).filter(|&id| id >= newest.oldest);
        for (expected, id) in (newest.oldest..).zip(needed) {
            if id != expected {
                let evidence = if expected == newest.oldest {
                    format!("frame {} names it as the oldest needed", newest.sequence)
                } else {
                    format!("segment {id} is there")
                };
                let path = Name::Segment(expected).in_dir(self.dir);
                return Err(Error::MissingSegment { id: expected, path, evidence });
            }
        }
        Ok(ids.filter(|&id| id < newest.oldest).collect())
    }

    fn no_segment_at_all(&self, blank: Option<u64>) -> Error {
        match blank {
            Some(id) if id > 1 => Error::MissingSegment {
                id: id - 1,
                path: Name::Segment(id - 1).in_dir(self.dir),
                evidence: format!("segment {id} was preallocated after it"),
            },
            _ => Box::new(Corruption {
                path: Name::Segment(1).in_dir(self.dir),
                offset: 0,
                expected: "the header of segment 1".to_owned(),
                found: "none".to_owned(),
                evidence: Evidence::Named,
            })
            .into(),
        }
    }

    pub(crate) fn open(&self, id: u64, access: Access) -> Result<(PathBuf, Box<dyn File>), Error> {
        let path = Name::Segment(id).in_dir(self.dir);
        // Always with direct I/O: after a failed sync, the page cache shows data that the device does not have.
        let method = Method::DirectDsync;
        fault!(WalFault::ReadsCache, let method = Method::Dsync);
        match self.io.open(&path, access, method) {
            Ok(file) => Ok((path, file)),
            Err(source) => Err(self.failed("open", path, 0, source)),
        }
    }

    pub(crate) fn failed(
        &self,
        operation: &'static str,
        path: PathBuf,
        offset: u64,
        source: std::io::Error,
    ) -> Error {
        Error::Io { operation, path, offset, source }
    }
}

impl Headers {
    fn newest(&self) -> &SegmentHeader {
        self.headers.last().expect("a log without segments was rejected")
    }
}

/// Replays the frames of consecutive segments into one log.
struct Replay {
    keep: Keep,
    start: Position,
    entries: Vec<Entry>,
    last: Position,
    terms: Terms,
    hard_state: Option<HardState>,
    segments: Vec<SegmentInfo>,
}

impl Replay {
    fn new(keep: Keep) -> Self {
        let zero = Position::default();
        Self {
            keep,
            start: zero,
            entries: Vec::new(),
            last: zero,
            terms: Terms::new(zero),
            hard_state: None,
            segments: Vec::new(),
        }
    }

    /// Moves the entries out of the frames if they are to be kept.
    fn segment(&mut self, scanned: &mut Scanned) -> Result<(), Error> {
        let header = &scanned.header;
        if self.segments.is_empty() {
            self.begin_at(header.start);
            self.hard_state = header.hard_state;
        } else if header.start != self.last || header.hard_state != self.hard_state {
            return Err(Error::Foreign {
                path: scanned.path.clone(),
                expected: format!("a segment after {:?} with {:?}", self.last, self.hard_state),
                found: format!("{:?} with {:?}", header.start, header.hard_state),
            });
        }
        let mut info = SegmentInfo::new(header.id, header.start);
        for at in 0..scanned.frames.len() {
            let frame = &mut scanned.frames[at];
            if let Some(last) = frame.entries.last() {
                info.extend(frame.header.before, last.index);
            }
            if let Err(found) = self.frame(frame) {
                let offset = offset_of(frame.position);
                let expected = format!("a frame that continues the log at index {}", self.last.index + 1);
                return Err(scanned.corruption(offset, expected, found, Evidence::Contradiction));
            }
        }
        self.segments.push(info);
        Ok(())
    }

    fn begin_at(&mut self, start: Position) {
        self.entries.clear();
        self.start = start;
        self.last = start;
        self.terms = Terms::new(start);
    }

    fn frame(&mut self, frame: &mut Frame) -> Result<(), String> {
        let before = frame.header.before;
        if before.index > self.last.index {
            return Err(format!("entries from index {}", before.index + 1));
        }
        if frame.entries.is_empty() && before != self.last {
            return Err(format!("an empty frame after {before:?}"));
        }
        if let Some(last) = frame.entries.last() {
            if before.index < self.start.index {
                // The frame replaced entries in segments that have since been released.
                self.begin_at(before);
            }
            self.terms.truncate(before.index);
            if self.terms.at(before.index) != before.term {
                return Err(format!("entries after {before:?}"));
            }
            self.terms.append(runs(&frame.entries));
            self.last = Position { index: last.index, term: last.term };
            if self.keep == Keep::Entries {
                self.entries.truncate((before.index - self.start.index) as usize);
                self.entries.append(&mut frame.entries);
            }
        }
        if frame.hard_state.is_some() {
            self.hard_state = frame.hard_state;
        }
        Ok(())
    }
}

/// Restores the newest segment's last, partial block into a buffer.
pub(crate) fn restore_block(newest: &Scanned, buffer: &mut AlignedBuffer) {
    let base = offset_of(newest.end) / BLOCK as u64 * BLOCK as u64;
    let from = base / SECTOR as u64 * LANE as u64;
    let mut writer = LaneWriter::new(buffer.as_mut(), newest.header.id, base, from);
    writer.put(&newest.lanes.get(from, newest.end - from));
    if newest.end > from {
        writer.finish(from);
    }
}

/// Whether appends can continue in this segment.
pub(crate) fn is_open(newest: &Scanned) -> bool {
    newest.tail == Tail::Clean
}
