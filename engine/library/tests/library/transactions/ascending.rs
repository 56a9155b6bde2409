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

const BUFFER_BYTES: usize = 4 << 20;
/// More than half of the buffer, so that each put is a part of its own.
const VALUE_BYTES: usize = 3 << 20;

/// A transaction whose first part, the keys 1 and 2, is in the tree.
pub(crate) struct Load {
    pub(crate) txn: Transaction,
    pub(crate) store: Store,
    pub(crate) file: Arc<FailingFile>,
    _dir: TempDir,
}

impl Load {
    pub(crate) fn begin() -> Load {
        let (dir, store) = new_store(&small());
        store.close().unwrap();
        let file = Arc::new(FailingFile::open(&files::database(dir.path())));
        let options = small().spill_bytes(BUFFER_BYTES);
        let store = options.member_options(|member| member.database = Some(file.clone())).open(&dir).unwrap();
        let mut txn = store.begin_exclusive().unwrap();
        put(&mut txn, 1).unwrap();
        put(&mut txn, 2).unwrap();
        Load { txn, store, file, _dir: dir }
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
        // Each write to the database waits for this lock.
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
    assert!((1..=3).all(|key| load.store.get([key]) == Ok(Some(value(key)))));
}

#[test]
fn a_full_disk_fails_a_later_put_and_the_commit() {
    let mut load = Load::begin();
    load.file.max_bytes.store(0, Ordering::SeqCst);
    let filled = (3..100).try_for_each(|key| put(&mut load.txn, key));
    assert!(matches!(filled, Err(Error::NoSpace { .. })), "{filled:?}");

    load.file.max_bytes.store(u64::MAX, Ordering::SeqCst);
    assert_eq!(load.txn.commit().map(drop), filled);
    assert_eq!(load.store.view().unwrap().count(..), Ok(0));
}

#[test]
fn the_commit_returns_the_error_of_the_last_part() {
    let mut load = Load::begin();
    load.file.readable_bytes.store(0, Ordering::SeqCst);
    put(&mut load.txn, 3).unwrap();
    let committed = load.txn.commit();
    assert!(matches!(committed, Err(Error::Io { .. })), "{committed:?}");
}
