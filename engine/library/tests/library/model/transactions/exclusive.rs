//! Whole transactions that are exclusive, or closures that may become so. Any call may come in the midst of their
//! ascending puts.

use graven::{Error, Store, Transaction};
use rand::RngExt as _;

use super::Open;
use crate::model::Test;
use crate::model::naive::{Range, Write, new_lease};
use crate::setup::with_effects;

impl Test<'_> {
    pub(in crate::model) fn use_exclusive(&mut self, store: &Store) {
        let may_load_directly = self.history.max_held_bytes.is_some() && self.inputs.0.random_ratio(2, 3);
        if may_load_directly {
            // A store with a watcher or a feed does not.
            self.watches.clear();
            self.remove_feed(store);
        }
        let began = self.model.revision();
        if self.inputs.0.random() {
            self.run_exclusive(store, store.begin_exclusive().unwrap());
        } else {
            self.run_closure(store);
        }
        let revision = self.model.revision();
        if revision > began && store.member().reader().view().contents().oldest_change() > revision {
            self.outcomes.insert("direct load");
        }
        self.check_contents(store);
    }

    /// Makes random calls in a transaction, and usually commits it.
    pub(in crate::model) fn run_exclusive(&mut self, store: &Store, real: Transaction) {
        let txn = self.fill_exclusive(store, real);
        if self.inputs.0.random_ratio(5, 6) {
            self.commit(store, txn);
        }
    }

    fn run_closure(&mut self, store: &Store) {
        let commits = self.inputs.0.random_ratio(5, 6);
        let (mut writes, mut acknowledged) = Default::default();
        let result = store.transaction(with_effects(|real| {
            // The model's steps need to own the transaction.
            let txn = self.fill_exclusive(store, std::mem::replace(real, store.begin()?));
            *real = txn.real;
            writes = txn.writes;
            acknowledged = txn.acknowledged;
            if commits { Ok(()) } else { Err(Error::Closed) }
        }));
        let expected =
            if commits { self.apply_transaction(store, &writes, acknowledged) } else { Err(Error::Closed) };
        assert_eq!(result, expected.map(drop));
    }

    fn fill_exclusive(&mut self, store: &Store, real: Transaction) -> Open {
        let mut txn = Open::new(real, &self.model);
        let mut steps = self.inputs.0.random_range(1..60);
        let may_load_directly = self.history.max_held_bytes.is_some() && self.watches.is_empty();
        if self.inputs.0.random() || may_load_directly {
            // Only the first writes go to the tree before the commit. A read may precede them.
            if self.inputs.0.random_ratio(1, 4) {
                self.scan_in(&mut txn, None);
            }
            self.put_ascending(store, &mut txn);
            steps = [0, 1, 3, steps][self.inputs.0.random_range(0..4)];
        }
        for _ in 0..steps {
            match self.inputs.0.random_range(0..60) {
                0..8 => self.step_beside(store, &mut txn),
                8 => self.put_ascending(store, &mut txn),
                9 | 10 => txn.write(Write::Put(self.inputs.key(), self.inputs.value(), Some(new_lease()))),
                _ => self.step_in(store, &mut txn),
            }
        }

        // An unknown lease would make most long transactions fail.
        for write in txn.writes.clone() {
            if let Write::Put(key, _, Some(lease)) = write
                && lease != new_lease()
                && !self.model.leases.contains(&lease)
                && self.inputs.0.random_ratio(9, 10)
            {
                txn.write(Write::Delete(Range::Key(key)));
            }
        }
        txn
    }

    fn put_ascending(&mut self, store: &Store, txn: &mut Open) {
        for put in self.inputs.ascending_puts() {
            txn.write(put);
            if self.inputs.0.random_ratio(1, 20) {
                self.step_beside(store, txn);
            }
        }
    }

    /// A call that neither reads nor writes a key of the transaction. Readers and watchers must see nothing of it.
    fn step_beside(&mut self, store: &Store, txn: &mut Open) {
        match self.inputs.0.random_range(0..5) {
            0 => self.check_state(store),
            1 => self.open_view(store),
            2 => self.receive(),
            3 => {
                self.watch_randomly(store);
                // The transaction may already be a direct load, which has no events.
                for watch in self.watches.iter_mut().filter(|watch| watch.created == txn.began) {
                    watch.may_miss_load = self.history.max_held_bytes.is_some();
                }
            }
            _ => {
                let Some((feed, received)) = self.feed.as_ref().and_then(|feed| feed.open.as_ref()) else {
                    return;
                };
                txn.real.acknowledge(feed, *received).unwrap();
                txn.acknowledged = Some(*received);
                txn.has_writes = true;
            }
        }
    }

    pub(super) fn apply_transaction(
        &mut self,
        store: &Store,
        writes: &[Write],
        acknowledged: Option<i64>,
    ) -> graven::Result<i64> {
        let revision = self.apply_with_ttl(store, writes)?;
        if let Some((feed, acknowledged)) = self.feed.as_mut().zip(acknowledged) {
            feed.acknowledged = acknowledged;
            self.outcomes.insert("acknowledgment in a transaction");
        }
        Ok(revision)
    }
}
