//! Ascending puts that are in the tree before their commit.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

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

/// The first 64 KiB have records. The rest is loaded directly, except the large value and the key with a lease.
#[test]
fn any_call_after_a_direct_load_keeps_all_its_puts() {
    const KEYS: u32 = 3000;
    let key = |number: u32| format!("row/{number:05}");
    let value = |number: u32| format!("{number:05}").repeat(if number == 2000 { 10_000 } else { 100 });
    let calls: [fn(&mut Transaction) -> graven::Result<()>; 5] = [
        |_| Ok(()),
        |txn| txn.get("row/02500").map(|found| assert!(found.is_some())),
        |txn| txn.count(..).map(|count| assert_eq!(count, u64::from(KEYS) + 1)),
        |txn| txn.put("row/00000", "00000".repeat(100)),
        |txn| txn.delete("absent"),
    ];
    for (number, call) in calls.into_iter().enumerate() {
        let options = small().member_options(|member| {
            member.buffer_bytes = Some(16 << 10);
            member.max_held_bytes = 64 << 10;
            member.base_shape = engine::BaseShape::TINY;
        });
        let (_dir, store) = new_store(&options);
        let earlier = store.put("row/01500 between", "earlier").unwrap();
        store.put_with_ttl(key(1800), "leased", Duration::from_secs(10_000)).unwrap();

        let mut txn = store.begin_exclusive().unwrap();
        (0..KEYS).for_each(|number| txn.put(key(number), value(number)).unwrap());
        call(&mut txn).unwrap();
        let revision = txn.commit().unwrap();
        // A direct load that is committed ends the history.
        assert!(number > 0 || store.oldest_revision() == Ok(revision));

        let view = store.view().unwrap();
        assert_eq!(view.count(..), Ok(u64::from(KEYS) + 1));
        (0..KEYS)
            .for_each(|number| assert_eq!(view.get(key(number)), Ok(Some(value(number).as_bytes().into()))));
        assert_eq!(view.entry("row/01500 between").unwrap().unwrap().mod_revision, earlier);
    }
}

/// The small put waits for a segment of the base, so its record follows that of the large one.
#[test]
fn the_puts_at_the_start_of_a_direct_load_are_read_and_replaced() {
    let options = small().member_options(|member| {
        member.buffer_bytes = Some(0);
        member.max_held_bytes = 1;
    });
    let (_dir, store) = new_store(&options);
    let mut txn = store.begin_exclusive().unwrap();
    for (key, bytes) in [("a", 10), ("b", 10), ("c", 100_000), ("d", 10)] {
        txn.put(key, vec![1; bytes]).unwrap();
    }
    assert_eq!(Vec::from_iter(txn.keys(..).map(Result::unwrap)), [b"a", b"b", b"c", b"d"]);
    txn.put("b", "replaced").unwrap();
    txn.commit().unwrap();
    assert_eq!(store.get("b").unwrap().unwrap(), b"replaced");
}
