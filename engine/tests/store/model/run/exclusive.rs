//! Exclusive writes, in which direct loads meet all other changes, reads, spills and aborts.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use engine::{Applied, View};
use rand::RngExt;

use super::{Entry, Run, apply_op, apply_to_model, text};
use crate::model::check::{self, Check, agree};

impl Run {
    pub(super) fn write_exclusively(&mut self) -> Check {
        self.finish_background_work()?;
        self.store.checkpoint_now().map_err(text)?;
        self.store.set_direct_loads([None, Some(0), Some(0), Some(3000)][self.rng.random_range(0..4)]);
        self.store.set_blind_puts(self.rng.random_bool(self.shape.blind));
        let (revision, compact) = (self.model.revision, self.model.compact);
        let main = revision + 1;

        self.store.begin_exclusive();
        for _ in 0..self.rng.random_range(1..10) {
            self.operations += 1;
            match self.rng.random_range(0..10) {
                0..4 => self.put_ascending(main)?,
                4..7 => {
                    let op = self.random_op();
                    self.store.write_exclusive(|write| Ok(apply_op(write, &op))).map_err(text)??;
                    apply_to_model(&mut self.model, &op, main);
                }
                7 => self.store.spill().map_err(text)?,
                _ => self.check_exclusive_view(main)?,
            }
            agree!(
                self.store.exclusive_changes(),
                Some(self.model.records_of(main).len() as i64),
                "changes so far"
            );
        }
        agree!(self.store.reader().view().revision(), revision, "revision of the readers");

        if self.model.revision == main && self.rng.random_bool(0.7) {
            self.commit_exclusive(main)?;
        } else {
            self.store.abort_exclusive().map_err(text)?;
            self.model.roll_back(revision, compact);
        }
        self.publish()?;
        self.check_reads(&self.store.reader().view())
    }

    fn commit_exclusive(&mut self, main: i64) -> Check {
        self.log.push(Entry::Exclusive);
        let applied = Applied { index: self.log.len() as u64, term: 1 };
        agree!(self.store.commit_exclusive(applied).map_err(text)?, main, "committed revision");
        agree!(self.store.durable_applied(), applied, "durable applied index");
        self.store.publish();
        self.adopt_order(&self.store.reader().view(), main)?;
        self.states.push((self.model.revision, self.model.compact));
        Ok(())
    }

    /// Puts some neighbors among the keys. A few of them are put twice.
    fn put_ascending(&mut self, main: i64) -> Check {
        let sorted = Vec::from_iter(BTreeSet::from_iter(self.keys.iter().cloned()));
        let first = self.rng.random_range(0..sorted.len());
        let (step, count) = (self.rng.random_range(1..4), self.rng.random_range(1..60));
        for key in sorted[first..].iter().step_by(step).take(count) {
            for _ in 0..if self.rng.random_bool(0.02) { 2 } else { 1 } {
                let value = self.random_value();
                self.store.put_exclusive(key, &value).map_err(text)?;
                self.model.change(main, key, Some((&value, 0)));
            }
        }
        Ok(())
    }

    fn check_exclusive_view(&mut self, main: i64) -> Check {
        let view = self.store.exclusive_view().map_err(text)?;
        agree!(view.revision(), self.model.revision, "revision of the exclusive view");
        if view.revision() == main {
            self.adopt_order(&view, main)?;
        }
        self.check_reads(&view)?;
        if self.rng.random_bool(0.3) {
            agree!(view.audit().map_err(text)?, [""; 0], "audit of the exclusive view");
            check::check_view(&view, &self.model, &mut self.rng)?;
        }
        Ok(())
    }

    /// The store decides whether it loads directly, and in which order it changes different keys. This tells the model.
    fn adopt_order(&mut self, view: &View, main: i64) -> Check {
        if view.compact_revision() == main {
            self.model.compact = main;
            self.model.direct_loads.insert(main);
        }
        agree!(view.compact_revision(), self.model.compact, "compact revision of an exclusive write");
        let subs = if self.model.compact == main {
            self.subs_of_heads(view, main)?
        } else {
            self.subs_of_history(view, main)?
        };
        let count = subs.len() as i64;
        let is_valid = BTreeSet::from_iter(&subs).len() == subs.len() && subs.iter().all(|sub| *sub < count);
        agree!(is_valid, true, "distinct sub revisions {subs:?}");
        self.model.renumber(main, &subs);
        Ok(())
    }

    fn subs_of_history(&self, view: &View, main: i64) -> Result<Vec<i64>, String> {
        let mut by_key = BTreeMap::<_, VecDeque<_>>::new();
        for change in view.changes(main) {
            let change = change.map_err(text)?;
            by_key.entry(change.key.to_vec()).or_default().push_back(change.revision.sub);
        }
        let records = self.model.records_of(main).iter();
        let subs: Option<_> = records.map(|record| by_key.get_mut(&record.key)?.pop_front()).collect();
        subs.ok_or_else(|| format!("a record of revision {main} is missing"))
    }

    /// After a direct load only the newest put of a key can be read. The other changes get negative numbers.
    fn subs_of_heads(&self, view: &View, main: i64) -> Result<Vec<i64>, String> {
        let mut subs = Vec::new();
        for (unreadable, record) in (i64::MIN..).zip(self.model.records_of(main)) {
            if !self.model.get(&record.key, main).is_some_and(|newest| std::ptr::eq(newest, record)) {
                subs.push(unreadable);
                continue;
            }
            let item = view.get(&record.key, 0).map_err(text)?;
            subs.push(item.ok_or_else(|| format!("{} is lost", record.key.escape_ascii()))?.head.sub);
        }
        Ok(subs)
    }
}
