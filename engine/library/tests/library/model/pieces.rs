//! The calls that the store splits into several revisions: loads and clearing. The model learns where they were split.

use graven::{Loader, Store};
use rand::RngExt as _;

use super::naive::{Range, Write, new_lease};
use super::{TTL, Test};

/// A loader, which stays open while the model makes other calls.
pub(super) struct Load {
    loader: Loader,
    unwritten: Vec<Write>,
}

impl Test<'_> {
    pub(super) fn use_loader(&mut self, store: &Store) {
        if !self.environment.features.splits_writes {
            return;
        }
        let mut load =
            self.load.take().unwrap_or_else(|| Load { loader: store.loader(), unwritten: Vec::new() });
        for _ in 0..self.inputs.0.random_range(1..30) {
            let (key, value) = (self.inputs.key(), self.inputs.value());
            let lease = self.inputs.0.random_ratio(1, 10).then_some(new_lease());
            match lease {
                Some(_) => load.loader.put_with_ttl(&key, &value, TTL).unwrap(),
                None => load.loader.put(&key, &value).unwrap(),
            }
            // A put that fills a batch first writes all earlier ones.
            let revision = store.revision();
            if revision != Ok(self.model.revision()) {
                assert_eq!(revision, self.apply_with_ttl(store, &std::mem::take(&mut load.unwritten)));
            }
            load.unwritten.push(Write::Put(key, value, lease));
        }
        self.load = Some(load);
        if self.inputs.0.random() {
            self.end_load(store);
        }
    }

    pub(super) fn end_load(&mut self, store: &Store) {
        let Some(Load { loader, unwritten }) = self.load.take() else { return };
        let revision = if self.inputs.0.random() {
            loader.finish()
        } else {
            drop(loader);
            store.revision()
        };
        assert_eq!(revision, self.apply_with_ttl(store, &unwritten));
    }

    pub(super) fn clear_range(&mut self, store: &Store) {
        // The watcher must hold all pieces.
        if !self.environment.features.splits_writes || self.history.max_held_bytes.is_some() {
            return;
        }
        let range = self.inputs.range();
        let keys = self.model.range(&range, self.model.revision()).into_iter().map(|(key, _)| key);
        let keys = Vec::from_iter(keys);
        let mut watcher = store.watch(range.real()).unwrap();
        assert_eq!(store.clear_range(range.real()), Ok(keys.len() as u64), "{range:?}");

        let mut keys = keys.into_iter();
        while let Some(events) = watcher.try_recv().unwrap() {
            let piece = keys.by_ref().take(events.len()).map(|key| Write::Delete(Range::Key(key)));
            assert_eq!(self.apply(&Vec::from_iter(piece)), Ok(events[0].revision()));
        }
        assert_eq!(keys.len(), 0);
    }
}
