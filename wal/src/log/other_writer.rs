//! Stops a log whose files have moved on without it.
//!
//! A process that is restored from an image of its memory, as by CRIU, holds its locks again and remembers an old end of
//! the log. Its next frame would overwrite those that were acknowledged after the image was taken. Such a process has
//! been paused, so the first write after a pause looks for them. Only the wall clock shows that pause, because a restore
//! lets the other clocks continue.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use super::Wal;
use crate::error::Error;
use crate::io::{Access, AlignedBuffer};
use crate::segment::frame::{self, FrameHeader};
use crate::segment::header::SegmentHeader;
use crate::segment::name::Name;
use crate::segment::sector::{BLOCK, LANE, block_offset, offset_of};

/// A shorter time between two writes is no pause.
const MIN_PAUSE: Duration = Duration::from_secs(1);

const REASON: &str =
    "the log has changed since this process last wrote it, as after a restore of the process's memory";

impl Wal {
    /// Whether the next write first reads two blocks of the log, and waits for them. That includes [`Wal::prepare`].
    pub fn has_paused(&self) -> bool {
        let Some((now, last)) = self.io.wall_time().zip(self.written_at) else { return false };
        now.duration_since(last).unwrap_or_else(|backward| backward.duration()) >= MIN_PAUSE
    }

    /// Call it before any change of the files, while no write is in flight. A difference poisons the log.
    pub(super) fn check_no_other_writer(&mut self) -> Result<(), Error> {
        if self.has_paused()
            && let Some(path) = self.continued_tail().or_else(|| self.started_next_segment())
        {
            return Err(self.poison_with(Error::io("compare", &path, io::Error::other(REASON))));
        }
        self.written_at = self.io.wall_time();
        Ok(())
    }

    /// The tail segment, if it has a frame where the next one belongs. A closed segment may have a torn one there. A
    /// read that fails proves nothing.
    fn continued_tail(&self) -> Option<PathBuf> {
        if self.tail_closed {
            return None;
        }
        let position = frame::start_at(self.tail.usage.end);
        let offset = block_offset(position);
        let mut block = AlignedBuffer::new(BLOCK);
        self.tail.idle_file()?.read_at(offset, block.as_mut()).ok()?;
        let bytes = &block.as_ref()[(offset_of(position) - offset) as usize..];
        FrameHeader::decode(bytes, self.tail.id, position).is_ok().then(|| self.tail.path.clone())
    }

    /// The preallocated segment, if it has a header or is gone.
    fn started_next_segment(&self) -> Option<PathBuf> {
        if !self.maintainer.is_ready() {
            return None;
        }
        let path = Name::Segment(self.tail.id + 1).in_dir(self.tail.path.parent()?);
        let file = match self.io.open(&path, Access::Read, self.options.method) {
            Ok(file) => file,
            Err(error) => return (error.kind() == io::ErrorKind::NotFound).then_some(path),
        };
        let mut block = AlignedBuffer::new(BLOCK);
        file.read_at(0, block.as_mut()).ok()?;
        SegmentHeader::decode(&block.as_ref()[..LANE]).is_ok().then_some(path)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::{Batch, Entry, Fill, Maintenance, Metadata, Method, Options, OsIo, Start};

    type Operation = fn(&mut Wal) -> Result<(), Error>;

    fn entry(index: u64, bytes: usize) -> Entry {
        Entry { index, term: 1, kind: 0, data: vec![7; bytes].into() }
    }

    fn append(wal: &mut Wal, bytes: usize) -> Result<(), Error> {
        wal.append(&Batch { entries: &[entry(wal.last_index() + 1, bytes)], hard_state: None })
    }

    fn pause(wal: &mut Wal) {
        wal.written_at = wal.written_at.map(|at| at - MIN_PAUSE);
    }

    #[test]
    fn a_restored_log_overwrites_nothing_that_was_appended_since_its_image() {
        let later_writes: [Operation; 3] = [
            |wal| append(wal, 10),
            // It leaves the image's tail segment as it was.
            |wal| append(wal, 7000),
            |wal| (0..4).try_for_each(|_| wal.release_all()).and_then(|()| append(wal, 10)),
        ];
        let first_writes: [Operation; 7] = [
            |wal| append(wal, 20),
            |wal| wal.begin(&Batch { entries: &[entry(9, 20)], hard_state: None }),
            |wal| wal.prepare(&Batch { entries: &[entry(9, 20)], hard_state: None }).map(drop),
            |wal| wal.reserve(1 << 20),
            Wal::seal,
            Wal::release_all,
            Wal::shrink,
        ];
        let options = Options {
            segment_bytes: 8192,
            method: Method::Fdatasync,
            upkeep: Maintenance::Inline,
            fill: Fill::Allocate,
            ..Options::default()
        };
        for (later_write, first_write) in
            later_writes.into_iter().flat_map(|it| first_writes.map(|first| (it, first)))
        {
            let dir = tempfile::tempdir().unwrap();
            let open = || Wal::open(dir.path(), Arc::new(OsIo::new()), options.clone()).unwrap();
            let io = Arc::new(OsIo::new());
            let mut image =
                Wal::create(dir.path(), io, Metadata::default(), Start::default(), options.clone()).unwrap();
            image.allow_longer_segments();
            // Without another writer, a pause changes nothing.
            for _ in 0..8 {
                pause(&mut image);
                append(&mut image, 2000).unwrap();
            }

            later_write(&mut open().0).unwrap();
            let acknowledged = open().1.entries;
            pause(&mut image);
            let error = first_write(&mut image).unwrap_err();
            assert!(error.to_string().contains(REASON), "{error}");
            assert!(matches!(append(&mut image, 1), Err(Error::Poisoned { .. })));
            drop(image);
            assert_eq!(open().1.entries, acknowledged);
        }
    }
}
