//! Executes the writes of one lane. Each write is made durable with the lane's sync method before it is acknowledged.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Instant;

use base::files::sync_dir;
use bench::measure::AlignedBuffer;
use wal::{Access, Io, Method, OsIo};

use super::plan::{Lane, Pattern, Sync, mix};
use super::protocol::Ack;
use crate::writes::check_full_write;

pub(crate) struct LaneWriter {
    pub(crate) lane: Lane,
    dir: PathBuf,
    run: u64,
    seed: u64,
    started: Instant,
    os: OsIo,
    open: Option<(u64, Target)>,
    memory: AlignedBuffer,
}

/// The open file. It uses the log's I/O layer if that supports the sync method, and plain system calls otherwise.
enum Target {
    Plain(File),
    Log(Box<dyn wal::File>),
}

impl LaneWriter {
    pub(crate) fn new(dir: &Path, lane: Lane, run: u64, seed: u64, started: Instant) -> LaneWriter {
        let memory = AlignedBuffer::new(usize::try_from(lane.block).expect("a block is small"));
        LaneWriter { lane, dir: dir.to_owned(), run, seed, started, os: OsIo::new(), open: None, memory }
    }

    /// Writes and syncs the initial file of an in-place lane; the caller syncs the directory. Returns a notice if the
    /// sync method is unavailable and another is used.
    pub(crate) fn prepare(&mut self) -> io::Result<Option<String>> {
        if self.lane.pattern != Pattern::InPlace {
            return Ok(None);
        }
        let file = File::create_new(self.dir.join(self.lane.file_name(0)))?;
        for range in self.lane.write(self.seed, 0) {
            self.fill(0, 0, range.offset);
            file.write_all_at(self.memory.as_slice(), range.offset)?;
        }
        file.sync_all()?;
        drop(file);
        self.open_file(0, Access::Write)?;
        let Some((_, Target::Log(file))) = &self.open else { return Ok(None) };
        let chosen = file.chosen();
        let method = chosen.method.name();
        Ok(chosen.refused.map(|why| format!("{}: {why}; using {method} instead", self.lane.name())))
    }

    /// Performs one durable write and returns its ack.
    pub(crate) fn write(&mut self, sequence: u64) -> io::Result<Ack> {
        let ranges = self.lane.write(self.seed, sequence);
        let first = ranges[0];
        if let Some(removed) = self.lane.removes(sequence) {
            fs::remove_file(self.dir.join(self.lane.file_name(removed)))?;
        }
        match self.lane.pattern {
            Pattern::Append | Pattern::InPlace => {
                if self.open.as_ref().is_none_or(|(file, _)| *file != first.file) {
                    self.open_file(first.file, Access::Create)?;
                    sync_dir(&self.dir)?;
                }
                for range in &ranges {
                    self.fill(sequence, range.file, range.offset);
                    self.put(range.offset)?;
                }
                self.sync()?;
            }
            Pattern::Create => {
                let file = File::create_new(self.dir.join(self.lane.file_name(first.file)))?;
                self.fill(sequence, first.file, 0);
                file.write_all_at(self.memory.as_slice(), 0)?;
                file.sync_all()?;
                sync_dir(&self.dir)?;
            }
            Pattern::Rename => {
                let next = self.dir.join(self.lane.next_name());
                let file = File::create(&next)?;
                self.fill(sequence, first.file, 0);
                file.write_all_at(self.memory.as_slice(), 0)?;
                file.sync_all()?;
                fs::rename(&next, self.dir.join(self.lane.file_name(first.file)))?;
                sync_dir(&self.dir)?;
            }
        }
        Ok(Ack {
            run: self.run,
            lane: self.lane.number,
            sequence,
            time: self.time(),
            file: first.file,
            offset: first.offset,
            length: ranges.iter().map(|range| range.length).sum(),
        })
    }

    fn time(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    fn fill(&mut self, sequence: u64, file: u64, offset: u64) {
        let (run, lane, time) = (self.run, self.lane.number, self.time());
        for (at, bytes) in self.memory.as_mut_slice().chunks_mut(SECTOR).enumerate() {
            let offset = offset + (at * SECTOR) as u64;
            Sector { run, lane, file, offset, sequence, time }.encode(bytes);
        }
    }

    fn open_file(&mut self, file: u64, access: Access) -> io::Result<()> {
        let path = self.dir.join(self.lane.file_name(file));
        let log = |method| Ok::<_, io::Error>(Target::Log(self.os.open(&path, access, method)?));
        let target = match self.lane.sync {
            Sync::Fdatasync | Sync::Fsync => {
                let create = access == Access::Create;
                Target::Plain(File::options().write(true).create(create).truncate(false).open(&path)?)
            }
            Sync::Dsync => log(Method::Dsync)?,
            Sync::DirectDsync => log(Method::DirectDsync)?,
            Sync::Ring => log(Method::Ring)?,
        };
        self.open = Some((file, target));
        Ok(())
    }

    fn put(&mut self, offset: u64) -> io::Result<()> {
        let bytes = self.memory.as_slice();
        match &mut self.open.as_mut().expect("a file is open").1 {
            Target::Plain(file) => file.write_all_at(bytes, offset),
            Target::Log(file) => check_full_write(file.write_durable(offset, bytes)?, bytes.len()),
        }
    }

    fn sync(&self) -> io::Result<()> {
        match (self.lane.sync, &self.open.as_ref().expect("a file is open").1) {
            (Sync::Fdatasync, Target::Plain(file)) => file.sync_data(),
            (_, Target::Plain(file)) => file.sync_all(),
            (_, Target::Log(_)) => Ok(()),
        }
    }
}

pub(crate) const SECTOR: usize = 512;
const MAGIC: [u8; 8] = *b"GRVNCUT1";
const NOISE: usize = 52;
const CRC: usize = SECTOR - 4;

/// The header fields of a self-describing sector of 512 bytes, the largest unit that a disk writes atomically.
///
/// | bytes | field |
/// |---|---|
/// | 0..8 | magic |
/// | 8..16 | run |
/// | 16..20 | lane |
/// | 20..28 | file number within the lane |
/// | 28..36 | offset of the sector in the file |
/// | 36..44 | sequence number of the write |
/// | 44..52 | time of the write, in microseconds since the start of the run |
/// | 52..508 | pseudorandom bytes derived from the fields above, except the time |
/// | 508..512 | CRC-32 of the preceding bytes |
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sector {
    pub(crate) run: u64,
    pub(crate) lane: u32,
    pub(crate) file: u64,
    pub(crate) offset: u64,
    pub(crate) sequence: u64,
    /// Microseconds since the start of the run.
    pub(crate) time: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decoded {
    /// A valid sector, which may belong to another write.
    Sector(Sector),
    Zeros,
    Garbage,
}

impl Sector {
    pub(crate) fn encode(&self, into: &mut [u8]) {
        assert_eq!(into.len(), SECTOR, "one sector");
        into[..8].copy_from_slice(&MAGIC);
        into[8..16].copy_from_slice(&self.run.to_le_bytes());
        into[16..20].copy_from_slice(&self.lane.to_le_bytes());
        into[20..28].copy_from_slice(&self.file.to_le_bytes());
        into[28..36].copy_from_slice(&self.offset.to_le_bytes());
        into[36..44].copy_from_slice(&self.sequence.to_le_bytes());
        into[44..52].copy_from_slice(&self.time.to_le_bytes());
        self.noise(&mut into[NOISE..CRC]);
        let crc = crc32fast::hash(&into[..CRC]);
        into[CRC..].copy_from_slice(&crc.to_le_bytes());
    }

    pub(crate) fn decode(bytes: &[u8]) -> Decoded {
        let Ok(bytes) = <&[u8; SECTOR]>::try_from(bytes) else { return Decoded::Garbage };
        if bytes.iter().all(|byte| *byte == 0) {
            return Decoded::Zeros;
        }
        if bytes[..8] != MAGIC || bytes[CRC..] != crc32fast::hash(&bytes[..CRC]).to_le_bytes() {
            return Decoded::Garbage;
        }
        let number = |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"));
        let sector = Sector {
            run: number(8),
            lane: u32::from_le_bytes(bytes[16..20].try_into().expect("four bytes")),
            file: number(20),
            offset: number(28),
            sequence: number(36),
            time: number(44),
        };
        let mut noise = [0; CRC - NOISE];
        sector.noise(&mut noise);
        if bytes[NOISE..CRC] == noise { Decoded::Sector(sector) } else { Decoded::Garbage }
    }

    /// Incompressible, and different for every sector.
    fn noise(&self, into: &mut [u8]) {
        let mut state = mix(
            self.run ^ mix(u64::from(self.lane) ^ mix(self.file ^ mix(self.offset ^ mix(self.sequence))))
        );
        for bytes in into.chunks_mut(8) {
            state = mix(state);
            bytes.copy_from_slice(&state.to_le_bytes()[..bytes.len()]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_any_changed_byte() {
        let sector = Sector { run: 1, lane: 2, file: 3, offset: 4, sequence: 5, time: 6 };
        let mut bytes = [0; SECTOR];
        assert_eq!(Sector::decode(&bytes), Decoded::Zeros);
        sector.encode(&mut bytes);
        assert_eq!(Sector::decode(&bytes), Decoded::Sector(sector));
        for at in 0..SECTOR {
            bytes[at] ^= 1;
            assert_eq!(Sector::decode(&bytes), Decoded::Garbage, "byte {at}");
            bytes[at] ^= 1;
        }
        assert_eq!(Sector::decode(&bytes[1..]), Decoded::Garbage);
    }
}
