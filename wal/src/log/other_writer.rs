//! Stops a log whose files have moved on without it.
//!
//! A process that is restored from an image of its memory, as by CRIU, holds its locks again and remembers an old end of
//! the log. Its next frame would overwrite those that were acknowledged after the image was taken. Such a process has
//! been paused, so the first write after a pause looks for them. Only the wall clock shows that pause, because a restore
//! lets the other clocks continue.

use std::io;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use super::Wal;
use crate::error::Error;
use crate::io::{Access, AlignedBuffer};
use crate::segment::Name;
use crate::segment::frame::{self, FrameHeader};
use crate::segment::header::SegmentHeader;
use crate::segment::sector::{BLOCK, LANE, block_offset, offset_of};

/// A shorter time between two writes is no pause.
const MIN_PAUSE: Duration = Duration::from_secs(1);

const REASON: &str =
    "the log has changed since this process last wrote it, as after a restore of the process's memory";

impl Wal {
    /// Records that a write begins now, and returns `true`. After a pause it records nothing, so that the pause shows
    /// until [`Wal::check_no_other_writer`] has run.
    pub(super) fn continues_without_pause(&mut self) -> bool {
        self.record_unless_paused(self.io.wall_time())
    }

    /// Call it before any change of the files, while no write is in flight. A difference poisons the log.
    pub(super) fn check_no_other_writer(&mut self) -> Result<(), Error> {
        let now = self.io.wall_time();
        if self.record_unless_paused(now) {
            return Ok(());
        }
        if let Some(path) = self.continued_tail().or_else(|| self.started_next_segment()) {
            return Err(self.poison_with(Error::io("compare", &path, io::Error::other(REASON))));
        }
        self.written_at = now;
        Ok(())
    }

    fn record_unless_paused(&mut self, now: Option<SystemTime>) -> bool {
        if let Some((now, last)) = now.zip(self.written_at)
            && now.duration_since(last).unwrap_or_else(|backward| backward.duration()) >= MIN_PAUSE
        {
            return false;
        }
        self.written_at = now;
        true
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

    /// The preallocated segment, if it has a header. If it is gone, a later one. Its absence alone proves nothing,
    /// because someone may have deleted it or moved the directory.
    fn started_next_segment(&self) -> Option<PathBuf> {
        if !self.maintainer.is_ready() {
            return None;
        }
        let (dir, next) = (self.tail.path.parent()?, self.tail.id + 1);
        let path = Name::Segment(next).in_dir(dir);
        let file = match self.io.open(&path, Access::Read, self.options.method) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let is_later = |name: &String| matches!(Name::parse(name), Name::Segment(id) if id > next);
                return self.io.list(dir).ok()?.into_iter().find(is_later).map(|name| dir.join(name));
            }
            Err(_) => return None,
        };
        let mut block = AlignedBuffer::new(BLOCK);
        file.read_at(0, block.as_mut()).ok()?;
        SegmentHeader::decode(&block.as_ref()[..LANE]).is_ok().then_some(path)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;
    use std::sync::Arc;

    use super::*;
    use crate::{Batch, Entry, Fill, Maintenance, Metadata, Method, Options, OsIo, Position};

    type Operation = fn(&mut Wal) -> Result<(), Error>;

    fn options() -> Options {
        Options {
            segment_bytes: 8192,
            method: Method::Fdatasync,
            upkeep: Maintenance::Inline,
            fill: Fill::Allocate,
            ..Options::default()
        }
    }

    fn create(dir: &Path) -> Wal {
        Wal::create(dir, Arc::new(OsIo::new()), Metadata::default(), Position::default(), options()).unwrap()
    }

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
        for (later_write, first_write) in
            later_writes.into_iter().flat_map(|it| first_writes.map(|first| (it, first)))
        {
            let dir = tempfile::tempdir().unwrap();
            let open = || Wal::open(dir.path(), Arc::new(OsIo::new()), options()).unwrap();
            let mut image = create(dir.path());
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
            assert!(matches!(append(&mut image, 1), Err(Error::Poisoned(_))));
            drop(image);
            assert_eq!(open().1.entries, acknowledged);
        }
    }

    #[test]
    fn a_deleted_next_segment_or_a_moved_directory_is_no_other_writer() {
        let parent = tempfile::tempdir().unwrap();
        let [dir, moved] = ["log", "moved"].map(|name| parent.path().join(name));
        fs::create_dir(&dir).unwrap();
        let mut wal = create(&dir);
        append(&mut wal, 10).unwrap();
        wal.await_segment().unwrap();

        fs::remove_file(Name::Segment(wal.tail.id + 1).in_dir(&dir)).unwrap();
        pause(&mut wal);
        append(&mut wal, 10).unwrap();

        fs::rename(&dir, &moved).unwrap();
        pause(&mut wal);
        append(&mut wal, 10).unwrap();
    }

    #[test]
    fn a_batch_during_a_write_prevents_a_pause_but_hides_none() {
        let dir = tempfile::tempdir().unwrap();
        let mut wal = create(dir.path());
        let write = wal.prepare(&Batch { entries: &[entry(1, 10)], hard_state: None }).unwrap().unwrap();
        let second = Arc::new(vec![entry(2, 10)]);

        let ahead = Some(SystemTime::now() + MIN_PAUSE / 2);
        wal.written_at = ahead;
        assert!(wal.prepare_shared(&second, None).unwrap().is_none(), "the depth is 1");
        assert_ne!(wal.written_at, ahead);

        wal.written_at = Some(SystemTime::UNIX_EPOCH);
        assert!(wal.prepare_shared(&second, None).unwrap().is_none());
        wal.complete(write).unwrap();
        assert!(wal.prepare_shared(&second, None).unwrap().is_none(), "only `append` may wait for reads");
        assert_eq!(wal.written_at, Some(SystemTime::UNIX_EPOCH));
        append(&mut wal, 10).unwrap();
        assert_ne!(wal.written_at, Some(SystemTime::UNIX_EPOCH));
    }
}
