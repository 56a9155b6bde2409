//! A write that the disk has no room for is refused, and the store can then free its space. `model/large_writes` tries
//! many more such writes.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use graven::{Batch, Error, LeaseId, Options, Retention, Store};
use harness::fake_disk::FailingFile;
use harness::test_support::{incompressible, memory_dir, wait_until};
use tempfile::TempDir;

use crate::setup::{Clock, stored_keys};

const MIB: usize = 1 << 20;
const KEYS: u64 = 5000;
const TTL: Duration = Duration::from_secs(1_000_000);
/// With the first limit the large writes are exclusive, and with the second they go through the log.
const MEMORY_LIMITS: [usize; 2] = [4 * MIB, 1024 * MIB];

/// The deletion of its keys takes more than its reserve. They all have the lease.
struct NearlyFull {
    store: Store,
    lease: LeaseId,
    revision: i64,
    options: Options,
    file: Arc<FailingFile>,
    dir: TempDir,
}

impl NearlyFull {
    /// The store has not yet failed to grow.
    fn new(memory_bytes: usize, left_bytes: usize) -> NearlyFull {
        NearlyFull::with(Options::new().memory_bytes(memory_bytes), left_bytes, |_| ())
    }

    /// `prepare` runs before the disk is full.
    fn with(options: Options, left_bytes: usize, prepare: impl FnOnce(&Store)) -> NearlyFull {
        let dir = memory_dir();
        let file = Arc::new(FailingFile::open(&dir.path().join("db")));
        let options = options.member_options(|member| member.database = Some(file.clone()));
        let store = options.open(dir.path().join("store")).unwrap();
        let lease = store.grant_lease(TTL).unwrap();
        let put_keys = |txn: &mut graven::Transaction| {
            (0..KEYS).try_for_each(|_| txn.put_with_lease(incompressible(1000), "", lease))
        };
        store.transaction(put_keys).unwrap();
        prepare(&store);
        store.defragment().unwrap();
        file.max_bytes.store(store.database_bytes().unwrap() + left_bytes as u64, Ordering::SeqCst);
        NearlyFull { revision: store.revision().unwrap(), store, lease, options, file, dir }
    }

    /// Opens the store when twice the TTL has passed.
    fn reopen_after_expiry(self) -> NearlyFull {
        self.store.close().unwrap();
        let options = self.options.clone().member_options(|member| {
            let boot_clock = Arc::clone(&member.boot_clock);
            member.boot_clock = Arc::new(move || boot_clock() + 2 * TTL);
        });
        let store = options.open(self.dir.path().join("store")).unwrap();
        NearlyFull { store, ..self }
    }

    /// The steps of LIBRARY.md.
    fn assert_is_unchanged_and_can_free_space(&self) {
        let store = &self.store;
        assert_eq!(store.revision(), Ok(self.revision));
        assert_eq!(stored_keys(store), KEYS);
        self.assert_can_free_space();
    }

    fn assert_can_free_space(&self) {
        let store = &self.store;
        while let Err(error) = store.clear_range(..) {
            let revision = store.revision().unwrap();
            assert!(matches!(error, Error::Rejected { .. }), "{error}");
            assert!(store.oldest_revision().unwrap() < revision, "a compaction has not helped: {error}");
            store.compact(revision).unwrap();
        }
        store.compact(store.revision().unwrap()).unwrap();
        store.defragment().unwrap();
        wait_until("a put succeeds", || store.put("small", "value").is_ok());
    }
}

#[test]
fn a_put_does_not_hide_a_large_deletion() {
    for memory_bytes in MEMORY_LIMITS {
        let full = NearlyFull::new(memory_bytes, 0);
        let written = full.store.write(Batch::new().delete_range(..).put("version", "2"));
        assert!(matches!(written, Err(Error::NoSpace { .. })), "{memory_bytes}: {written:?}");
        full.assert_is_unchanged_and_can_free_space();
    }
}

#[test]
fn a_value_that_exceeds_the_rest_of_the_disk_is_refused() {
    for memory_bytes in MEMORY_LIMITS {
        let full = NearlyFull::new(memory_bytes, 2 * MIB);
        let written = full.store.put("file", incompressible(12 * MIB));
        assert!(matches!(written, Err(Error::NoSpace { .. })), "{memory_bytes}: {written:?}");
        let refusal = written.unwrap_err().to_string();
        assert!(refusal.contains("disk is too full") && refusal.contains("Store::clear_range"), "{refusal}");
        full.assert_is_unchanged_and_can_free_space();
    }
}

#[test]
fn a_value_that_fits_into_the_rest_of_the_disk_is_written() {
    for memory_bytes in MEMORY_LIMITS {
        let store = &NearlyFull::new(memory_bytes, 10 * MIB).store;
        store.put("file", incompressible(6 * MIB)).unwrap();
        store.member().checkpoint().unwrap();
    }
}

#[test]
fn a_lease_whose_deletions_do_not_fit_ends_after_its_keys() {
    for memory_bytes in MEMORY_LIMITS {
        let full = NearlyFull::new(memory_bytes, 0);
        let refusal = full.store.revoke_lease(full.lease).unwrap_err().to_string();
        let advice = "a lease with 5000 keys at once; delete some of them, compact, and repeat";
        assert!(refusal.ends_with(advice), "{refusal}");
        full.assert_is_unchanged_and_can_free_space();
        full.store.revoke_lease(full.lease).unwrap();
    }
}

#[test]
fn a_store_opens_while_an_expired_lease_waits_for_room() {
    for memory_bytes in MEMORY_LIMITS {
        let clock = Clock::default();
        let options = clock.options().memory_bytes(memory_bytes).retention(Retention::All);
        let full = NearlyFull::with(options, 0, |_| ()).reopen_after_expiry();
        assert_eq!(full.store.member().leases(), [full.lease.get()]);
        assert_eq!((full.store.view().unwrap().count(..), full.store.leases()), (Ok(0), Ok(vec![])));
        full.assert_can_free_space();
        wait_until_no_lease(&full.store, &clock);
    }
}

#[test]
fn a_large_lease_expires_in_pieces_on_a_full_disk_and_frees_its_space() {
    for memory_bytes in MEMORY_LIMITS {
        let clock = Clock::default();
        let full = NearlyFull::with(clock.options().memory_bytes(memory_bytes), 0, |_| ());
        clock.advance(2 * TTL.as_secs());
        wait_until_no_lease(&full.store, &clock);
        wait_until("a put succeeds", || full.store.put("file", incompressible(MIB)).is_ok());
        assert_eq!(stored_keys(&full.store), 1);
    }
}

#[test]
fn many_small_expired_leases_take_their_turn_on_a_full_disk() {
    for memory_bytes in MEMORY_LIMITS {
        let clock = Clock::default();
        let options = clock.options().memory_bytes(memory_bytes).sync_writes(false).retention(Retention::All);
        let put_tokens = |store: &Store| {
            (0..2000).for_each(|_| _ = store.put_with_ttl(incompressible(600), "", TTL / 2).unwrap());
        };
        let full = NearlyFull::with(options, 0, put_tokens).reopen_after_expiry();
        assert_eq!(full.store.view().unwrap().count(..), Ok(0));
        // Closing lets the expiry go as far as it can.
        let full = full.reopen_after_expiry();
        assert!(stored_keys(&full.store) < KEYS + 2000);
        full.assert_can_free_space();
    }
}

#[test]
fn an_expired_lease_that_waits_for_room_delays_no_other_and_ends_when_it_has_room() {
    for memory_bytes in MEMORY_LIMITS {
        let clock = Clock::default();
        let put_token = |store: &Store| _ = store.put_with_ttl("token", "", 2 * TTL).unwrap();
        let options = clock.options().memory_bytes(memory_bytes).retention(Retention::All);
        let full = NearlyFull::with(options, 0, put_token);
        clock.advance(3 * TTL.as_secs());
        // The pieces of the large lease use up the room, so the token needs the space that a compaction frees.
        wait_until("the token expires", || {
            clock.advance(1);
            full.store.compact(full.store.revision().unwrap()).unwrap();
            full.store.member().leases().iter().all(|lease| *lease == full.lease.get())
        });
        assert_eq!(full.store.view().unwrap().count(..), Ok(0));

        full.file.max_bytes.store(u64::MAX, Ordering::SeqCst);
        wait_until_no_lease(&full.store, &clock);
        wait_until("its keys are gone", || stored_keys(&full.store) == 0);
    }
}

fn wait_until_no_lease(store: &Store, clock: &Clock) {
    wait_until("the revocation is repeated", || {
        clock.advance(1);
        store.member().leases().is_empty()
    });
}
