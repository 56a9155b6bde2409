//! With read-ahead, maintenance slices only visit pages that were read before, so they do not wait for the device.

use std::cell::Cell;
use std::sync::Arc;

use engine::{CompactError, Defragment, File, Options, ReadAhead, Store};

use super::memory_file;

const OPTIONS: Options = Options { reserve_bytes: 64 << 20, grow_bytes: 16 << 10 };

thread_local! {
    static VERIFIED: Cell<u64> = const { Cell::new(0) };
}

/// Called when this thread is the first to verify a page or a run since the file was opened.
pub(crate) fn on_first_verification() {
    VERIFIED.set(VERIFIED.get() + 1);
}

/// The number of pages and runs that this thread is the first to verify during `action`.
pub(crate) fn verifying(action: impl FnOnce()) -> u64 {
    let before = VERIFIED.get();
    action();
    VERIFIED.get() - before
}

fn key(number: u64) -> Vec<u8> {
    format!("/registry/pods/{number:05}").into_bytes()
}

fn checkpoint(store: &mut Store) {
    if let Some(checkpoint) = store.begin_checkpoint() {
        store.end_checkpoint(checkpoint.run(&mut |_| ()).unwrap()).unwrap();
        store.publish();
    }
}

/// Checkpoints a history of a few megabytes, most of which is obsolete.
fn history(file: &Arc<dyn File>) -> i64 {
    let mut store = Store::open(Arc::clone(file), OPTIONS).unwrap();
    for round in 0..6u64 {
        for number in 0..600 {
            let mut write = store.begin();
            if round > 0 && (number + round) % 5 == 0 {
                write.delete(&key(number)).unwrap();
            } else {
                write.put(&key(number), &vec![round as u8; (number * 7 % 900) as usize], 0).unwrap();
            }
            write.finish().unwrap();
        }
        store.publish();
        checkpoint(&mut store);
    }
    store.revision()
}

/// Runs each kind of slice on a newly opened file, in which no page is verified yet.
struct Run {
    file: Arc<dyn File>,
    store: Store,
    read_ahead: bool,
    /// Pages that the slices were the first to verify.
    verified: u64,
    slices: u64,
}

impl Run {
    fn open(file: Arc<dyn File>, read_ahead: bool) -> Run {
        let store = Store::open(Arc::clone(&file), OPTIONS).unwrap();
        let mut run = Run { file, store, read_ahead, verified: 0, slices: 0 };
        run.begin();
        run
    }

    fn begin(&mut self) {
        if self.read_ahead {
            self.store.require_read_ahead();
        }
    }

    fn reopen(&mut self) {
        self.store.publish();
        checkpoint(&mut self.store);
        self.store = Store::open(Arc::clone(&self.file), OPTIONS).unwrap();
        self.begin();
    }

    fn slice<T>(&mut self, slice: impl FnOnce(&mut Store) -> T) -> T {
        let before = VERIFIED.get();
        let result = slice(&mut self.store);
        self.verified += VERIFIED.get() - before;
        self.slices += 1;
        self.store.publish();
        result
    }

    /// Reads a little ahead on another thread, like the server.
    fn read(&mut self, ahead: Option<ReadAhead>) {
        let Some(ahead) = ahead else { return };
        let reader = self.store.reader();
        let read = std::thread::spawn(move || ahead.read(&reader.view(), 40_000).unwrap());
        self.store.finish_read_ahead(read.join().unwrap());
    }

    fn compact(&mut self, revision: i64) -> Result<(), CompactError> {
        self.store.compact(revision)?;
        self.store.publish();
        assert_eq!(self.store.compaction_awaits_read_ahead(), self.read_ahead);
        loop {
            let ahead = self.store.compaction_read_ahead();
            self.read(ahead);
            if self.slice(|store| store.compact_slice(50).unwrap()).done {
                return Ok(());
            }
        }
    }

    fn repack(&mut self) {
        assert_eq!(self.store.repack_awaits_read_ahead(), self.read_ahead);
        loop {
            let ahead = self.store.repack_read_ahead(5);
            self.read(ahead);
            if self.slice(|store| store.repack_slice(5, 30_000).unwrap()).done {
                return;
            }
        }
    }

    fn defragment(&mut self) {
        self.store.defragment_begin();
        for _ in 0..10_000 {
            let ahead = self.store.defragment_read_ahead();
            self.read(ahead);
            match self.slice(|store| store.defragment_slice(20).unwrap()) {
                Defragment::More => {}
                Defragment::NeedsCheckpoint => checkpoint(&mut self.store),
                Defragment::Done => return,
            }
        }
        panic!("defragmenting does not end");
    }
}

/// Returns the pages verified by slices, the number of slices, and the store's final hash and live bytes.
fn run(read_ahead: bool) -> (u64, u64, (u32, u64)) {
    let file: Arc<dyn File> = Arc::new(memory_file());
    let revision = history(&file);
    let mut run = Run::open(file, read_ahead);
    run.compact(revision - 900).unwrap();
    run.compact(revision).unwrap();
    run.reopen();
    run.repack();
    // Freed pages become reusable after two checkpoints.
    run.reopen();
    run.reopen();
    run.defragment();
    let view = run.store.reader().view();
    assert_eq!(view.audit().unwrap(), Vec::<String>::new());
    let sizes = run.store.sizes();
    println!("read-ahead {read_ahead}: {} verified in {} slices, {sizes:?}", run.verified, run.slices);
    (run.verified, run.slices, (view.hash_all().unwrap(), sizes.live_bytes))
}

#[test]
fn slices_visit_only_pages_that_were_read_ahead() {
    let (cold, _, same) = run(false);
    let (read_ahead, slices, found) = run(true);
    assert_eq!(found.0, same.0, "the store's contents do not depend on it");
    assert!(found.1.abs_diff(same.1) < same.1 / 10, "nor does its size: {} and {}", found.1, same.1);
    assert!(cold > 50, "pages verified without read-ahead: {cold}");
    assert!(slices > 50, "{slices}");
    // A page merge reads a sibling that was not read ahead.
    assert!(read_ahead * 20 < cold, "{read_ahead} pages verified with read-ahead, {cold} without");
}

#[test]
fn a_slice_waits_for_read_ahead() {
    let file: Arc<dyn File> = Arc::new(memory_file());
    let revision = history(&file);
    let mut run = Run::open(file, true);
    run.store.compact(revision).unwrap();
    run.store.publish();
    let slice = run.slice(|store| store.compact_slice(1000).unwrap());
    assert_eq!((slice.removed, slice.done, run.verified), (0, false, 0));
    // Read-ahead for the previous compaction does not count for this one.
    let stale = run.store.compaction_read_ahead().unwrap().read(&run.store.reader().view(), 1 << 20).unwrap();
    let mut write = run.store.begin();
    write.put(b"new", b"", 0).unwrap();
    write.finish().unwrap();
    run.store.publish();
    run.store.compact(revision + 1).unwrap();
    run.store.finish_read_ahead(stale);
    assert!(run.store.compaction_awaits_read_ahead());
}

mod long {
    use super::*;

    /// An earlier compaction has dropped a few records of every extent. The changes leave some extents sparse.
    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn a_compaction_and_its_hash_cost_no_more_in_a_larger_store() {
        let put = |store: &mut Store, numbers: &mut dyn Iterator<Item = u64>| {
            for number in numbers {
                let mut write = store.begin();
                write.put(&key(number), &[7; 2000], 0).unwrap();
                write.finish().unwrap();
            }
            store.publish();
        };
        let cost = |keys: u64| {
            let mut run = Run::open(Arc::new(memory_file()), true);
            put(&mut run.store, &mut (0..keys).chain((0..keys).step_by(8)));
            run.compact(run.store.revision()).unwrap();
            put(&mut run.store, &mut (0..200).filter(|number| number % 8 > 1));
            run.reopen();
            let view = run.store.reader().view();
            let mut slices = 0;
            let dropped_before = view.contents().dropped_bytes();
            let pages = verifying(|| {
                let mut walk = view.contents().hash_begin_changes(view.revision()).unwrap();
                view.hash_slice(&mut walk, usize::MAX).unwrap();
                run.store.compact(view.revision()).unwrap();
                while run.store.compaction_pending() {
                    if let Some(ahead) = run.store.compaction_read_ahead() {
                        run.store.finish_read_ahead(ahead.read(&run.store.reader().view(), 40_000).unwrap());
                    }
                    slices += u64::from(run.store.compaction_is_repacking());
                    run.slice(|store| store.compact_slice(1).unwrap());
                }
            });
            assert!(run.store.contents().dropped_bytes() < dropped_before, "the sparse extents are repacked");
            (pages, slices)
        };
        let small = cost(400);
        let large = cost(4000);
        assert!(large.0 <= small.0 + 8 && large.1 <= small.1 + 2, "pages and slices: {small:?}, {large:?}");
    }
}
