//! The writes of each lane, as a function of the seed and the sequence number, so that `verify` can recompute them.

use std::collections::BTreeSet;

use bench::measure::{Error, Result};

use super::lane::SECTOR;

/// The maximum number of writes that a lane may be ahead of the witness.
pub(crate) const WINDOW: u64 = 32;
/// The number of segments that an append lane keeps.
pub(crate) const SEGMENTS: u64 = 3;
/// The number of files that a create lane keeps. It exceeds two windows, so that no file under verification is removed.
pub(crate) const FILES: u64 = 3 * WINDOW;
/// The number of files that a rename lane replaces in rotation.
pub(crate) const RENAMED_FILES: u64 = 4;
/// The maximum number of blocks before one explicit sync.
const MAX_RANGES: u64 = 4;
/// The minimum size at which each lane keeps some history.
pub(crate) const MIN_SIZE: u64 = 32 << 20;

/// How a lane writes to its files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pattern {
    /// Appends to segments, and removes old segments.
    Append,
    /// Overwrites blocks in a file of fixed size.
    InPlace,
    /// Writes and syncs a new file, then renames it over an old one.
    Rename,
    /// Creates new files and removes old ones.
    Create,
}

/// How a lane makes its writes durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sync {
    Fdatasync,
    Fsync,
    /// RWF_DSYNC through the page cache.
    Dsync,
    /// RWF_DSYNC and O_DIRECT.
    DirectDsync,
    /// RWF_DSYNC and O_DIRECT through io_uring.
    Ring,
}

impl Sync {
    const ALL: [Sync; 5] = [Sync::Fdatasync, Sync::Fsync, Sync::Dsync, Sync::DirectDsync, Sync::Ring];

    /// Also used in file names.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Sync::Fdatasync => "fdatasync",
            Sync::Fsync => "fsync",
            Sync::Dsync => "dsync",
            Sync::DirectDsync => "direct-dsync",
            Sync::Ring => "ring",
        }
    }

    /// The size of a write. For methods with an explicit sync, it is not a whole number of pages.
    fn block(self) -> u64 {
        match self {
            Sync::Fdatasync => 2560,
            Sync::Fsync => 6144,
            Sync::Dsync => 4096,
            Sync::DirectDsync => 8192,
            Sync::Ring => 8192,
        }
    }

    /// Whether a separate sync call follows the writes.
    pub(crate) fn has_explicit_sync(self) -> bool {
        matches!(self, Sync::Fdatasync | Sync::Fsync)
    }
}

/// A sequence of writes, each durable before the next begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lane {
    pub(crate) number: u32,
    pub(crate) pattern: Pattern,
    pub(crate) sync: Sync,
    /// The size of a write in bytes.
    pub(crate) block: u64,
    pub(crate) blocks: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BlockRange {
    pub(crate) file: u64,
    pub(crate) offset: u64,
    pub(crate) length: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    pub(crate) seed: u64,
    /// The maximum total size of the files in bytes.
    pub(crate) size: u64,
    pub(crate) lanes: Vec<Lane>,
}

impl Plan {
    pub(crate) fn new(seed: u64, size: u64) -> Result<Plan> {
        if size < MIN_SIZE {
            return Err(Error::Usage(format!("--size is too small: give at least {} MiB", MIN_SIZE >> 20)));
        }
        let patterns = [Pattern::Append, Pattern::InPlace];
        let both = patterns.into_iter().flat_map(|pattern| Sync::ALL.map(|sync| (pattern, sync)));
        let all = both.chain([(Pattern::Rename, Sync::Fsync), (Pattern::Create, Sync::Fsync)]);
        let share = size / 12;
        let lanes = all.zip(0..).map(|((pattern, sync), number)| {
            let block = sync.block();
            let blocks = match pattern {
                // A segment must be longer than the window.
                Pattern::Append => (share / (SEGMENTS + 1) / block).clamp(2 * WINDOW, 4096),
                Pattern::InPlace => (share / block).clamp(8, 1024),
                Pattern::Rename | Pattern::Create => 1,
            };
            Lane { number, pattern, sync, block, blocks }
        });
        Ok(Plan { seed, size, lanes: lanes.collect() })
    }
}

impl Lane {
    pub(crate) fn name(&self) -> String {
        let pattern = match self.pattern {
            Pattern::Append => "append",
            Pattern::InPlace => "in-place",
            Pattern::Rename => "rename",
            Pattern::Create => "create",
        };
        format!("{pattern}-{}", self.sync.name())
    }

    pub(crate) fn file_name(&self, file: u64) -> String {
        format!("{}.{file:010}", self.name())
    }

    /// The temporary name of a file before its rename.
    pub(crate) fn next_name(&self) -> String {
        format!("{}.next", self.name())
    }

    pub(crate) fn file_of(&self, name: &str) -> Option<u64> {
        let digits = name.strip_prefix(&self.name())?.strip_prefix('.')?;
        digits.parse().ok().filter(|_| digits.len() == 10)
    }

    /// The ranges of write `sequence`, counted from 1. Sequence 0 is the whole initial file of an in-place lane.
    pub(crate) fn write(&self, seed: u64, sequence: u64) -> Vec<BlockRange> {
        let block = |file, slot: u64| BlockRange { file, offset: slot * self.block, length: self.block };
        match self.pattern {
            Pattern::InPlace if sequence == 0 => (0..self.blocks).map(|slot| block(0, slot)).collect(),
            _ if sequence == 0 => Vec::new(),
            Pattern::Append => vec![block((sequence - 1) / self.blocks, (sequence - 1) % self.blocks)],
            Pattern::InPlace => {
                let random = mix(seed ^ mix(u64::from(self.number) << 48 ^ sequence));
                let ranges = if self.sync.has_explicit_sync() { 1 + random % MAX_RANGES } else { 1 };
                let slots =
                    BTreeSet::from_iter((0..ranges).map(|range| mix(random ^ range << 32) % self.blocks));
                slots.into_iter().map(|slot| block(0, slot)).collect()
            }
            Pattern::Rename => vec![block(sequence % RENAMED_FILES, 0)],
            Pattern::Create => vec![block(sequence, 0)],
        }
    }

    /// The file whose removal is durable once this write is.
    pub(crate) fn removes(&self, sequence: u64) -> Option<u64> {
        match self.pattern {
            Pattern::Append if (sequence - 1).is_multiple_of(self.blocks) => {
                ((sequence - 1) / self.blocks).checked_sub(SEGMENTS)
            }
            Pattern::Create => sequence.checked_sub(FILES).filter(|file| *file > 0),
            _ => None,
        }
    }
}

/// The splitmix64 finalizer, a pseudorandom hash.
pub(crate) fn mix(number: u64) -> u64 {
    let mut z = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

const _: () = assert!(2560 % SECTOR == 0 && 6144 % SECTOR == 0);
const _: () = assert!(FILES > 2 * WINDOW);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_is_deterministic_and_within_its_size() {
        for size in [MIN_SIZE, 64 << 20, 1 << 30] {
            let plan = Plan::new(7, size).unwrap();
            assert_eq!(plan, Plan::new(7, size).unwrap());
            assert_eq!(plan.lanes.len(), 12);
            let mut used = 0;
            for lane in &plan.lanes {
                assert!(lane.pattern != Pattern::Append || lane.blocks > WINDOW + 1, "{lane:?}");
                let files = match lane.pattern {
                    Pattern::Append => SEGMENTS + 1,
                    Pattern::InPlace => 1,
                    Pattern::Rename => RENAMED_FILES + 1,
                    Pattern::Create => FILES + 1,
                };
                used += files * lane.blocks * lane.block;
                for sequence in 0..2000 {
                    for range in lane.write(plan.seed, sequence) {
                        assert!(range.offset + range.length <= lane.blocks * lane.block);
                        assert!(range.offset % SECTOR as u64 == 0 && range.length % SECTOR as u64 == 0);
                    }
                }
            }
            assert!(used <= size, "{used} of {size}");
        }
        assert!(Plan::new(7, MIN_SIZE - 1).is_err());
        let (a, b) = (Plan::new(1, MIN_SIZE).unwrap(), Plan::new(2, MIN_SIZE).unwrap());
        assert_ne!(a.lanes[5].write(a.seed, 9), b.lanes[5].write(b.seed, 9));
    }

    #[test]
    fn file_names_round_trip() {
        let plan = Plan::new(1, MIN_SIZE).unwrap();
        for lane in &plan.lanes {
            assert_eq!(lane.file_of(&lane.file_name(17)), Some(17));
            assert_eq!(lane.file_of(&lane.next_name()), None);
        }
        // Similar names do not match.
        assert_eq!(plan.lanes[0].file_of("append-fdatasync.17"), None);
        assert_eq!(plan.lanes[2].file_of("append-dsync-x.0000000017"), None);
    }

    #[test]
    fn removes_only_existing_files_and_bounds_their_number() {
        let plan = Plan::new(1, MIN_SIZE).unwrap();
        for lane in plan.lanes.iter().filter(|lane| matches!(lane.pattern, Pattern::Append | Pattern::Create))
        {
            let mut there = std::collections::BTreeSet::new();
            for sequence in 1..10_000 {
                let file = lane.write(plan.seed, sequence)[0].file;
                there.insert(file);
                if let Some(removed) = lane.removes(sequence) {
                    assert!(there.remove(&removed), "{} {sequence}: {removed}", lane.name());
                }
            }
            assert!(there.len() as u64 <= FILES);
        }
    }
}
