//! How a log begins: made anew, or found in its files.

use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::sync::Arc;

use super::{Counters, Wal, check_whole, fatal};
use crate::ahead::{Follower, Passage};
use crate::batch::{Metadata, Start};
use crate::error::Error;
use crate::io::{Access, Io, Overwriting};
use crate::options::Options;
use crate::recovered::Recovered;
use crate::recovery::{Image, Keep, Recovery, SegmentInfo, is_open, restore_block};
use crate::segment::header::{MAX_METADATA, SegmentHeader};
use crate::segment::name::Name;
use crate::segment::sector::{BLOCK, offset_of};
use crate::tail::Tail;
use crate::terms::Terms;
use crate::upkeep::{Upkeeper, Workshop};

/// Whether a directory holds a log, sound or not.
pub fn exists(dir: &Path, io: &dyn Io) -> io::Result<bool> {
    match io.list(dir) {
        Ok(names) => Ok(names.iter().any(|name| matches!(Name::parse(name), Name::Segment(_)))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// What was given when the log was created, without looking at more of it than its segments' headers.
pub fn metadata(dir: &Path, io: Arc<dyn Io>) -> Result<Metadata, Error> {
    Recovery { dir, io: &io, access: Access::Read }.metadata()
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
        let mut workshop = Workshop::new(dir, &io, &options, Vec::new(), Vec::new());
        let (temporary, file) = workshop.build_first().map_err(fatal)?;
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
        let encoded = tail.begin(&header);
        let written = tail.write_durable(&encoded);
        check_whole(&tail, &encoded, written)?;
        tail.advance(&encoded);
        tail.path = workshop.publish(&tail.path, 1).map_err(fatal)?;
        let upkeep =
            Upkeeper::start(workshop, options.upkeep).map_err(|e| failed_io("spawn a thread for", dir, e))?;
        let spares = options.spares;
        let mut wal = Self {
            metadata,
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
            spares,
            upkeep,
            stands_alone: false,
            begun: None,
            failed: None,
            counters: Counters::default(),
        };
        wal.options.watch.set_oldest(1);
        wal.options.watch.set_durable(0);
        wal.upkeep.ask(2);
        Ok(wal)
    }

    /// Opens a log and returns what it holds. Files of the log are read, not written.
    pub fn open(dir: &Path, io: Arc<dyn Io>, options: Options) -> Result<(Self, Recovered), Error> {
        check_options(&options);
        let image = Recovery { dir, io: &io, access: Access::Write }.run(Keep::Entries)?;
        Self::with(image, dir, io, options)
    }

    /// As [`Wal::open`], with the same outcome, and shows what was appended while the rest is still being read: every
    /// append that has entries after index `after`, perhaps earlier ones, and never the last one, nor always the one
    /// before; in order, on this thread. `show` must change nothing that outlives the process, since the log may still be refused; and an entry
    /// shown may be replaced by a later one, unless the caller knows better. [`Recovered`] holds all of it again.
    pub fn open_following(
        dir: &Path,
        io: Arc<dyn Io>,
        options: Options,
        after: u64,
        show: &mut dyn FnMut(Passage),
    ) -> Result<(Self, Recovered), Error> {
        check_options(&options);
        let recovery = Recovery { dir, io: &io, access: Access::Write };
        let image = recovery.run_following(Follower { after, show })?;
        Self::with(image, dir, io, options)
    }

    fn with(image: Image, dir: &Path, io: Arc<dyn Io>, options: Options) -> Result<(Self, Recovered), Error> {
        let newest = image.newest;
        let file = io
            .open(&newest.path, Access::Write, options.method)
            .map_err(|source| failed_io("open", &newest.path, source))?;
        let mut tail = Tail::new(newest.header.id, newest.path.clone(), file, newest.header.file_bytes);
        tail.resume(newest.end, |buffer| restore_block(&newest, buffer));
        let tail_closed = !is_open(&newest);
        let from = if tail_closed { newest.header.file_bytes } else { offset_of(newest.end) };
        let overwriting = tail.file.keep_space(from / BLOCK as u64 * BLOCK as u64);
        let overwriting = overwriting.map_err(|source| failed_io("take space for", &newest.path, source))?;
        let torn_tail = image.torn_tail;
        let (last, terms) = (image.last, image.terms);

        // Those that are there may be what this log needs; `rest` says otherwise.
        let spares = image.spares.len().max(options.spares);
        let mut workshop = Workshop::new(dir, &io, &options, image.spares, image.strays);
        let next = newest.header.id + 1;
        let blank = image.blank.as_ref();
        let adopted = match blank {
            Some(blank) if blank.usable && newest.header.file_bytes == options.segment_bytes => {
                workshop.adopt(blank.id, blank.recycled).map_err(fatal)?
            }
            _ => {
                workshop.make_names_durable().map_err(fatal)?;
                None
            }
        };
        let unusable = blank.map(|blank| blank.id).filter(|_| adopted.is_none());
        let mut upkeep =
            Upkeeper::start(workshop, options.upkeep).map_err(|e| failed_io("spawn a thread for", dir, e))?;
        options.watch.set_oldest(newest.oldest);
        options.watch.set_durable(newest.sequence);
        // A blank that cannot be used makes way first: renaming another one over it would unlink it at once.
        upkeep.release(image.released.into_iter().chain(unusable));
        match adopted {
            Some(prepared) => upkeep.put(prepared),
            None => upkeep.ask(next),
        }
        let wal = Self {
            metadata: image.metadata.clone(),
            options,
            tail,
            tail_closed,
            tail_has_space: overwriting != Overwriting::Elsewhere,
            sealed: newest.frames.last().is_none_or(|frame| frame.header.seal),
            sequence: newest.sequence,
            checksum: newest.checksum,
            last,
            terms,
            hard_state: image.hard_state,
            segments: image.segments.into(),
            released: Vec::new(),
            spares,
            upkeep,
            stands_alone: false,
            begun: None,
            failed: None,
            counters: Counters::default(),
        };
        let recovered = Recovered {
            metadata: image.metadata,
            hard_state: image.hard_state,
            entries: image.entries,
            torn_tail,
            start: image.start,
        };
        Ok((wal, recovered))
    }
}

/// Two blocks: the header's and one for a frame.
fn check_options(options: &Options) {
    assert!(
        options.segment_bytes.is_multiple_of(BLOCK as u64) && options.segment_bytes >= 2 * BLOCK as u64,
        "segment_bytes is a multiple of 4096, at least 8192"
    );
}

fn failed_io(operation: &'static str, path: &Path, source: io::Error) -> Error {
    Error::Io { operation, path: path.to_path_buf(), offset: 0, source }
}
