//! With read-ahead, the slices of a defragmentation only visit pages that were read before, so they do not wait for the device.

use std::cell::Cell;
use std::sync::Arc;

use engine::{BaseShape, Defragment, File, Options, ReadAhead, Store};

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

/// Checkpoints a history of a few megabytes, and frees most of it.
fn history(file: &Arc<dyn File>) {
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
    store.set_base_shape(BaseShape::TINY);
    store.compact(store.revision()).unwrap();
    while !store.compact_slice(50).unwrap().done {}
    store.checkpoint_now().unwrap();
}

/// Runs slices on a newly opened file, in which no page is verified yet.
struct Run {
    store: Store,
    /// Pages that the slices were the first to verify.
    verified: u64,
    slices: u64,
}

impl Run {
    fn open(file: Arc<dyn File>, read_ahead: bool) -> Run {
        let mut store = Store::open(file, OPTIONS).unwrap();
        if read_ahead {
            store.require_read_ahead();
        }
        Run { store, verified: 0, slices: 0 }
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
    history(&file);
    let mut run = Run::open(file, read_ahead);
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
    assert!(cold > 20, "pages verified without read-ahead: {cold}");
    assert!(slices > 10, "{slices}");
    // A page merge reads a sibling that was not read ahead.
    assert!(read_ahead * 20 < cold, "{read_ahead} pages verified with read-ahead, {cold} without");
}

#[test]
fn a_slice_waits_for_read_ahead() {
    let file: Arc<dyn File> = Arc::new(memory_file());
    history(&file);
    let mut run = Run::open(file, true);
    run.store.defragment_begin();
    while run.store.defragment_read_ahead().is_none() {
        assert_ne!(run.store.defragment_slice(20).unwrap(), Defragment::Done);
    }
    assert_eq!(run.slice(|store| store.defragment_slice(1000).unwrap()), Defragment::More);
    assert_eq!(run.verified, 0);

    // Read-ahead for a replaced store does not count for this one.
    let stale = run.store.defragment_read_ahead().unwrap().read(&run.store.reader().view(), 1 << 20).unwrap();
    let other: Arc<dyn File> = Arc::new(memory_file());
    history(&other);
    run.store.install(Run::open(other, true).store);
    run.store.defragment_begin();
    while run.store.defragment_read_ahead().is_none() {
        assert_ne!(run.store.defragment_slice(20).unwrap(), Defragment::Done);
    }
    run.store.finish_read_ahead(stale);
    assert!(run.store.working.tree.defragment_awaits_read_ahead());
}
