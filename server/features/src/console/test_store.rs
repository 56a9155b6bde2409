//! A store for tests, with a record of all its changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use engine::{Contents, KeyRange, OsFile, Store};
use net::front::{Counters, Pacer};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

pub(crate) struct TestStore {
    store: Store,
    pub(crate) log: Vec<LoggedChange>,
    _dir: tempfile::TempDir,
}

pub(crate) struct LoggedChange {
    pub(crate) revision: i64,
    pub(crate) key: Bytes,
    /// `None` for a deletion.
    pub(crate) value: Option<String>,
}

/// The pacer of a member without requests.
pub(crate) fn pacer() -> Pacer {
    Pacer::new(Arc::new(Counters::new(1)))
}

/// Some of the keys of [`TestStore::random`], in ranges of each kind.
pub(crate) fn some_ranges() -> [KeyRange; 3] {
    [KeyRange::prefix(b"/1/"), KeyRange::single("/2/1"), KeyRange::from_etcd("/3/15".into(), "\0".into())]
}

impl TestStore {
    pub(crate) fn empty() -> TestStore {
        let dir = tempfile::tempdir().unwrap();
        let file = Arc::new(OsFile::open(&dir.path().join("db")).unwrap());
        TestStore {
            store: Store::open(file, engine::Options::default()).unwrap(),
            log: Vec::new(),
            _dir: dir,
        }
    }

    /// A thousand transactions of puts and deletions on a hundred keys.
    pub(crate) fn random(seed: u64) -> TestStore {
        println!("seed {seed}");
        let (mut rng, mut store) = (ChaCha8Rng::seed_from_u64(seed), TestStore::empty());
        for _ in 0..1000 {
            let mut changes = BTreeMap::new();
            for _ in 0..rng.random_range(1..4) {
                let key = format!("/{}/{}", rng.random_range(0..5), rng.random_range(0..20));
                changes
                    .insert(key, rng.random_bool(0.7).then(|| format!("Value-{}", rng.random_range(0..200))));
            }
            store.write(&Vec::from_iter(changes.iter().map(|(key, value)| (key.as_str(), value.as_deref()))));
        }
        store
    }

    /// One transaction.
    pub(crate) fn write(&mut self, changes: &[(&str, Option<&str>)]) {
        let mut write = self.store.begin();
        let revision = write.start_revision() + 1;
        for &(key, value) in changes {
            let has_changed = match value {
                Some(value) => write.put(key.as_bytes(), value.as_bytes(), 0).map(|_| true),
                None => write.delete(key.as_bytes()),
            };
            if has_changed.unwrap() {
                self.log.push(LoggedChange {
                    revision,
                    key: key.to_owned().into(),
                    value: value.map(Into::into),
                });
            }
        }
        write.finish().unwrap();
        self.store.publish();
    }

    pub(crate) fn compact(&mut self, revision: i64) {
        self.store.compact(revision).unwrap();
        while self.store.compaction_pending() {
            self.store.compact_slice(1000).unwrap();
        }
        self.store.publish();
    }

    pub(crate) fn contents(&self) -> Contents<'_> {
        self.store.contents()
    }

    /// Including the deleted ones.
    pub(crate) fn all_keys(&self) -> BTreeSet<Bytes> {
        self.log.iter().map(|change| change.key.clone()).collect()
    }

    /// The keys that exist, with their values.
    pub(crate) fn current(&self) -> Vec<(Bytes, Bytes)> {
        let newest: BTreeMap<_, _> = self.log.iter().map(|change| (&change.key, &change.value)).collect();
        newest.into_iter().filter_map(|(key, value)| Some((key.clone(), value.clone()?.into()))).collect()
    }
}
