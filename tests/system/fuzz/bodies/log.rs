//! A WAL whose last frame has arbitrary contents but valid checksums.
//!
//! The format is documented in `wal/src/segment`. This file parses it independently.

use std::path::PathBuf;
use std::sync::{Arc, LazyLock, Mutex};

use wal::{Batch, Entry, HardState, Metadata, Options, OsIo, Position, SegmentContent, Wal};

const SECTOR: usize = 512;
const LANE: usize = 504;
const HEADER: usize = 72;
const TRAILER: usize = 4;

/// A WAL of one segment.
struct Base {
    dir: tempfile::TempDir,
    file: PathBuf,
    bytes: Vec<u8>,
    segment: u64,
    /// The position of the last frame, not counting the sector stamps.
    position: usize,
}

impl Base {
    fn make() -> Base {
        let dir = harness::test_support::memory_dir();
        let io = Arc::new(OsIo::new());
        let options = Options { segment_bytes: 64 << 10, ..Options::default() };
        let mut log = Wal::create(dir.path(), io.clone(), Metadata("m".into()), Position::default(), options)
            .expect("a log");
        for index in (1..40).step_by(3) {
            let entry = |index: u64| Entry { index, term: 1, kind: 0, data: vec![7; 50].into() };
            let entries = [index, index + 1, index + 2].map(entry);
            let hard_state = Some(HardState { term: 1, vote: 1, commit: index });
            log.append(&Batch { entries: &entries, hard_state }).expect("appended");
        }
        drop(log);
        let found = wal::inspect(dir.path(), io).expect("a log");
        let (file, segment, frames) = found
            .segments
            .into_iter()
            .find_map(|segment| match segment.content {
                SegmentContent::Frames { frames, .. } => Some((segment.file, segment.id, frames)),
                _ => None,
            })
            .expect("a segment");
        let offset = usize::try_from(frames.last().expect("a frame").offset).expect("a small file");
        let bytes = std::fs::read(&file).expect("the file");
        Base { dir, file, bytes, segment, position: offset / SECTOR * LANE + offset % SECTOR }
    }

    /// Edits the last frame, and recomputes its checksums for the length that it then declares.
    fn corrupt(&self, edits: &[u8]) -> Vec<u8> {
        let mut lanes: Vec<u8> =
            self.bytes.chunks(SECTOR).flat_map(|sector| &sector[..LANE]).copied().collect();
        let frame = &mut lanes[self.position..];
        for edit in edits.as_chunks::<3>().0 {
            let at = usize::from(u16::from_le_bytes([edit[0], edit[1]])) % 400;
            frame[at] = edit[2];
        }
        let seed = position_seed(self.segment, self.position as u64);
        let sum = |parts: &[&[u8]]| {
            let mut hasher = crc32fast::Hasher::new();
            parts.iter().for_each(|part| hasher.update(part));
            hasher.finalize().to_le_bytes()
        };
        let of_header = sum(&[&seed, &frame[..HEADER - 4]]);
        frame[HEADER - 4..HEADER].copy_from_slice(&of_header);
        let length = u32::from_le_bytes(frame[8..12].try_into().expect("four bytes")) as usize;
        let end = HEADER.saturating_add(length);
        if end.saturating_add(TRAILER) <= frame.len() {
            let of_frame = sum(&[&frame[..HEADER - 4], &frame[HEADER..end]]);
            frame[end..end + TRAILER].copy_from_slice(&of_frame);
        }
        let mut bytes = self.bytes.clone();
        for (sector, lane) in bytes.chunks_mut(SECTOR).zip(lanes.chunks(LANE)) {
            sector[..LANE].copy_from_slice(lane);
        }
        bytes
    }
}

/// The seed that ties a header's checksum to its position.
pub fn position_seed(segment: u64, position: u64) -> [u8; 8] {
    let mut x = segment.rotate_left(32).wrapping_mul(0x9e37_79b9_7f4a_7c15)
        ^ position.wrapping_mul(0xd1b5_4a32_d192_ed03);
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    ((x ^ (x >> 31)) | (0xff << 56)).to_le_bytes()
}

pub(super) fn edits() -> Vec<Vec<u8>> {
    // No edit; the length, entry count, first index and flags; the length of an entry.
    vec![vec![], vec![8, 0, 255, 12, 0, 255, 48, 0, 0, 5, 0, 2], vec![8, 0, 0, 96, 0, 255, 99, 0, 255]]
}

/// Each edit is three bytes: the offset in the frame (two bytes) and a value.
pub(super) fn frame(edits: &[u8]) {
    static BASE: LazyLock<Mutex<Base>> = LazyLock::new(|| Mutex::new(Base::make()));
    let base = BASE.lock().expect("no input runs after a panic");
    std::fs::write(&base.file, base.corrupt(edits)).expect("the write succeeds");
    let found = wal::inspect(base.dir.path(), Arc::new(OsIo::new())).expect("a temporary directory");
    if edits.len() < 3 {
        assert!(found.rest.verdict.is_ok(), "{:?}", found.rest.verdict);
    }
}
