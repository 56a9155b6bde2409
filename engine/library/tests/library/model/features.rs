//! What happens to the store during one run of the model, which the seed chooses.
//!
//! A new feature is a field of [`Features`], and a line in `open` or a step. Options are in `settings.rs`.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::{self, JoinHandle};

use base::thresholds::inherited;
use graven::{Error, Options, Store};
use harness::fake_disk::FailingFile;
use harness::test_support::wait_until;
use rand::seq::IteratorRandom as _;
use rand::{Rng as _, RngExt as _};
use rand_chacha::ChaCha8Rng;

use super::naive::Write;
use super::settings::Settings;
use super::transactions::try_write_to;
use super::{TTL, Test};
use crate::setup::{Clock, with_small_segments};

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Features {
    pub(super) is_restored: bool,
    /// The library has no quota, so this is its only limit on size.
    pub(super) fills_disk: bool,
    pub(super) expires_leases: bool,
    pub(super) defragments_meanwhile: bool,
    pub(super) uses_keyspace: bool,
    /// Longer segments take most of the time of a write that bypasses the log.
    pub(super) has_long_segments: bool,
    /// Whether it has loads and clearings.
    pub(super) splits_writes: bool,
    /// So low that most exclusive transactions and closures write sorted files.
    pub(super) buffer_bytes: Option<usize>,
}

/// What the steps of a run control besides the store.
#[derive(Default)]
pub(super) struct Environment {
    pub(super) features: Features,
    pub(super) settings: Settings,
    /// For a store that checks what the writer has written.
    pub(super) read_only: Option<Options>,
    clock: Clock,
    /// The store then writes entries of its own, with the remaining time of its leases.
    pub(super) has_advanced_clock: bool,
    file: Option<Arc<FailingFile>>,
    defragmentation: Option<JoinHandle<graven::Result<()>>>,
}

impl Features {
    pub(super) fn random(rng: &mut ChaCha8Rng, run: usize) -> Features {
        let store_exists = run > 0;
        Features {
            is_restored: store_exists && rng.random_ratio(1, 3),
            // Even the few seeds of a small test must reach a full disk.
            fills_disk: run == 2 || (store_exists && rng.random_ratio(1, 8)),
            expires_leases: rng.random(),
            defragments_meanwhile: rng.random(),
            uses_keyspace: rng.random(),
            has_long_segments: rng.random_ratio(1, 4),
            splits_writes: true,
            buffer_bytes: [None, None, Some(0), Some(300), Some(3000)][rng.random_range(0..5)],
        }
    }
}

impl Environment {
    pub(super) fn defragment(&mut self, store: &Store) {
        self.wait_for_defragmentation();
        let store = store.clone();
        self.defragmentation = Some(thread::spawn(inherited(move || store.defragment())));
        if !self.features.defragments_meanwhile {
            self.wait_for_defragmentation();
        }
    }

    pub(super) fn wait_for_defragmentation(&mut self) {
        if let Some(thread) = self.defragmentation.take() {
            thread.join().unwrap().unwrap();
        }
    }
}

impl Test<'_> {
    /// Opens the store under the next options.
    #[expect(clippy::print_stdout, reason = "a failed test shows its features and options")]
    pub(super) fn open(&mut self, features: Features) -> Store {
        let settings = Settings::random(&mut self.settings_rng);
        println!("{features:?}\n{settings:?}");
        self.environment = Environment { features, settings, ..Environment::default() };
        let mut options = with_small_segments();
        if !features.has_long_segments {
            options = options.member_options(|member| {
                member.wal.segment_bytes = 256 << 10;
                member.wal.fill = wal::Fill::Allocate;
            });
        }
        if features.expires_leases {
            options = self.environment.clock.attach(options);
        }
        if let Some(bytes) = features.buffer_bytes {
            options = options.member_options(|member| member.buffer_bytes = Some(bytes));
        }

        let first = || settings.directories(&self.root.path().join("store"));
        let directories = self.directories.get_or_insert_with(first);
        if features.is_restored {
            let snapshot = directories.data.join("snapshot");
            let store =
                settings.apply(options.clone(), self.history, directories).open(&directories.data).unwrap();
            store.snapshot(&snapshot).unwrap();
            *directories = settings.directories(&directories.data.join("restored"));
            let restored = settings
                .apply(options.clone(), self.history, directories)
                .restore(&snapshot, &directories.data);
            let restored = restored.unwrap();
            self.model.restored_at(restored.revision().unwrap());
            // A restore ends the feed.
            if self.feed.take().is_some() {
                assert_eq!(restored.remove_feed(super::feeds::NAME), Ok(true));
            }
            restored.close().unwrap();
        }
        options = settings.apply(options, self.history, directories);

        // The pages that a reader holds would keep a full disk from recovering.
        if settings.read_only && !features.fills_disk {
            self.environment.read_only = Some(options.clone().read_only(true));
        }
        if features.fills_disk {
            let file = Arc::new(FailingFile::open(&base::files::database(&directories.data)));
            options = options.member_options(|member| member.database = Some(file.clone()));
            self.environment.file = Some(file);
        }
        options.open(&directories.data).unwrap()
    }

    pub(super) fn open_read_only(&self) -> Option<Store> {
        Some(self.environment.read_only.as_ref()?.open(&self.directories.as_ref()?.data).unwrap())
    }

    /// Lets one lease expire, and keeps the others alive.
    pub(super) fn expire_lease(&mut self, store: &Store) {
        let lease = self.model.leases.iter().copied().choose(&mut self.inputs.0);
        let Some(lease) = lease.filter(|_| self.environment.features.expires_leases) else { return };
        self.end_lease(lease).unwrap();
        self.environment.has_advanced_clock = true;
        for _ in 0..2 {
            self.environment.clock.advance(TTL.as_secs() * 3 / 5);
            self.model.leases.iter().for_each(|other| assert_eq!(store.keep_alive(*other), Ok(TTL)));
        }
        assert_eq!(store.lease_keys(lease), Err(Error::LeaseNotFound));
        wait_until("its keys are deleted", || store.revision() == Ok(self.model.revision()));
        // Watchers get a revision after readers do. This call waits for the end of that commit.
        store.sync().unwrap();
        self.outcomes.insert("expiry");
    }

    /// Commits transactions until the disk is full, and some more. Each is either applied or rejected whole.
    pub(super) fn fill_disk(&mut self, store: &Store) {
        let Some(file) = self.environment.file.take() else { return };
        self.environment.wait_for_defragmentation();
        file.max_bytes.store(0, Ordering::SeqCst);
        let mut noise = vec![0; 200_000];
        loop {
            self.inputs.0.fill_bytes(&mut noise);
            if !self.try_commit(store, &[Write::Put(b"filler".into(), noise[..].into(), None)]) {
                break;
            }
            assert!(matches!(store.member().checkpoint(), Ok(()) | Err(Error::NoSpace { .. })));
        }
        for _ in 0..20 {
            let writes = [(); 2].map(|()| self.inputs.write(&self.model));
            self.try_commit(store, &writes);
            self.check_state(store);
        }
        file.max_bytes.store(u64::MAX, Ordering::SeqCst);
        let emptied = [Write::Put(b"filler".into(), [].into(), None)];
        // A checkpoint and a small write may fit before the store has found that its file can grow again.
        wait_until("there is space", || {
            store.member().checkpoint().is_ok() && !store.member().maintenance().is_disk_full
        });
        assert!(self.try_commit(store, &emptied));
        self.outcomes.insert("full disk");
    }

    /// Returns whether there was space.
    fn try_commit(&mut self, store: &Store, writes: &[Write]) -> bool {
        let mut txn = if self.inputs.0.random() { store.begin() } else { store.begin_exclusive() }.unwrap();
        let written = writes.iter().try_for_each(|write| try_write_to(&mut txn, write));
        let result = txn.commit();
        if let Err(error) = written {
            assert!(matches!(error, Error::NoSpace { .. }), "{error}");
            assert!(result.is_err(), "a transaction has committed after its write had failed");
            return false;
        }
        if matches!(result, Err(Error::NoSpace { .. } | Error::Rejected { .. })) {
            return false;
        }
        assert_eq!(result, self.apply(writes));
        true
    }
}
