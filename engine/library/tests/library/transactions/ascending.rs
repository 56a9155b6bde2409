//! Ascending puts that another thread applies while the transaction continues.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;

use fake_disk::FailingFile;
use graven::{Error, Store, Transaction};
use rand::{Rng as _, SeedableRng as _};
use tempfile::TempDir;
use test_support::wait_until;

use crate::setup::{new_store, small};

const BUFFER_BYTES: usize = 8 << 20;
/// Between a quarter and half of the buffer, so that the thread gets each put as a part of its own.
const VALUE_BYTES: usize = 3 << 20;

/// A transaction whose first part, the keys 0 to 2, is in the tree.
pub(crate) struct Load {
    pub(crate) txn: Transaction,
    pub(crate) store: Store,
    pub(crate) file: Arc<FailingFile>,
    dir: TempDir,
}

impl Load {
    pub(crate) fn begin() -> Load {
        let (dir, store) = new_store(&small());
        store.close().unwrap();
        let file = Arc::new(FailingFile::open(&files::database(dir.path())));
        let options = small().buffer_bytes(BUFFER_BYTES);
        let store = options.member_options(|member| member.database = Some(file.clone())).open(&dir).unwrap();
        let mut txn = store.begin_exclusive().unwrap();
        (0..3).for_each(|key| put(&mut txn, key).unwrap());
        Load { txn, store, file, dir }
    }
}

pub(crate) fn put(txn: &mut Transaction, key: u8) -> graven::Result<()> {
    txn.put([key], value(key))
}

/// It does not compress.
fn value(key: u8) -> Vec<u8> {
    let mut value = vec![0; VALUE_BYTES];
    rand_chacha::ChaCha8Rng::seed_from_u64(key.into()).fill_bytes(&mut value);
    value
}

#[test]
fn a_put_returns_while_its_part_is_written() {
    let mut load = Load::begin();
    let earlier_writes = thread::scope(|scope| {
        // The read-back of each write to the database waits for this lock.
        let writes = load.file.load_hints.lock().unwrap();
        let putting = scope.spawn(|| put(&mut load.txn, 3));
        wait_until("the put returns", || putting.is_finished());
        putting.join().unwrap().unwrap();
        writes.len()
    });

    drop(load.txn);
    assert!(load.file.load_hints.lock().unwrap().len() > earlier_writes, "the part has written nothing");
    assert_eq!(load.store.view().unwrap().count(..), Ok(0));
    assert_eq!(load.store.put("after", ""), Ok(2));
}

#[test]
fn a_read_and_the_commit_wait_for_the_last_part() {
    let mut load = Load::begin();
    put(&mut load.txn, 3).unwrap();
    assert!(load.txn.get([3]) == Ok(Some(value(3))));

    let mut load = Load::begin();
    put(&mut load.txn, 3).unwrap();
    assert_eq!(load.txn.commit(), Ok(2));
    assert!((0..=3).all(|key| load.store.get([key]) == Ok(Some(value(key)))));
}

#[test]
fn a_full_disk_fails_the_next_call_and_the_commit() {
    let on_full_disk = || {
        let load = Load::begin();
        load.file.max_bytes.store(0, Ordering::SeqCst);
        load
    };
    let assert_no_commit = |load: Load| {
        load.file.max_bytes.store(u64::MAX, Ordering::SeqCst);
        assert!(matches!(load.txn.commit(), Err(Error::NoSpace { .. })));
        assert_eq!(load.store.view().unwrap().count(..), Ok(0));
    };

    let mut load = on_full_disk();
    let rejected_key = (3..100).find(|key| put(&mut load.txn, *key).is_err()).unwrap();
    assert_no_commit(load);

    // The part before that put has failed. Now a read gets its error.
    let mut load = on_full_disk();
    (3..rejected_key).for_each(|key| put(&mut load.txn, key).unwrap());
    assert!(matches!(load.txn.get([0]), Err(Error::NoSpace { .. })));
    assert_no_commit(load);
}

#[test]
fn closing_during_a_part_discards_the_transaction() {
    let Load { mut txn, store, file, dir } = Load::begin();
    let writes = file.load_hints.lock().unwrap();
    put(&mut txn, 3).unwrap();
    let closed = store.clone();
    let closing = thread::spawn(move || closed.close());
    wait_until("the store is closing", || store.revision() == Err(Error::Closed));
    drop(writes);

    closing.join().unwrap().unwrap();
    assert_eq!(txn.commit(), Err(Error::Closed));
    drop((store, file));
    assert_eq!(small().open(&dir).unwrap().view().unwrap().count(..), Ok(0));
}
