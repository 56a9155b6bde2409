//! A member's storage, assembled as in the server. Entries go to the WAL and then to the store, checkpoints release the
//! WAL, and opening replays the WAL after the newest checkpoint.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use engine::{KeyRange, Store, View};
use fake_disk::{Disk, Note};
use wal::{Batch, Fill, Maintenance, Metadata, Start, Wal};

use crate::fault_tests::script::Values::{Large, LongKeys, Mixed, Small};
use crate::fault_tests::script::{Entry, Log, Runner, options};

#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error("engine: {0}")]
    Engine(#[from] engine::Error),
    #[error("log: {0}")]
    Wal(#[from] wal::Error),
    /// Store and WAL disagree, or an acknowledged entry is lost.
    #[error("{0}")]
    Lost(String),
}

/// Deliberate mistakes in the use of WAL and store, which the campaigns must find.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Mistake {
    #[default]
    None,
    /// Entries are acknowledged before they are in the log.
    AcknowledgesEarly,
    /// The WAL is released up to the applied index instead of the checkpointed index.
    ReleasesApplied,
    /// Replay begins one entry late.
    SkipsAnEntry,
    /// Replay applies the last entry of the checkpoint again.
    RepeatsAnEntry,
    /// A failed append is acknowledged.
    IgnoresFailure,
}

/// The WAL, with the history that the checks need.
pub(crate) struct MemberLog {
    wal: Wal,
    disk: Disk,
    mistake: Mistake,
    /// Every entry that was offered, by index.
    pub(crate) offered: BTreeMap<u64, Entry>,
    /// The fingerprint of the client-visible state after each batch, by its last index.
    pub(crate) seen: BTreeMap<u64, u32>,
}

impl Log for MemberLog {
    type Failure = Failure;

    fn append(&mut self, first: u64, entries: &[Entry]) -> Result<(), Failure> {
        let last = first + entries.len() as u64 - 1;
        self.disk.note(Note::Offered(last));
        if self.mistake == Mistake::AcknowledgesEarly {
            self.disk.note(Note::Acknowledged(last));
        }
        self.offered.extend((first..).zip(entries.iter().copied()));
        let entries: Vec<_> = (first..).zip(entries).map(|(index, entry)| encode(index, *entry)).collect();
        let appended = self.wal.append(&Batch { entries: &entries, hard_state: None });
        if self.mistake != Mistake::IgnoresFailure {
            appended?;
        }
        self.disk.note(Note::Acknowledged(last));
        if self.mistake == Mistake::ReleasesApplied {
            self.wal.release_before(first)?;
        }
        Ok(())
    }

    fn checkpointed(&mut self, index: u64) -> Result<(), Failure> {
        self.wal.release_before(index + 1)?;
        // Occasionally simulate an idle period, in which the WAL frees its spare resources.
        if index.is_multiple_of(3) {
            self.wal.trim_spares();
        }
        Ok(())
    }

    fn published(&mut self, view: &View) {
        let seen = visible(view).expect("what was just written can be read");
        self.seen.insert(view.applied().index, seen);
    }
}

fn encode(index: u64, entry: Entry) -> wal::Entry {
    let (kind, number) = match entry {
        Entry::Write(seed, values) => (values as u8, seed),
        Entry::DeleteRange(seed) => (8, seed),
        Entry::Compact(revision) => (9, revision as u64),
    };
    wal::Entry { index, term: 1, kind, data: number.to_le_bytes().to_vec().into() }
}

fn decode(entry: &wal::Entry) -> Entry {
    let number = u64::from_le_bytes(entry.data[..].try_into().expect("eight bytes were appended"));
    match entry.kind {
        8 => Entry::DeleteRange(number),
        9 => Entry::Compact(number as i64),
        kind => Entry::Write(number, [Small, Mixed, Large, LongKeys][usize::from(kind)]),
    }
}

/// A checksum of everything that a client can see. It does not depend on the progress of compaction.
pub(crate) fn visible(view: &View) -> Result<u32, engine::Error> {
    let mut sum = 0;
    let mut add = |bytes: &[u8]| sum = crc32c::crc32c_append(sum, bytes);
    let compact = view.compact_revision();
    let revision = view.revision();
    add(&revision.to_le_bytes());
    add(&compact.to_le_bytes());
    for at in [0, i64::midpoint(compact.max(1), revision)] {
        let mut range = view.range(&KeyRange::all(), at);
        while let Some(item) = range.try_next()? {
            add(item.key);
            add(item.record()?);
            add(&item.head.sub.to_le_bytes());
        }
    }
    for change in view.changes(compact + 1) {
        let change = change?;
        add(&change.revision.sub.to_le_bytes());
        add(change.record);
    }
    for lease in [5, 6] {
        view.lease_keys(lease)?.iter().for_each(|key| add(key));
    }
    add(&view.hash_kv(0)?.hash.to_le_bytes());
    Ok(sum)
}

fn wal_options() -> wal::Options {
    wal::Options {
        segment_bytes: 16 << 10,
        upkeep: Maintenance::Inline,
        fill: Fill::Allocate,
        spares: 1,
        ..wal::Options::default()
    }
}

pub(crate) struct Member {
    pub(crate) runner: Runner<MemberLog>,
    pub(crate) last: u64,
    /// The number of disk changes made by opening an existing store. The WAL's preallocation is not counted.
    pub(crate) changes: usize,
}

/// Opens the store and the WAL, and replays the WAL. Creates both on an empty disk.
pub(crate) fn open(disk: &Disk, seed: u64, mistake: Mistake) -> Result<Member, Failure> {
    let store = Store::open(Arc::new(disk.database()), options())?;
    let checkpoint = store.applied().index;
    let changes = if checkpoint > 0 { disk.journal().iter().filter(|op| !op.is_sync()).count() } else { 0 };
    disk.configure(|disk| {
        disk.write_then_sync = true;
        disk.blocking_writes = true;
    });
    let dir = Path::new("/log");
    let io = Arc::new(disk.clone());
    let exists = wal::exists(dir, &*io).map_err(|e| Failure::Lost(format!("list: {e}")))?;
    let (wal, entries) = if exists {
        let (wal, recovered) = Wal::open(dir, io, wal_options())?;
        if recovered.start.index > checkpoint {
            let start = recovered.start.index;
            return Err(Failure::Lost(format!("the store has {checkpoint}, the log begins after {start}")));
        }
        (wal, recovered.entries)
    } else if checkpoint > 0 {
        return Err(Failure::Lost(format!("the store has {checkpoint}, and there is no log")));
    } else {
        let metadata = Metadata(b"member 1".to_vec().into());
        (Wal::create(dir, io, metadata, Start::default(), wal_options())?, Vec::new())
    };
    let last = wal.last_index();
    if last < checkpoint {
        return Err(Failure::Lost(format!("the store has {checkpoint}, the log ends with {last}")));
    }
    let offered = BTreeMap::new();
    let seen = BTreeMap::new();
    let log = MemberLog { wal, disk: disk.clone(), mistake, offered, seen };
    let mut runner = Runner::new(disk.clone(), store, log, seed);
    let skipped = match mistake {
        Mistake::SkipsAnEntry => checkpoint + 1,
        Mistake::RepeatsAnEntry => checkpoint.saturating_sub(1),
        _ => checkpoint,
    };
    let entries: Vec<_> = entries.iter().filter(|entry| entry.index > skipped).collect();
    for entry in entries {
        runner.replay(entry.index, decode(entry))?;
    }
    runner.publish_replayed()?;
    Ok(Member { runner, last, changes })
}
