//! Builds logs on the fake disk, and models their contents.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use harness::fake_disk::Disk;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;
use wal::{
    Batch, Entry, Error, Fill, HardState, Io, Maintenance, Metadata, Options, Position, Recovered, Wal,
};

/// The log's directory on the fake disk.
pub(crate) fn dir() -> &'static Path {
    Path::new("/log")
}

/// The files by name.
pub(crate) fn contents(disk: &Disk) -> BTreeMap<String, Vec<u8>> {
    disk.names().into_iter().map(|name| (name.clone(), disk.bytes(&name))).collect()
}

/// Small segments and inline maintenance.
pub(crate) fn options(segment_bytes: u64) -> Options {
    Options { segment_bytes, upkeep: Maintenance::Inline, fill: Fill::Allocate, ..Options::default() }
}

pub(crate) fn metadata() -> Metadata {
    Metadata(Bytes::from_static(b"cluster 1 member 2"))
}

pub(crate) fn create(io: &Disk, options: &Options) -> Result<Wal, Error> {
    Wal::create(dir(), Arc::new(io.clone()), metadata(), Position::default(), options.clone())
}

pub(crate) fn open(io: &Disk, options: &Options) -> Result<(Wal, Recovered), Error> {
    Wal::open(dir(), Arc::new(io.clone()), options.clone())
}

/// Like [`Wal::open`], in the way of a log that may not fit into memory.
pub(crate) fn open_in_two_passes(
    dir: &Path,
    io: Arc<dyn Io>,
    options: Options,
) -> Result<(Wal, Recovered), Error> {
    let (wal, mut recovered, summary) = Wal::open_without_entries(dir, io, options)?;
    wal.read_entries(dir, &summary, 0, &mut |entry| recovered.entries.push(entry))?;
    Ok((wal, recovered))
}

/// An entry whose data depends on its index, term and length.
pub(crate) fn entry(index: u64, term: u64, bytes: usize) -> Entry {
    let mut data = vec![0; bytes];
    ChaCha8Rng::seed_from_u64(index << 32 | term << 16 | bytes as u64).fill_bytes(&mut data);
    // Some entries are zeros, whose sectors must not be mistaken for unwritten ones.
    if index.is_multiple_of(3) {
        data.fill(0);
    }
    Entry { index, term, kind: (index % 3) as u8, data: Bytes::from(data) }
}

/// Data that compresses only against that of other calls.
pub(crate) fn similar_data(number: u64, bytes: usize) -> Vec<u8> {
    let mut data = vec![0; bytes];
    ChaCha8Rng::seed_from_u64(0).fill_bytes(&mut data);
    data.iter_mut().zip(number.to_le_bytes()).for_each(|(byte, own)| *byte = own);
    data
}

/// Compresses all entries but a fifth, which stand for secrets.
pub(crate) fn compress(wal: &mut Wal) {
    wal.compress(Arc::new(|data| data.len() % 5 != 1));
}

pub(crate) fn append(wal: &mut Wal, entries: &[Entry]) -> Result<(), Error> {
    wal.append(&Batch { entries, hard_state: None })
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Model {
    pub(crate) entries: Vec<Entry>,
    pub(crate) hard_state: Option<HardState>,
}

impl Model {
    pub(crate) fn append(&mut self, entries: &[Entry], hard_state: Option<HardState>) {
        if let Some(first) = entries.first() {
            self.entries.retain(|entry| entry.index < first.index);
            self.entries.extend_from_slice(entries);
        }
        self.hard_state = hard_state.or(self.hard_state);
    }

    /// Whether the recovered log equals the model, apart from released entries.
    pub(crate) fn matches(&self, recovered: &Recovered, released_before: u64) -> bool {
        let first = recovered.start.index + 1;
        first <= released_before.max(1)
            && self.hard_state == recovered.hard_state
            && self.entries.iter().filter(|entry| entry.index >= first).eq(&recovered.entries)
    }

    /// [`Model::matches`], with a description of any difference.
    pub(crate) fn check(&self, recovered: &Recovered, released_before: u64) -> Result<(), String> {
        if self.matches(recovered, released_before) {
            return Ok(());
        }
        let positions = |entries: &[Entry]| entries.iter().map(|e| (e.index, e.term)).collect::<Vec<_>>();
        Err(format!(
            "recovered {:?} {:?} after {}; expected {:?} {:?}, released before {released_before}",
            positions(&recovered.entries),
            recovered.hard_state,
            recovered.start.index,
            positions(&self.entries),
            self.hard_state,
        ))
    }
}
