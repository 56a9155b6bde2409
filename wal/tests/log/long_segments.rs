//! Batches that exceed the configured segment length.

use harness::fake_disk::{Disk, Fault, Image, SECTOR};
use harness::test_size::sized;
use wal::{Entry, Error, Wal};

use crate::support::{append, create, entry, open, options};

const SEGMENT: u64 = 16 << 10;

/// Two of them need longer segments.
fn entries() -> Vec<Entry> {
    (1..).zip([100, 50_000, 100, 9000, 70_000, 100]).map(|(index, bytes)| entry(index, 1, bytes)).collect()
}

fn create_extensible(disk: &Disk) -> Wal {
    let mut wal = create(disk, &options(SEGMENT)).unwrap();
    wal.allow_longer_segments();
    wal
}

/// Returns how many entries were acknowledged.
fn append_until_error(wal: &mut Wal, entries: &[Entry]) -> usize {
    entries.chunks(1).take_while(|entry| append(wal, entry).is_ok()).count()
}

#[test]
fn a_power_cut_at_any_operation_loses_no_acknowledged_entry() {
    let entries = entries();
    for operation in 0.. {
        let disk = Disk::new(Image::default());
        let mut wal = create_extensible(&disk);
        disk.stop_at(operation, Fault::Interrupted);
        let acknowledged = append_until_error(&mut wal, &entries);
        for seed in harness::test_size::seeds(0..sized(3, 12)) {
            let disk = disk.power_cut(seed);
            let (mut wal, recovered) = open(&disk, &options(SEGMENT)).unwrap();
            let kept = recovered.entries.len();
            assert!(kept >= acknowledged && recovered.entries == entries[..kept], "{operation}, seed {seed}");
            wal.allow_longer_segments();
            assert_eq!(append_until_error(&mut wal, &entries[kept..]), entries.len() - kept);
            drop(wal);
            assert_eq!(open(&disk, &options(SEGMENT)).unwrap().1.entries, entries);
        }
        if disk.failed().is_none() {
            return assert_eq!(acknowledged, entries.len());
        }
    }
}

#[test]
fn reserved_space_can_be_used_on_a_full_disk() {
    let disk = Disk::default();
    let mut wal = create_extensible(&disk);
    wal.reserve(51_000).unwrap();
    disk.configure(|disk| disk.full = true);
    let headroom = wal.headroom();
    assert!(matches!(wal.reserve(71_000), Err(Error::NoSegment { .. })));
    assert_eq!(wal.headroom(), headroom, "the next segment is kept");
    assert_eq!(append_until_error(&mut wal, &entries()[..3]), 3);
    assert!(matches!(wal.reserve(2 << 30), Err(Error::TooLarge { .. })));
}

/// The frame that proves that the header was durable lies beyond the configured segment length.
#[test]
fn the_lost_header_of_a_long_segment_is_corruption() {
    let disk = Disk::default();
    let mut wal = create_extensible(&disk);
    wal.reserve(60_000).unwrap();
    disk.configure(|disk| disk.full = true);
    assert_eq!(append_until_error(&mut wal, &entries()[..3]), 3);
    drop(wal);
    let name = "0000000000000002.wal";
    let mut bytes = disk.bytes(name);
    bytes[..SECTOR].fill(0);
    disk.put_file(name, bytes);
    let error = open(&disk, &options(SEGMENT)).map(drop).unwrap_err();
    assert!(error.to_string().contains("the header of segment 2"), "{error}");
}
