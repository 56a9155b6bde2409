//! Creates and opens a log.

use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::sync::Arc;

use base::mutants::fault;

use super::{Counters, UnopenedLog, Wal};
use crate::batch::{Metadata, Position};
use crate::compression_policy::CompressionPolicy;
use crate::depth::{DepthPolicy, WriteDepth};
use crate::encoding::FrameEncoder;
use crate::error::Error;
use crate::io::{Access, Io, Overwriting};
use crate::maintenance::{Failure, Maintainer, Preallocated, SegmentAllocator, Worker as _};
use crate::options::{Fill, Options, SMALL_SEGMENT_BYTES};
use crate::recovered::Recovered;
use crate::recovery::next_file::NextFile;
use crate::recovery::scan::Scanned;
use crate::recovery::{RecoveredState, SegmentInfo};
use crate::segment::Name;
use crate::segment::header::{MAX_METADATA, SegmentHeader};
use crate::segment::sector::{BLOCK, block_offset};
use crate::tail::Tail;
use crate::terms::Terms;
use crate::thresholds::MIN_COMPRESSION_PERCENT;
use crate::write::{OutgoingFrame, Timer};

const FIRST_SEGMENT: u64 = 1;

/// Whether a directory contains a log, valid or not.
pub fn exists(dir: &Path, io: &dyn Io) -> io::Result<bool> {
    match io.list(dir) {
        Ok(names) => Ok(names.iter().any(|name| matches!(Name::parse(name), Name::Segment(_)))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

impl Wal {
    /// Creates a log in an existing directory. The first entry will be the one after `start`.
    /// A crash before this returns leaves either no log or an empty one.
    pub fn create(
        dir: &Path,
        io: Arc<dyn Io>,
        metadata: Metadata,
        start: Position,
        options: Options,
    ) -> Result<Self, Error> {
        let first_fill = options.fill;
        Self::create_with_first_fill(dir, io, metadata, start, options, first_fill)
    }

    /// Like [`Wal::create`], with another fill for the first segment. A measurement needs all of its zeros, however
    /// long they take, because appends to an unwritten part are slower than those of a log that has run for a while.
    pub fn create_with_first_fill(
        dir: &Path,
        io: Arc<dyn Io>,
        metadata: Metadata,
        start: Position,
        options: Options,
        first_fill: Fill,
    ) -> Result<Self, Error> {
        check_options(&options);
        if metadata.0.len() > MAX_METADATA {
            return Err(Error::MetadataTooLong { bytes: metadata.0.len() });
        }
        if exists(dir, &*io).map_err(|source| Error::io("list", dir, source))? {
            return Err(Error::Exists { dir: dir.to_path_buf() });
        }

        // 1. Create the file under a temporary name.
        let mut allocator = SegmentAllocator::new(dir, &io, &options, Vec::new(), Vec::new());
        let (temporary, file) =
            allocator.build_first(FIRST_SEGMENT, first_fill).map_err(Failure::into_io_error)?;
        let mut tail = Tail::new(FIRST_SEGMENT, temporary, file, options.segment_bytes);

        // 2. Make its header durable.
        let header = SegmentHeader {
            id: FIRST_SEGMENT,
            file_bytes: options.segment_bytes,
            start,
            sequence: 1,
            oldest: FIRST_SEGMENT,
            previous_end: 0,
            previous_checksum: 0,
            hard_state: None,
            metadata: metadata.clone(),
            is_written_alone: true,
            recycled: false,
        };
        let encoded = tail.encode_header(&header);
        let buffer = tail.take_buffer(0);
        let write = tail.new_write(OutgoingFrame::Encoded(encoded, buffer), Timer::start(&options, 0));
        tail.take_back(write.finish()).map_err(|source| Error::io("write", &tail.path, source))?;

        // 3. Give it its name. The log exists from here on, and never without a header.
        tail.path = allocator.publish(&tail.path, FIRST_SEGMENT).map_err(Failure::into_io_error)?;

        let maintainer = start_maintenance(allocator, dir, &options)?;
        let mut wal = Self::empty(io, metadata, start, options, tail, maintainer);
        wal.options.watch.set_oldest(FIRST_SEGMENT);
        wal.options.watch.set_durable(0);
        wal.maintainer.request(FIRST_SEGMENT + 1);
        Ok(wal)
    }

    fn empty(
        io: Arc<dyn Io>,
        metadata: Metadata,
        start: Position,
        options: Options,
        tail: Tail,
        maintainer: Maintainer,
    ) -> Self {
        Self {
            written_at: io.wall_time(),
            io,
            metadata,
            grown_segment_bytes: None,
            max_segment_bytes: options.segment_bytes,
            encoder: FrameEncoder::new(&options),
            compression: CompressionPolicy::new(f64::from(MIN_COMPRESSION_PERCENT.get()) / 100.0),
            spare_limit: options.spares,
            options,
            tail,
            tail_closed: false,
            tail_has_space: true,
            sealed: true,
            sequence: 0,
            checksum: 0,
            last: start,
            terms: Terms::new(start),
            hard_state: None,
            segments: VecDeque::from([SegmentInfo::new(FIRST_SEGMENT, start)]),
            released: Vec::new(),
            first_clean: None,
            maintainer,
            adopted_in: None,
            replaces_log: false,
            in_flight: VecDeque::new(),
            begun: None,
            out_of_space: None,
            depth: DepthPolicy::new(WriteDepth::Fixed(1)),
            poison: None,
            counters: Counters::default(),
        }
    }

    /// Opens a log and returns its contents. Does not write to its segments. First waits for the writes that a killed
    /// process has left in flight.
    pub fn open(dir: &Path, io: Arc<dyn Io>, options: Options) -> Result<(Self, Recovered), Error> {
        UnopenedLog::find(dir, io)?.open(options)
    }

    /// Makes a recovered log ready for appends.
    pub(super) fn from_recovered(
        state: RecoveredState,
        dir: &Path,
        io: Arc<dyn Io>,
        options: Options,
    ) -> Result<(Self, Recovered), Error> {
        check_options(&options);
        let adoption = Adoption::choose(&state, &options);
        let newest = state.newest;

        // 1. Reopen the newest segment. After a torn write the rest of it is never used, so that no new frame can link
        //    to a discarded one. Neither is a segment that exceeds `ulimit -f`.
        let tail_closed = newest.is_torn() || newest.header.file_bytes > base::files::max_file_bytes();
        fault!(WalFault::ContinuesTornSegment, let tail_closed = false);
        let writable_from =
            if tail_closed { newest.header.file_bytes } else { block_offset(newest.end.position) };
        let (tail, overwriting) = reopen_tail(&newest, writable_from, &*io, &options)?;

        // 2. Adopt the file that the earlier process has preallocated, if it is usable. All existing spares stay until
        //    `trim_spares`, because the log may need them again.
        let mut spare_limit = state.spares.len().max(options.spares);
        let mut allocator = SegmentAllocator::new(dir, &io, &options, state.spares, state.unfinished);
        let adopted =
            adoption.adopt(&mut allocator, state.next_file.as_ref()).map_err(Failure::into_io_error)?;
        let mut adopted_in = None;
        let mut unusable = None;
        if adopted.is_none() {
            unusable = state.next_file.map(|file| file.id);
            // On a full disk such a file may be the only space for the next segment, so it must not be removed first.
            if unusable.is_some() || !state.released.is_empty() {
                spare_limit = spare_limit.max(1);
            }
        } else if adoption == Adoption::RepublishLater {
            adopted_in = Some(dir.to_owned());
        }
        allocator.set_spare_limit(spare_limit);

        // 3. Start maintenance. An unusable file is retired before the next one is requested: a rename over it would
        //    unlink it all at once.
        let mut maintainer = start_maintenance(allocator, dir, &options)?;
        options.watch.set_oldest(newest.oldest);
        options.watch.set_durable(newest.end.sequence);
        maintainer.release(state.released.into_iter().chain(unusable));
        match adopted {
            Some(preallocated) => maintainer.put(preallocated),
            None => maintainer.request(newest.header.id + 1),
        }

        let wal = Self {
            tail_closed,
            tail_has_space: overwriting != Overwriting::Elsewhere,
            sealed: newest.frames.last().is_none_or(|frame| frame.header.is_seal),
            sequence: newest.end.sequence,
            checksum: newest.end.checksum,
            terms: state.terms,
            hard_state: state.hard_state,
            segments: state.segments.into(),
            spare_limit,
            adopted_in,
            ..Self::empty(io, state.metadata.clone(), state.last, options, tail, maintainer)
        };
        let recovered = Recovered {
            metadata: state.metadata,
            hard_state: state.hard_state,
            entries: state.entries,
            replaced_commit: state.replaced_commit,
            torn_tail: state.torn_tail,
            start: state.start,
        };
        Ok((wal, recovered))
    }
}

/// Opens the newest segment for appends. Also returns how it is overwritten from the offset `writable_from` on.
fn reopen_tail(
    newest: &Scanned,
    writable_from: u64,
    io: &dyn Io,
    options: &Options,
) -> Result<(Tail, Overwriting), Error> {
    let path = &newest.path;
    let mut file =
        io.open(path, Access::Write, options.method).map_err(|source| Error::io("open", path, source))?;
    let first_block = writable_from / BLOCK as u64 * BLOCK as u64;
    let overwriting =
        file.keep_space(first_block).map_err(|source| Error::io("take space for", path, source))?;

    let mut tail = Tail::new(newest.header.id, path.clone(), file, newest.header.file_bytes);
    let saved_bytes = newest.frames.iter().map(|frame| frame.saved_bytes).sum();
    tail.resume(newest.end.position, saved_bytes, |buffer| newest.restore_last_block(buffer));
    Ok((tail, overwriting))
}

/// How the file that an earlier process has preallocated becomes the next segment.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Adoption {
    /// There is no such file, or it is replaced.
    Never,
    /// Its name is made durable at once.
    Republish,
    /// Its name is made durable when the log needs it.
    RepublishLater,
    /// Like `Republish`, and it is truncated to the configured length.
    Truncate,
}

impl Adoption {
    fn choose(state: &RecoveredState, options: &Options) -> Self {
        let Some(NextFile { unwritten_bytes: Some(file_bytes), .. }) = state.next_file else {
            return Adoption::Never;
        };
        let is_small_log = options.segment_bytes == SMALL_SEGMENT_BYTES;
        let has_expected_length =
            file_bytes == options.segment_bytes && file_bytes == state.newest.header.file_bytes;
        if has_expected_length {
            // A small log is often closed again before it needs its next segment. But the removal of an unfinished file
            // could take the temporary name from a later `republish`.
            let can_wait = is_small_log && state.unfinished.is_empty();
            return if can_wait { Adoption::RepublishLater } else { Adoption::Republish };
        }
        // Segments that grow differ in length. On a full disk, a new file might not get the space of this one.
        if is_small_log && file_bytes >= SMALL_SEGMENT_BYTES { Adoption::Truncate } else { Adoption::Never }
    }

    /// Every case syncs the directory: the earlier process may have been killed before its names were durable.
    fn adopt(
        self,
        allocator: &mut SegmentAllocator,
        file: Option<&NextFile>,
    ) -> Result<Option<Preallocated>, Failure> {
        match (self, file) {
            (Adoption::Republish, Some(file)) => allocator.adopt(file.id, file.recycled),
            (Adoption::Truncate, Some(file)) => allocator.adopt_truncated(file.id, file.recycled),
            (Adoption::RepublishLater, Some(file)) => {
                allocator.sync_dir()?;
                allocator.open_preallocated(file.id, file.recycled)
            }
            (Adoption::Never, _) | (_, None) => {
                allocator.sync_dir()?;
                Ok(None)
            }
        }
    }
}

fn start_maintenance(
    allocator: SegmentAllocator,
    dir: &Path,
    options: &Options,
) -> Result<Maintainer, Error> {
    Maintainer::start(allocator, options.upkeep)
        .map_err(|source| Error::io("spawn a thread for", dir, source))
}

/// A segment needs at least two blocks: one for the header and one for a frame.
fn check_options(options: &Options) {
    assert!(
        options.segment_bytes.is_multiple_of(BLOCK as u64) && options.segment_bytes >= 2 * BLOCK as u64,
        "segment_bytes is a multiple of 4096, at least 8192"
    );
}
