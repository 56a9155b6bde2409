//! The undo log for file contents: every change since the last real sync, with the previous bytes.
//!
//! The backing files always have the newest state, so reads go straight to them. A sync marks the file's earlier
//! changes as safe. A durable write marks only itself: concurrent writes may still be lost, as on a disk that reorders
//! requests. The oldest changes are dropped once they are safe. A power cut undoes all recorded changes, newest first,
//! and then redoes, oldest first, those that are safe or survive by chance.
//!
//! Beyond a size limit the oldest changes become safe, as in a disk whose cache is full.

use std::collections::{HashMap, VecDeque};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::Rng;
use rustix::fs::FallocateFlags;

use crate::error::Error;

/// The unit that a disk writes atomically.
const SECTOR: usize = 512;

/// What a power cut does to unsynced changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cut {
    /// All are lost.
    Lost,
    /// Each write survives or is lost as a whole, at random. A random prefix of the directory changes survives.
    Reordered,
    /// Each sector of 512 bytes survives or is lost at random. Directory changes are as in `Reordered`.
    Torn,
    /// None is lost: the machine was reset, but the disk kept its power.
    Nothing,
}

impl std::str::FromStr for Cut {
    type Err = Error;

    fn from_str(text: &str) -> Result<Cut, Error> {
        match text {
            "lost" => Ok(Cut::Lost),
            "reordered" => Ok(Cut::Reordered),
            "torn" => Ok(Cut::Torn),
            "nothing" => Ok(Cut::Nothing),
            _ => Err(Error::Setting(format!("cut {text}: is none of lost, reordered, torn and nothing"))),
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Journal {
    files: HashMap<u64, Pending>,
    next: u64,
    bytes: u64,
    limit: u64,
}

/// The changes of one file, oldest first.
#[derive(Debug)]
struct Pending {
    file: Arc<File>,
    changes: VecDeque<Change>,
}

#[derive(Debug)]
struct Change {
    sequence: u64,
    safe: bool,
    size_before: u64,
    kind: Kind,
}

#[derive(Debug)]
enum Kind {
    Write {
        offset: u64,
        before: Vec<u8>,
        after: Vec<u8>,
    },
    /// `tail` is the data that a truncation removed.
    Resize {
        to: u64,
        tail: Vec<u8>,
    },
}

impl Change {
    fn bytes(&self) -> u64 {
        match &self.kind {
            Kind::Write { before, after, .. } => (before.len() + after.len()) as u64,
            Kind::Resize { tail, .. } => tail.len() as u64,
        }
    }
}

/// The effects of a power cut on file changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Losses {
    pub(crate) lost: u64,
    pub(crate) torn: u64,
    pub(crate) kept: u64,
}

impl Journal {
    pub(crate) fn new(limit: u64) -> Journal {
        Journal { limit, ..Journal::default() }
    }

    /// Returns a sequence number after all changes so far.
    pub(crate) fn moment(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    /// Writes to the file `node`, which was opened for reading and writing.
    pub(crate) fn write(&mut self, node: u64, file: &Arc<File>, offset: u64, data: &[u8]) -> io::Result<u64> {
        let size_before = file.metadata()?.len();
        let end = offset.saturating_add(data.len() as u64).min(size_before);
        let before = read(file, offset, end)?;
        file.write_all_at(data, offset)?;
        let kind = Kind::Write { offset, before, after: data.to_vec() };
        self.record(node, file, size_before, kind)
    }

    pub(crate) fn resize(&mut self, node: u64, file: &Arc<File>, to: u64) -> io::Result<u64> {
        let size_before = file.metadata()?.len();
        let tail = read(file, to, size_before)?;
        file.set_len(to)?;
        self.record(node, file, size_before, Kind::Resize { to, tail })
    }

    /// Reserves space; only the size can be lost.
    pub(crate) fn allocate(
        &mut self,
        node: u64,
        file: &Arc<File>,
        flags: FallocateFlags,
        offset: u64,
        length: u64,
    ) -> io::Result<u64> {
        if !(flags - FallocateFlags::KEEP_SIZE).is_empty() {
            return Err(rustix::io::Errno::OPNOTSUPP.into());
        }
        let size_before = file.metadata()?.len();
        rustix::fs::fallocate(file, flags, offset, length)?;
        let to = file.metadata()?.len();
        self.record(node, file, size_before, Kind::Resize { to, tail: Vec::new() })
    }

    fn record(&mut self, node: u64, file: &Arc<File>, size_before: u64, kind: Kind) -> io::Result<u64> {
        let sequence = self.moment();
        let change = Change { sequence, safe: false, size_before, kind };
        self.bytes += change.bytes();
        let pending = self.files.entry(node);
        let pending = pending.or_insert_with(|| Pending { file: file.clone(), changes: VecDeque::new() });
        pending.changes.push_back(change);
        self.evict_oldest();
        Ok(sequence)
    }

    /// Marks the file's changes up to `moment` as safe.
    pub(crate) fn sync(&mut self, node: u64, moment: u64) {
        if let Some(pending) = self.files.get_mut(&node) {
            pending.changes.iter_mut().filter(|c| c.sequence <= moment).for_each(|c| c.safe = true);
        }
        self.forget_safe(node);
    }

    /// Marks one durable write as safe.
    pub(crate) fn make_safe(&mut self, node: u64, sequence: u64) {
        if let Some(pending) = self.files.get_mut(&node) {
            pending.changes.iter_mut().filter(|c| c.sequence == sequence).for_each(|c| c.safe = true);
        }
        self.forget_safe(node);
    }

    fn forget_safe(&mut self, node: u64) {
        let Some(pending) = self.files.get_mut(&node) else { return };
        while let Some(change) = pending.changes.pop_front_if(|change| change.safe) {
            self.bytes -= change.bytes();
        }
        if pending.changes.is_empty() {
            self.files.remove(&node);
        }
    }

    fn evict_oldest(&mut self) {
        while self.bytes > self.limit {
            let oldest = self.files.iter().filter_map(|(node, p)| Some((p.changes.front()?.sequence, *node)));
            let Some((sequence, node)) = oldest.min() else { return };
            self.make_safe(node, sequence);
        }
    }

    /// Cuts the power: reverts the files to the device's state.
    pub(crate) fn cut(&mut self, cut: Cut, rng: &mut ChaCha8Rng) -> io::Result<Losses> {
        let mut losses = Losses::default();
        // A fixed order makes each seed reproducible.
        let mut files: Vec<_> = std::mem::take(&mut self.files).into_iter().collect();
        files.sort_by_key(|(_, pending)| pending.changes.front().map(|change| change.sequence));
        self.bytes = 0;
        for (_, pending) in files {
            let Pending { file, changes } = pending;
            if cut == Cut::Nothing {
                losses.kept += changes.len() as u64;
                continue;
            }
            for change in changes.iter().rev() {
                undo(&file, change)?;
            }
            for change in &changes {
                redo(&file, change, cut, rng, &mut losses)?;
            }
            file.sync_all()?;
        }
        Ok(losses)
    }
}

fn undo(file: &File, change: &Change) -> io::Result<()> {
    match &change.kind {
        Kind::Write { offset, before, .. } => file.write_all_at(before, *offset)?,
        Kind::Resize { to, tail } => {
            if !tail.is_empty() {
                file.write_all_at(tail, *to)?;
            }
        }
    }
    file.set_len(change.size_before)
}

fn redo(file: &File, change: &Change, cut: Cut, rng: &mut ChaCha8Rng, losses: &mut Losses) -> io::Result<()> {
    let survives = |rng: &mut ChaCha8Rng| rng.next_u64() & 1 == 0;
    let whole = change.safe || (cut == Cut::Reordered && survives(rng));
    match &change.kind {
        Kind::Write { offset, after, .. } if whole => {
            file.write_all_at(after, *offset)?;
            losses.kept += 1;
        }
        Kind::Write { offset, after, .. } if cut == Cut::Torn => {
            let (mut at, mut written, mut sectors) = (0, 0, 0);
            while at < after.len() {
                let sector_end = SECTOR - usize::try_from(*offset % SECTOR as u64).expect("below 512");
                let first = if at == 0 { sector_end } else { SECTOR };
                let end = (at + first).min(after.len());
                sectors += 1;
                if survives(rng) {
                    file.write_all_at(&after[at..end], offset + at as u64)?;
                    written += 1;
                }
                at = end;
            }
            match written {
                0 => losses.lost += 1,
                all if all == sectors => losses.kept += 1,
                _ => losses.torn += 1,
            }
        }
        Kind::Resize { to, .. } if whole || (cut == Cut::Torn && survives(rng)) => {
            file.set_len(*to)?;
            losses.kept += 1;
        }
        Kind::Write { .. } | Kind::Resize { .. } => losses.lost += 1,
    }
    Ok(())
}

fn read(file: &File, offset: u64, end: u64) -> io::Result<Vec<u8>> {
    let length = usize::try_from(end.saturating_sub(offset)).map_err(io::Error::other)?;
    let mut bytes = vec![0; length];
    file.read_exact_at(&mut bytes, offset)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand_chacha::rand_core::SeedableRng;

    fn file() -> Arc<File> {
        Arc::new(tempfile::tempfile().unwrap())
    }

    fn content(file: &File) -> Vec<u8> {
        read(file, 0, file.metadata().unwrap().len()).unwrap()
    }

    fn cut(journal: &mut Journal, cut: Cut, seed: u64) -> Losses {
        journal.cut(cut, &mut ChaCha8Rng::seed_from_u64(seed)).unwrap()
    }

    #[test]
    fn a_power_cut_reverts_to_the_last_sync() {
        let (file, mut journal) = (file(), Journal::new(1 << 20));
        journal.write(1, &file, 0, b"synced").unwrap();
        let moment = journal.moment();
        journal.sync(1, moment);
        journal.write(1, &file, 3, b"overwritten and longer").unwrap();
        journal.resize(1, &file, 2).unwrap();
        journal.write(1, &file, 9, b"after a hole").unwrap();
        journal.allocate(1, &file, FallocateFlags::empty(), 0, 10_000).unwrap();
        let losses = cut(&mut journal, Cut::Lost, 0);
        assert_eq!((content(&file).as_slice(), losses.lost), (&b"synced"[..], 4));
    }

    #[test]
    fn a_durable_write_survives_between_lost_writes() {
        let (file, mut journal) = (file(), Journal::new(1 << 20));
        journal.write(1, &file, 0, b"aaaa").unwrap();
        let durable = journal.write(1, &file, 2, b"bbbb").unwrap();
        journal.write(1, &file, 4, b"cccc").unwrap();
        journal.make_safe(1, durable);
        cut(&mut journal, Cut::Lost, 0);
        assert_eq!(content(&file), b"\0\0bbbb");
    }

    #[test]
    fn a_full_cache_writes_its_oldest_changes() {
        let (file, mut journal) = (file(), Journal::new(10));
        for (at, letter) in [b"aaaa", b"bbbb", b"cccc", b"dddd"].into_iter().enumerate() {
            journal.write(1, &file, 4 * at as u64, letter).unwrap();
        }
        cut(&mut journal, Cut::Lost, 0);
        assert_eq!(content(&file), b"aaaabbbb");
    }

    #[test]
    fn writes_survive_whole_or_by_sectors() {
        let seen = |how: Cut| {
            let mut seen = [0; 3];
            for seed in 0..64 {
                let (file, mut journal) = (file(), Journal::new(1 << 20));
                file.set_len(4 * SECTOR as u64).unwrap();
                journal.write(1, &file, 100, &[1; 3 * SECTOR]).unwrap();
                let losses = cut(&mut journal, how, seed);
                let bytes = content(&file);
                assert_eq!(bytes.len(), 4 * SECTOR);
                for sector in bytes.chunks(SECTOR).skip(1).take(2) {
                    assert!(sector.iter().all(|byte| *byte == sector[0]), "a sector is torn");
                }
                let ones = bytes.iter().filter(|byte| **byte == 1).count();
                let fate = match ones {
                    0 => 0,
                    n if n == 3 * SECTOR => 1,
                    _ => 2,
                };
                assert_eq!([losses.lost, losses.kept, losses.torn][fate], 1, "{losses:?} with {ones} bytes");
                seen[fate] += 1;
            }
            seen
        };
        assert_eq!(seen(Cut::Lost), [64, 0, 0]);
        assert_eq!(seen(Cut::Nothing), [0, 64, 0]);
        let [lost, kept, torn] = seen(Cut::Reordered);
        assert!(lost > 20 && kept > 20 && torn == 0);
        assert!(seen(Cut::Torn)[2] > 40);
    }
}
