//! Writes files as Graven and etcd do. The calls and sizes are those that strace shows under `graven-bench kubernetes`,
//! for etcd 3.7.
//!
//! | | log | database |
//! |---|---|---|
//! | Graven | overwrites whole blocks with compressed records, several writes at a time if the disk allows it | direct writes of compressed values now and then, and a checkpoint a minute |
//! | etcd | appends to allocated space that was never written, then `fdatasync` | every 100 ms: pages, `fdatasync`, the meta page, `fdatasync` |

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use bench::measure::{AlignedBuffer, BLOCK};
use rustix::fs::{FallocateFlags, fallocate};
use wal::{Access, Io, Method, OsIo, Overwriting};

use crate::writes::{check_full_write, scramble};

/// It is named like a segment, because the simulated disk overlaps syncs only for such files.
const GRAVEN_LOG: &str = "log.wal";
/// Both programs limit a batch to about this size.
pub(super) const MAX_BATCH_BYTES: usize = 1 << 20;
pub(super) const SEGMENT_BYTES: usize = 64 << 20;
/// The factor by which Graven compresses a long batch.
pub(super) const COMPRESSION: usize = 4;
/// Stands in for Graven's recycled segments, which a slow disk would take the whole minute to fill.
const RECYCLED_BYTES: usize = 1 << 20;
/// The branch pages, the freelist and the bucket `meta`, which each commit of etcd writes to reused pages.
/// The commits take turns between two sets of pages, of which one is scattered.
const REUSED_PAGES: [[usize; 4]; 2] = [[3, 4, 5, 6], [8, 10, 12, 14]];

/// Makes a batch of that many bytes durable.
pub(super) type Writer<'a> = Box<dyn FnMut(usize) -> io::Result<()> + Send + 'a>;

pub(super) struct Files {
    dir: PathBuf,
    method: Method,
    noise: AlignedBuffer,
    graven_log_bytes: usize,
    etcd_log: File,
    etcd_database: File,
    /// The offset of the next write in each program's log, and in its database.
    log_ends: [AtomicUsize; 2],
    database_ends: [AtomicUsize; 2],
    /// In whole blocks.
    pub(super) written_bytes: AtomicUsize,
}

impl Files {
    /// etcd's files get at most `etcd_bytes` each.
    pub(super) fn create(dir: &Path, method: Method, etcd_bytes: u64) -> io::Result<Files> {
        let mut noise = AlignedBuffer::new(RECYCLED_BYTES);
        scramble(noise.as_mut_slice(), 1);
        let mut log = OsIo::new().open(&dir.join(GRAVEN_LOG), Access::Create, Method::DirectDsync)?;
        log.allocate(RECYCLED_BYTES as u64)?;
        // On a copy-on-write file system, Graven neither fills nor recycles its segments.
        let graven_log_bytes = match log.keep_space(0)? {
            Overwriting::Elsewhere => log.allocate(SEGMENT_BYTES as u64).map(|()| SEGMENT_BYTES)?,
            _ => {
                check_full_write(log.write(0, noise.as_slice())?, RECYCLED_BYTES).map(|()| RECYCLED_BYTES)?
            }
        };
        log.sync()?;
        File::create_new(dir.join("db"))?.set_len(etcd_bytes)?;
        let (etcd_log, etcd_database) =
            (File::create_new(dir.join("etcd-log"))?, File::create_new(dir.join("etcd-db"))?);
        fallocate(&etcd_log, FallocateFlags::empty(), 0, etcd_bytes)
            .or_else(|_| etcd_log.set_len(etcd_bytes))?;
        etcd_database.set_len(etcd_bytes)?;
        etcd_database.sync_all()?;
        let (log_ends, written_bytes) = Default::default();
        let (dir, database_ends) = (dir.to_owned(), [16 * BLOCK; 2].map(AtomicUsize::new));
        Ok(Files {
            dir,
            method,
            noise,
            graven_log_bytes,
            etcd_log,
            etcd_database,
            log_ends,
            database_ends,
            written_bytes,
        })
    }

    /// A writer for each of `depth` concurrent writes to Graven's log.
    pub(super) fn graven_log(&self, depth: usize) -> io::Result<Vec<Writer<'_>>> {
        (0..depth).map(|_| self.graven_writer(move || depth > 1)).collect()
    }

    /// The log pads its batches to whole blocks while they overlap.
    pub(super) fn graven_writer<'a>(
        &'a self,
        wants_padding: impl Fn() -> bool + Send + 'a,
    ) -> io::Result<Writer<'a>> {
        let mut file = OsIo::new().open(&self.dir.join(GRAVEN_LOG), Access::Write, self.method)?;
        Ok(Box::new(move |bytes: usize| {
            // Short batches are not compressed.
            let bytes = bytes.min(1024).max(bytes / COMPRESSION);
            let is_padded = wants_padding();
            let bytes = if is_padded { bytes.next_multiple_of(BLOCK) } else { bytes };
            let start = self.log_ends[0].fetch_add(bytes, Relaxed) % self.graven_log_bytes;
            let length = if is_padded { bytes } else { (start % BLOCK + bytes).next_multiple_of(BLOCK) };
            let offset = (start - start % BLOCK).min(self.graven_log_bytes - length);
            check_full_write(file.write_durable(offset as u64, self.data(offset, length))?, length)
        }))
    }

    /// Stores the values of `recent` bytes of requests. With `checkpoint`, also the tree for that many bytes.
    pub(super) fn graven_database(
        &self,
        recent: usize,
        checkpoint: Option<usize>,
        go_on: &dyn Fn() -> bool,
    ) -> io::Result<()> {
        let mut file = OsIo::new().open(&self.dir.join("db"), Access::Write, Method::Auto)?;
        for (bytes, chunk) in [(recent / 8, 32 << 10), (checkpoint.unwrap_or(0) / 8, 256 << 10)] {
            for done in (0..bytes).step_by(chunk).take_while(|_| go_on()) {
                let length = chunk.min(bytes - done).next_multiple_of(BLOCK);
                let offset = self.database_ends[0].fetch_add(length, Relaxed);
                check_full_write(file.write(offset as u64, self.data(offset, length))?, length)?;
            }
        }
        if checkpoint.is_some() {
            file.sync()?;
            check_full_write(file.write(0, self.data(0, BLOCK))?, BLOCK)?;
            file.sync()?;
        }
        Ok(())
    }

    pub(super) fn etcd_log(&self) -> Writer<'_> {
        Box::new(|bytes| {
            self.write(&self.etcd_log, self.log_ends[1].fetch_add(bytes, Relaxed), bytes)?;
            self.etcd_log.sync_data()
        })
    }

    /// The backend commit with this `number`, for that many bytes of requests.
    pub(super) fn etcd_commit(&self, number: usize, bytes: usize) -> io::Result<()> {
        let (file, leaves) = (&self.etcd_database, bytes + bytes / 5);
        for page in REUSED_PAGES[number % 2] {
            self.write(file, page * BLOCK, BLOCK)?;
        }
        self.write(file, self.database_ends[1].fetch_add(leaves, Relaxed), leaves)?;
        file.sync_data()?;
        self.write(file, number % 2 * BLOCK, BLOCK)?;
        file.sync_data()
    }

    fn write(&self, file: &File, start: usize, bytes: usize) -> io::Result<()> {
        (start..start + bytes).step_by(RECYCLED_BYTES).try_for_each(|offset| {
            file.write_all_at(self.data(offset, RECYCLED_BYTES.min(start + bytes - offset)), offset as u64)
        })
    }

    /// Incompressible bytes for a write, which is counted.
    fn data(&self, offset: usize, length: usize) -> &[u8] {
        let before = self.written_bytes.fetch_add((offset % BLOCK + length).next_multiple_of(BLOCK), Relaxed);
        &self.noise.as_slice()[(before % RECYCLED_BYTES).min(RECYCLED_BYTES - length)..][..length]
    }
}
