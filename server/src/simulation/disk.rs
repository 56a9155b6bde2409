//! A disk in memory, under both the log and the engine. A crash keeps or loses each sector that was not synced, and
//! some of the last changes to the directory.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};

use rand::RngExt as _;
use rand_chacha::ChaCha8Rng;
use wal::{Access, AlignedBuffer, Chosen, Method, UnderWay};

const SECTOR: u64 = 512;

type Names = BTreeMap<String, Arc<Inode>>;

#[derive(Clone, Default)]
pub(super) struct Disk(Arc<Mutex<Medium>>);

#[derive(Default)]
pub(super) struct Medium {
    names: Names,
    /// The directory before each change since its last sync.
    earlier: Vec<Names>,
    /// So many syncs succeed, and none after them.
    pub(super) fuse: Option<u32>,
    /// The same for reads and writes.
    pub(super) io_fuse: Option<u32>,
    /// The next write to the database changes nothing.
    pub(super) loses_write: bool,
    pub(super) has_lied: bool,
    pub(super) has_failed: bool,
    /// No file grows.
    pub(super) is_full: bool,
    /// Writes of the log go on by themselves, as with io_uring.
    pub(super) overlaps: bool,
    /// Such a write is under way.
    pub(super) is_writing: bool,
    pub(super) syncs: u64,
}

struct Inode {
    /// The engine maps it.
    content: std::fs::File,
    /// What the medium has in the sectors written since the last sync.
    durable: Mutex<BTreeMap<u64, Vec<u8>>>,
}

#[derive(Clone)]
pub(super) struct File {
    disk: Disk,
    inode: Arc<Inode>,
}

pub(super) fn memory_file() -> std::fs::File {
    rustix::fs::memfd_create("simulated", rustix::fs::MemfdFlags::CLOEXEC).unwrap().into()
}

impl Inode {
    fn length(&self) -> u64 {
        self.content.metadata().unwrap().len()
    }

    fn read(&self, offset: u64, length: u64) -> Vec<u8> {
        let mut bytes = vec![0; length as usize];
        let _beyond_the_end_are_zeros = self.content.read_at(&mut bytes, offset).unwrap();
        bytes
    }
}

impl Disk {
    pub(super) fn medium(&self) -> MutexGuard<'_, Medium> {
        self.0.lock().unwrap()
    }

    fn change<T>(&self, change: impl FnOnce(&mut Names) -> T) -> T {
        let medium = &mut *self.medium();
        medium.earlier.push(medium.names.clone());
        change(&mut medium.names)
    }

    fn flush(&self) -> io::Result<()> {
        let medium = &mut *self.medium();
        medium.has_failed |= medium.fuse == Some(0);
        medium.fuse = medium.fuse.map(|left| left.saturating_sub(1));
        medium.syncs += 1;
        if medium.has_failed { Err(io::Error::other("the disk has failed")) } else { Ok(()) }
    }

    fn transfer(&self) -> io::Result<()> {
        let medium = &mut *self.medium();
        let fails = medium.io_fuse == Some(0);
        medium.io_fuse = medium.io_fuse.map(|left| left.saturating_sub(1));
        medium.has_failed |= fails;
        if fails { Err(rustix::io::Errno::IO.into()) } else { Ok(()) }
    }

    /// Made if it is not there.
    pub(super) fn file(&self, name: &str) -> File {
        let known = self.medium().names.get(name).cloned();
        let inode = known.unwrap_or_else(|| {
            let inode = Arc::new(Inode { content: memory_file(), durable: Mutex::default() });
            self.change(|names| names.insert(name.to_owned(), Arc::clone(&inode)));
            inode
        });
        File { disk: self.clone(), inode }
    }

    /// Removes files for good.
    pub(super) fn discard(&self, which: impl Fn(&str) -> bool) {
        let mut medium = self.medium();
        medium.names.retain(|name, _| !which(name));
        medium.earlier.clear();
    }

    pub(super) fn crash(&self, rng: &mut ChaCha8Rng) {
        let medium = &mut *self.medium();
        let moment = rng.random_range(0..=medium.earlier.len());
        if let Some(names) = medium.earlier.drain(..).nth(moment) {
            medium.names = names;
        }
        for inode in medium.names.values() {
            let (lost, length) = ([0.0, 0.5, 0.5, 1.0][rng.random_range(0..4)], inode.length());
            for (offset, before) in std::mem::take(&mut *inode.durable.lock().unwrap()) {
                if offset < length && rng.random_bool(lost) {
                    inode.content.write_all_at(&before, offset).unwrap();
                }
            }
        }
        medium.is_writing = false;
        (medium.fuse, medium.io_fuse, medium.has_failed, medium.has_lied) = (None, None, false, false);
    }

    /// Flips a bit in a used part of each file whose name ends so.
    pub(super) fn damage(&self, ending: &str, rng: &mut ChaCha8Rng) {
        for (_, inode) in self.medium().names.iter().filter(|(name, _)| name.ends_with(ending)) {
            let bytes = inode.read(0, inode.length());
            let mut places = (0..bytes.len().min(200)).map(|_| rng.random_range(0..bytes.len()));
            if let Some(place) = places.find(|place| bytes[*place] != 0) {
                inode.content.write_all_at(&[bytes[place] ^ 4], place as u64).unwrap();
            }
        }
    }

    /// Another disk with what the worst power cut would leave of the files whose names end so.
    pub(super) fn durable_copy(&self, ending: &str) -> Disk {
        let (copy, medium) = (Disk::default(), self.medium());
        let names = medium.earlier.first().unwrap_or(&medium.names);
        for (name, inode) in names.iter().filter(|(name, _)| name.ends_with(ending)) {
            let (file, length) = (copy.file(name), inode.length());
            file.inode.content.write_all_at(&inode.read(0, length), 0).unwrap();
            for (offset, before) in inode.durable.lock().unwrap().range(..length) {
                file.inode.content.write_all_at(before, *offset).unwrap();
            }
        }
        copy.medium().earlier.clear();
        copy
    }
}

fn name_of(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap()
}

impl wal::Io for Disk {
    fn list(&self, _: &Path) -> io::Result<Vec<String>> {
        Ok(self.medium().names.keys().cloned().collect())
    }

    fn open(&self, path: &Path, access: Access, _: Method) -> io::Result<Box<dyn wal::File>> {
        if access != Access::Create && !self.medium().names.contains_key(name_of(path)) {
            return Err(io::ErrorKind::NotFound.into());
        }
        Ok(Box::new(self.file(name_of(path))))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.change(|names| {
            let inode = names.remove(name_of(from)).ok_or(io::ErrorKind::NotFound)?;
            names.insert(name_of(to).to_owned(), inode);
            Ok(())
        })
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        self.flush().map(|()| self.medium().earlier.clear())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.change(|names| names.remove(name_of(path))).map(drop).ok_or(io::ErrorKind::NotFound.into())
    }
}

impl File {
    fn check_room(&self, end: u64) -> io::Result<()> {
        let refused = self.disk.medium().is_full && end > self.inode.length();
        if refused { Err(rustix::io::Errno::NOSPC.into()) } else { Ok(()) }
    }

    fn flush(&self) -> io::Result<()> {
        self.disk.flush().map(|()| self.inode.durable.lock().unwrap().clear())
    }

    fn store(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.check_room(offset + bytes.len() as u64)?;
        let transferred = self.disk.transfer();
        let half = (bytes.len() / 2).next_multiple_of(SECTOR as usize).min(bytes.len());
        let bytes = if transferred.is_ok() { bytes } else { &bytes[..half] };
        let (before, mut durable) =
            (self.inode.read(offset, bytes.len() as u64), self.inode.durable.lock().unwrap());
        let sectors = before.chunks(SECTOR as usize).zip(bytes.chunks(SECTOR as usize));
        for (number, (before, after)) in (0..).zip(sectors) {
            if before != after {
                durable.entry(offset + number * SECTOR).or_insert_with(|| before.to_vec());
            }
        }
        self.inode.content.write_all_at(bytes, offset).and(transferred)
    }
}

impl engine::File for File {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if std::mem::take(&mut self.disk.medium().loses_write) {
            self.disk.medium().has_lied = true;
            return Ok(());
        }
        self.store(offset, bytes)
    }

    fn sync(&self) -> io::Result<()> {
        self.flush()
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.inode.length())
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.check_room(bytes)?;
        self.inode.content.set_len(bytes)
    }

    fn map(&self, reserve: u64) -> io::Result<engine::Map> {
        engine::Map::of_file(&self.inode.content, reserve)
    }
}

impl wal::File for File {
    fn length(&self) -> io::Result<u64> {
        Ok(self.inode.length())
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<usize> {
        self.disk.transfer()?;
        self.inode.content.read_at(into, offset)
    }

    fn write_durable(&mut self, offset: u64, bytes: &[u8]) -> io::Result<usize> {
        let written = self.write(offset, bytes)?;
        self.flush().map(|()| written)
    }

    fn begin_durable(
        &mut self,
        offset: u64,
        buffer: AlignedBuffer,
        bytes: usize,
    ) -> Result<Box<dyn UnderWay>, AlignedBuffer> {
        if !self.disk.medium().overlaps {
            return Err(buffer);
        }
        self.disk.medium().is_writing = true;
        Ok(Box::new(Begun { file: self.clone(), offset, buffer, bytes, looks: 0 }))
    }

    fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<usize> {
        self.store(offset, bytes).map(|()| bytes.len())
    }

    fn sync(&mut self) -> io::Result<()> {
        self.flush()
    }

    fn allocate(&mut self, bytes: u64) -> io::Result<()> {
        engine::File::set_len(self, bytes)
    }

    fn chosen(&self) -> Chosen {
        Chosen { method: Method::DirectDsync, refused: None }
    }
}

struct Begun {
    file: File,
    offset: u64,
    buffer: AlignedBuffer,
    bytes: usize,
    looks: u32,
}

impl UnderWay for Begun {
    fn has_ended(&mut self) -> bool {
        self.looks += 1;
        self.looks > 4
    }

    fn finish(self: Box<Self>) -> (AlignedBuffer, io::Result<usize>) {
        let Begun { mut file, offset, buffer, bytes, .. } = *self;
        let written = wal::File::write_durable(&mut file, offset, &buffer.as_ref()[..bytes]);
        file.disk.medium().is_writing = false;
        (buffer, written)
    }
}
