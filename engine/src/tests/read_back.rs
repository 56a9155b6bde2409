//! The read-back of a file whose writes go through the page cache.

use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::{Arc, Mutex, OnceLock};

use harness::fake_disk::{Disk, DiskFile};

use crate::limits::PAGE_BYTES;
use crate::{Error, File, Map, Options, Store};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Call {
    Write,
    StartWriteBack,
    FinishWriteBack,
    Read,
    Sync,
}

struct Buffered {
    file: DiskFile,
    /// With their offsets and lengths.
    calls: Mutex<Vec<(Call, u64, u64)>>,
    /// The write with this number reaches only the page cache.
    lost_write: Option<usize>,
    /// Each such call fails for lack of space.
    failing: OnceLock<Call>,
}

impl Buffered {
    /// A store with `values` new values of 4,000 bytes.
    fn open(values: u32, lost_write: Option<usize>) -> (Store, Arc<Buffered>) {
        let disk = Disk::default();
        drop(Store::open(Arc::new(disk.database()), Options::default()).unwrap());
        let file = Arc::new(Buffered {
            file: disk.database(),
            calls: Mutex::default(),
            lost_write,
            failing: OnceLock::new(),
        });
        let mut store = Store::open(file.clone(), Options::default()).unwrap();
        let mut write = store.begin();
        for number in 0..values {
            write.put(&number.to_be_bytes(), &[number as u8; 4000], 0).unwrap();
        }
        write.finish().unwrap();
        store.publish();
        file.calls.lock().unwrap().clear();
        (store, file)
    }

    fn record(&self, call: Call, offset: u64, bytes: u64) -> io::Result<()> {
        self.calls.lock().unwrap().push((call, offset, bytes));
        if self.failing.get() == Some(&call) { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    fn ranges(&self, wanted: Call) -> Vec<(u64, u64)> {
        let calls = self.calls.lock().unwrap();
        calls.iter().filter(|(call, ..)| *call == wanted).map(|&(_, offset, bytes)| (offset, bytes)).collect()
    }
}

impl File for Buffered {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let is_lost = self.lost_write == Some(self.ranges(Call::Write).len());
        self.record(Call::Write, offset, bytes.len() as u64)?;
        if is_lost {
            self.file.mappable().write_all_at(bytes, offset)
        } else {
            self.file.write_at(offset, bytes)
        }
    }

    fn sync(&self) -> io::Result<()> {
        self.record(Call::Sync, 0, 0)?;
        self.file.sync()
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.file.set_len(bytes)
    }

    fn map(&self, reserve: u64) -> io::Result<Map> {
        File::map(&self.file, reserve)
    }

    fn read_device_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        // The comparison of both meta pages is no read-back.
        if (offset, bytes.len()) != (0, 2 * PAGE_BYTES) {
            self.record(Call::Read, offset, bytes.len() as u64)?;
        }
        self.file.read_device_at(offset, bytes)
    }

    fn writes_directly(&self) -> bool {
        false
    }

    fn start_write_back(&self, offset: u64, bytes: u64) -> io::Result<()> {
        self.record(Call::StartWriteBack, offset, bytes)
    }

    fn finish_write_back(&self, offset: u64, bytes: u64) -> io::Result<()> {
        self.record(Call::FinishWriteBack, offset, bytes)
    }
}

fn write_extents(store: &mut Store) -> Result<(), Error> {
    let done = store.begin_extents(4 << 20).unwrap().run(&mut |_| ())?;
    store.end_extents(done)
}

#[test]
fn a_write_that_is_lost_below_the_page_cache_is_found() {
    for write in [Store::checkpoint_now, write_extents] {
        let (mut store, file) = Buffered::open(300, None);
        write(&mut store).unwrap();
        let writes = file.ranges(Call::Write).len();
        assert!(writes > 3, "{writes} writes");
        for lost in 0..writes {
            let (mut store, _) = Buffered::open(300, Some(lost));
            let error = write(&mut store).unwrap_err();
            assert!(error.to_string().contains("read back"), "write {lost}: {error}");
        }
    }
}

/// These calls take the error of a buffered write, so the next sync would succeed.
#[test]
fn a_failed_write_back_poisons_the_store() {
    for call in [Call::StartWriteBack, Call::FinishWriteBack, Call::Read] {
        let (mut store, file) = Buffered::open(300, None);
        store.write_settings_mut().reads_back = call == Call::Read;
        file.failing.set(call).unwrap();
        assert!(matches!(store.checkpoint_now(), Err(Error::Io { .. })), "{call:?}");
        assert!(matches!(store.begin().put(b"key", b"", 0), Err(Error::Poisoned)), "{call:?}");
    }
}

#[test]
fn each_chunk_is_read_once_while_the_next_one_is_written() {
    let (mut store, file) = Buffered::open(800, None);
    store.checkpoint_now().unwrap();
    assert_eq!(file.ranges(Call::Read), file.ranges(Call::Write));

    let mut calls = Vec::from_iter(file.calls.lock().unwrap().iter().map(|(call, ..)| *call));
    calls.retain(|call| *call != Call::Sync);
    let chunk = [Call::Write, Call::StartWriteBack];
    assert_eq!(calls[..8], [&chunk[..], &chunk, &[Call::Read], &chunk, &[Call::Read]].concat());
}

#[test]
fn without_the_read_back_only_the_meta_page_is_read() {
    let (mut store, file) = Buffered::open(800, None);
    store.write_settings_mut().reads_back = false;
    store.checkpoint_now().unwrap();
    let mut writes = file.ranges(Call::Write);
    let meta_page = writes.pop().unwrap();
    assert_eq!(file.ranges(Call::Read), [meta_page]);
    assert_eq!(file.ranges(Call::FinishWriteBack), writes);
}

#[test]
fn the_length_of_the_chunks_suits_the_write() {
    for (values, has_long_chunks, expected) in
        [(150, true, 32 << 10), (1100, false, 256 << 10), (1100, true, 2 << 20)]
    {
        let (mut store, file) = Buffered::open(values, None);
        store.write_settings_mut().has_long_chunks = has_long_chunks;
        write_extents(&mut store).unwrap();
        let chunks = file.ranges(Call::StartWriteBack);
        assert_eq!(chunks.iter().map(|(_, bytes)| *bytes).max(), Some(expected));
        let crosses_huge_page =
            |(offset, bytes): &(u64, u64)| offset >> 21 != (offset + bytes - PAGE_BYTES as u64) >> 21;
        assert!(!chunks.iter().any(crosses_huge_page), "{chunks:?}");
    }
}

#[test]
fn a_light_early_write_is_synced_in_small_chunks() {
    for (values, syncs_light_chunks, expected) in
        [(150, true, 1..=32 << 10), (150, false, 500 << 10..=1 << 20), (800, true, 3 << 20..=4 << 20)]
    {
        let (mut store, file) = Buffered::open(values, None);
        store.write_settings_mut().syncs_light_chunks = syncs_light_chunks;
        write_extents(&mut store).unwrap();

        let mut unsynced = 0;
        let mut most = 0;
        for (call, _, bytes) in file.calls.lock().unwrap().iter() {
            match call {
                Call::Write => unsynced += bytes,
                Call::Sync => most = most.max(std::mem::take(&mut unsynced)),
                _ => {}
            }
        }
        assert!(expected.contains(&most) && unsynced == 0, "{most} and {unsynced} bytes");
    }
}
