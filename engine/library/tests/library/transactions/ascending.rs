//! Ascending puts that are in the tree before their commit.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;

use graven::{Error, Store, Transaction};
use harness::fake_disk::FailingFile;
use rand::{Rng as _, SeedableRng as _};
use tempfile::TempDir;

use crate::setup::{new_store, small};

const BUFFER_BYTES: usize = 8 << 20;
const VALUE_BYTES: usize = 3 << 20;

/// A transaction whose first part, the keys 0 to 2, is in the tree.
pub(crate) struct Load {
    pub(crate) txn: Transaction,
    pub(crate) store: Store,
    file: Arc<FailingFile>,
    dir: TempDir,
}

impl Load {
    pub(crate) fn begin() -> Load {
        let (dir, store) = new_store(&small());
        store.close().unwrap();
        let file = Arc::new(FailingFile::open(&base::files::database(dir.path())));
        let options = small().member_options(|member| member.buffer_bytes = Some(BUFFER_BYTES));
        let store = options.member_options(|member| member.database = Some(file.clone())).open(&dir).unwrap();
        let mut txn = store.begin_exclusive().unwrap();
        (0..3).for_each(|key| put(&mut txn, key).unwrap());
        Load { txn, store, file, dir }
    }
}

fn put(txn: &mut Transaction, key: u8) -> graven::Result<()> {
    txn.put([key], value(key))
}

/// It does not compress.
fn value(key: u8) -> Vec<u8> {
    let mut value = vec![0; VALUE_BYTES];
    rand_chacha::ChaCha8Rng::seed_from_u64(key.into()).fill_bytes(&mut value);
    value
}

#[test]
fn a_full_disk_fails_a_put_and_all_later_calls() {
    let mut load = Load::begin();
    load.file.max_bytes.store(0, Ordering::SeqCst);
    let written = (3..100).try_for_each(|key| put(&mut load.txn, key));
    assert!(matches!(written, Err(Error::NoSpace { .. })));

    load.file.max_bytes.store(u64::MAX, Ordering::SeqCst);
    assert!(matches!(load.txn.get([0]), Err(Error::NoSpace { .. })));
    assert!(matches!(load.txn.commit(), Err(Error::NoSpace { .. })));
    assert_eq!(load.store.view().unwrap().count(..), Ok(0));
}

#[test]
fn closing_discards_the_applied_puts() {
    let Load { txn, store, file, dir } = Load::begin();
    thread::spawn(move || store.close()).join().unwrap().unwrap();
    assert_eq!(txn.commit(), Err(Error::Closed));
    drop(file);
    assert_eq!(small().open(&dir).unwrap().view().unwrap().count(..), Ok(0));
}
