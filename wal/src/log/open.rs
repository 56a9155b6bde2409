//! Creates and opens a log.

use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::sync::Arc;

use mutants::fault;

use super::{Counters, Wal, fatal};
use crate::batch::{Metadata, Start};
use crate::compression_policy::CompressionPolicy;
use crate::depth::{DepthPolicy, WriteDepth};
use crate::encoding::FrameEncoder;
use crate::error::Error;
use crate::io::{Access, Io, Overwriting};
use crate::maintenance::{Maintainer, SegmentAllocator, Worker as _};
use crate::options::{Options, SMALL_SEGMENT_BYTES};
use crate::recovered::Recovered;
use crate::recovery::read_ahead::{BatchConsumer, RecoveredBatch};
use crate::recovery::{Keep, RecoveredState, Recovery, SegmentInfo, is_open, restore_block};
use crate::segment::header::{MAX_METADATA, SegmentHeader};
use crate::segment::name::Name;
use crate::segment::sector::{BLOCK, offset_of};
use crate::tail::Tail;
use crate::terms::Terms;
use crate::write::{Frame, Timer};

/// Compression also saves wear, so the log keeps it while it takes less than this share of a write's time.
const MIN_COMPRESSION_SHARE: f64 = 0.1;

/// Whether a directory contains a log, valid or not.
pub fn exists(dir: &Path, io: &dyn Io) -> io::Result<bool> {
    match io.list(dir) {
        Ok(names) => Ok(names.iter().any(|name| matches!(Name::parse(name), Name::Segment(_)))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Reads the metadata given at creation, from the segment headers only.
pub fn metadata(dir: &Path, io: Arc<dyn Io>) -> Result<Metadata, Error> {
    Ok(Wal::read_headers(dir, &io)?.0)
}

impl Wal {
    /// Creates a log in an existing directory. The first entry will be the one after `start`.
    /// A crash before this returns leaves either no log or an empty one.
    pub fn create(
        dir: &Path,
        io: Arc<dyn Io>,
        metadata: Metadata,
        start: Start,
        options: Options,
    ) -> Result<Self, Error> {
        check_options(&options);
        if metadata.0.len() > MAX_METADATA {
            return Err(Error::MetadataTooLong { bytes: metadata.0.len() });
        }
        if exists(dir, &*io).map_err(|source| failed_io("list", dir, source))? {
            return Err(Error::Exists { dir: dir.to_path_buf() });
        }
        let mut allocator = SegmentAllocator::new(dir, &io, &options, Vec::new(), Vec::new());
        let (temporary, file) = allocator.build_first().map_err(fatal)?;
        let mut tail = Tail::new(1, temporary, file, options.segment_bytes);
        let header = SegmentHeader {
            id: 1,
            file_bytes: options.segment_bytes,
            start,
            sequence: 1,
            oldest: 1,
            previous_end: 0,
            previous_checksum: 0,
            hard_state: None,
            metadata: metadata.clone(),
            bare: true,
            recycled: false,
        };
        let frame = Frame::Encoded(tail.begin(&header), tail.take_buffer(0));
        let write = tail.lend(frame, Timer::start(&options, 0)).finish();
        tail.take_back(write).map_err(|source| failed_io("write", &tail.path, source))?;
        tail.path = allocator.publish(&tail.path, 1).map_err(fatal)?;
        let maintainer = Maintainer::start(allocator, options.upkeep)
            .map_err(|e| failed_io("spawn a thread for", dir, e))?;
        let mut wal = Self::empty(io, metadata, start, options, tail, maintainer);
        wal.options.watch.set_oldest(1);
        wal.options.watch.set_durable(0);
        wal.maintainer.request(2);
        Ok(wal)
    }

    fn empty(
        io: Arc<dyn Io>,
        metadata: Metadata,
        start: Start,
        options: Options,
        tail: Tail,
        maintainer: Maintainer,
    ) -> Self {
        Self {
            io,
            metadata,
            grown_segment_bytes: None,
            max_segment_bytes: options.segment_bytes,
            encoder: FrameEncoder::new(&options),
            compression: CompressionPolicy::new(MIN_COMPRESSION_SHARE),
            spares: options.spares,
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
            segments: VecDeque::from([SegmentInfo::new(1, start)]),
            released: Vec::new(),
            first_clean: None,
            maintainer,
            adopted_in: None,
            replaces_log: false,
            in_flight: VecDeque::new(),
            begun: None,
            out_of_space: None,
            depth: DepthPolicy::new(WriteDepth::Fixed(1)),
            failed: None,
            counters: Counters::default(),
        }
    }

    /// Opens a log and returns its contents. Does not write to its segments. First waits for the writes that a killed
    /// process has left in flight.
    pub fn open(dir: &Path, io: Arc<dyn Io>, options: Options) -> Result<(Self, Recovered), Error> {
        check_options(&options);
        await_earlier_writes(dir, &*io)?;
        let state = Recovery { dir, io: &io, access: Access::Write }.run(Keep::Entries)?;
        Self::with(state, dir, io, options)
    }

    /// Like [`Wal::open`], with the same result, but also passes batches to `on_batch` while the rest is being read, in
    /// order and on this thread. It delivers every batch with entries after index `after`, and perhaps earlier ones,
    /// but never the last batch, and not always those that were in flight with it or before it. [`Recovered`] contains
    /// all entries again.
    ///
    /// `on_batch` must make no durable changes, because recovery may still fail. A later batch may replace delivered
    /// entries, unless the caller knows that they are committed.
    pub fn open_streaming(
        dir: &Path,
        io: Arc<dyn Io>,
        options: Options,
        after: u64,
        on_batch: &mut dyn FnMut(RecoveredBatch),
    ) -> Result<(Self, Recovered), Error> {
        check_options(&options);
        await_earlier_writes(dir, &*io)?;
        let recovery = Recovery { dir, io: &io, access: Access::Write };
        let state = recovery.run_streaming(BatchConsumer { after, on_batch })?;
        Self::with(state, dir, io, options)
    }

    pub(super) fn with(
        state: RecoveredState,
        dir: &Path,
        io: Arc<dyn Io>,
        options: Options,
    ) -> Result<(Self, Recovered), Error> {
        let newest = state.newest;
        let mut file = io
            .open(&newest.path, Access::Write, options.method)
            .map_err(|source| failed_io("open", &newest.path, source))?;
        let tail_closed = !is_open(&newest);
        fault!(WalFault::ContinuesTornSegment, let tail_closed = false);
        let from = if tail_closed { newest.header.file_bytes } else { offset_of(newest.end) };
        let overwriting = file.keep_space(from / BLOCK as u64 * BLOCK as u64);
        let overwriting = overwriting.map_err(|source| failed_io("take space for", &newest.path, source))?;
        let mut tail = Tail::new(newest.header.id, newest.path.clone(), file, newest.header.file_bytes);
        let saved_bytes = newest.frames.iter().map(|frame| frame.saved_bytes).sum();
        tail.resume(newest.end, saved_bytes, |buffer| restore_block(&newest, buffer));

        // Keeps all existing spares until `trim_spares`: the log may need them again.
        let spares = state.spares.len().max(options.spares);
        // Their removal could take the temporary name from a later `republish`.
        let has_unfinished = !state.unfinished.is_empty();
        let mut allocator = SegmentAllocator::new(dir, &io, &options, state.spares, state.unfinished);
        let next = newest.header.id + 1;
        let blank = state.blank.as_ref();
        let mut adopted_in = None;
        let adopted = match blank {
            // A small log is often closed again before it needs its next segment.
            Some(blank)
                if blank.usable
                    && !has_unfinished
                    && [newest.header.file_bytes, options.segment_bytes] == [SMALL_SEGMENT_BYTES; 2] =>
            {
                allocator.sync_dir().map_err(fatal)?;
                let opened = allocator.open_preallocated(blank.id, blank.recycled).map_err(fatal)?;
                adopted_in = opened.is_some().then(|| dir.to_owned());
                opened
            }
            Some(blank) if blank.usable && newest.header.file_bytes == options.segment_bytes => {
                allocator.adopt(blank.id, blank.recycled).map_err(fatal)?
            }
            // Segments that grow differ in length. On a full disk, a new file might not get the space of this one.
            Some(blank)
                if options.segment_bytes == SMALL_SEGMENT_BYTES
                    && blank.unwritten_bytes >= Some(SMALL_SEGMENT_BYTES) =>
            {
                allocator.adopt_truncated(blank.id, blank.recycled).map_err(fatal)?
            }
            _ => {
                allocator.sync_dir().map_err(fatal)?;
                None
            }
        };
        let unusable = blank.map(|blank| blank.id).filter(|_| adopted.is_none());
        // On a full disk one of these files may be the only space for the next segment, so it must not be removed first.
        let has_unused_file = unusable.is_some() || !state.released.is_empty();
        let spares = spares.max(usize::from(adopted.is_none() && has_unused_file));
        allocator.set_spare_limit(spares);
        let mut maintainer = Maintainer::start(allocator, options.upkeep)
            .map_err(|e| failed_io("spawn a thread for", dir, e))?;
        options.watch.set_oldest(newest.oldest);
        options.watch.set_durable(newest.sequence);
        // An unusable preallocated file is retired first: a rename over it would unlink it all at once.
        maintainer.release(state.released.into_iter().chain(unusable));
        match adopted {
            Some(preallocated) => maintainer.put(preallocated),
            None => maintainer.request(next),
        }
        let wal = Self {
            tail_closed,
            tail_has_space: overwriting != Overwriting::Elsewhere,
            sealed: newest.frames.last().is_none_or(|frame| frame.header.seal),
            sequence: newest.sequence,
            checksum: newest.checksum,
            terms: state.terms,
            hard_state: state.hard_state,
            segments: state.segments.into(),
            spares,
            adopted_in,
            ..Self::empty(io, state.metadata.clone(), state.last, options, tail, maintainer)
        };
        let recovered = Recovered {
            metadata: state.metadata,
            hard_state: state.hard_state,
            entries: state.entries,
            torn_tail: state.torn_tail,
            start: state.start,
        };
        Ok((wal, recovered))
    }
}

pub(super) fn await_earlier_writes(dir: &Path, io: &dyn Io) -> Result<(), Error> {
    fault!(OperatorFault::IgnoresLateWrites, return Ok(()));
    io.await_earlier_writes(dir).map_err(|source| failed_io("wait for earlier writes to", dir, source))
}

/// A segment needs at least two blocks: one for the header and one for a frame.
pub(super) fn check_options(options: &Options) {
    assert!(
        options.segment_bytes.is_multiple_of(BLOCK as u64) && options.segment_bytes >= 2 * BLOCK as u64,
        "segment_bytes is a multiple of 4096, at least 8192"
    );
}

fn failed_io(operation: &'static str, path: &Path, source: io::Error) -> Error {
    Error::Io { operation, path: path.to_path_buf(), offset: 0, source }
}
