//! Storing the result of a step, on the writer's thread. No view and no checkpoint sees a part of it.

use base::mutants::fault;
use base::thresholds::crossed;

use super::invariants::assert_replaces_partitions;
use super::partition::RunInfo;
use super::room::copied_key_bytes;
use super::run::{index_key, part_key};
use super::step::{ChangedKeys, Output, Plan, Swept};
use super::tables::TableOfRun;
use super::{Sweep, SweepPurpose};
use crate::btree::{Cursor, Weight};
use crate::error::Error;
use crate::mvcc::compression::Compressor;
use crate::mvcc::inconsistencies::malformed_head;
use crate::mvcc::layout::head::Newest;
use crate::mvcc::read::contents::decode_head;
use crate::mvcc::{Revision, Working};
use crate::schema;
use crate::thresholds::JOIN_DIVISOR;

/// What has become of a step that recodes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::mvcc) enum Recoded {
    Installed,
    /// It has found nothing to change.
    Unchanged,
    /// Its partition has changed meanwhile.
    Stale,
    LacksRoom,
}

impl Sweep {
    /// See [`Store::end_sweep`](crate::Store::end_sweep).
    pub(super) fn finish_step(
        &mut self,
        working: &mut Working,
        compressor: &mut Compressor,
        swept: Swept,
    ) -> Result<u64, Error> {
        let Swept { plan, result } = swept;
        if !working.tree.is_owner_of(&plan.writer) {
            return Ok(0);
        }
        if plan.round == self.round {
            self.end_step(&plan);
        }
        let output = result?;
        let is_valid = self.is_current(working, &plan)?
            && working.contents().has_dictionaries_of(&output.dictionaries)?;
        if !is_valid || !self.admit_step(working, compressor, &plan, &output)? {
            return Ok(0);
        }
        self.install_step(working, compressor, &plan, output)
    }

    /// Like [`Sweep::finish_step`] for a step of [`Sweep::begin_recoding`]. `store_dictionary` is called before it
    /// changes anything.
    pub(in crate::mvcc) fn end_recoding(
        &mut self,
        working: &mut Working,
        compressor: &mut Compressor,
        Swept { plan, result }: Swept,
        store_dictionary: impl FnOnce(&mut Working) -> Result<(), Error>,
    ) -> Result<Recoded, Error> {
        let output = result?;
        if output.replaced_runs.is_empty() {
            return Ok(Recoded::Unchanged);
        }
        if !self.is_current(working, &plan)? {
            return Ok(Recoded::Stale);
        }
        if !self.admit_step(working, compressor, &plan, &output)? {
            return Ok(Recoded::LacksRoom);
        }
        store_dictionary(working)?;
        self.install_step(working, compressor, &plan, output)?;
        Ok(Recoded::Installed)
    }

    fn is_current(&self, working: &Working, plan: &Plan) -> Result<bool, Error> {
        for bytes in &plan.partitions {
            if working.contents().partition_of(Plan::decode(bytes).start)?.bytes != &bytes[..] {
                return Ok(false);
            }
        }
        Ok(plan.round == self.round)
    }

    /// The partitions of `plan` are those of the working state.
    pub(super) fn install_step(
        &mut self,
        working: &mut Working,
        compressor: &mut Compressor,
        plan: &Plan,
        output: Output,
    ) -> Result<u64, Error> {
        working.tree.check_usable()?;
        assert_replaces_partitions(plan, &output);
        let moved_bytes = output.moved_bytes;
        // The layers would not fit each other after a failure in between.
        self.change_layers(working, compressor, plan, output).inspect_err(|_| working.tree.poison())?;
        self.reserve_for_fold(working)?;
        Ok(moved_bytes)
    }

    fn change_layers(
        &mut self,
        working: &mut Working,
        compressor: &mut Compressor,
        plan: &Plan,
        mut output: Output,
    ) -> Result<(), Error> {
        let (start, end) = plan.bounds();
        // They do not fit the layers in between.
        let tables = working.tables.current.take();
        if plan.partitions.iter().any(|bytes| Plan::decode(bytes).swept < plan.swept) {
            working.remove_swept_heads(
                start,
                output.cut.as_deref().or(end),
                plan.swept,
                &output.changed_keys,
            )?;
        }
        for run in &output.replaced_runs {
            working.remove_run(run)?;
        }
        for (index, bytes) in plan.partitions.iter().enumerate() {
            let old = Plan::decode(bytes);
            self.forget_partition(&old);
            // The first new partition replaces the first old one.
            if index > 0 {
                crossed!(JOIN_DIVISOR, continue);
                working.delete_partition(old.start)?;
            }
        }

        let mut new_runs = Vec::new();
        for (mut partition, run) in output.partitions {
            if let Some(run) = run {
                let base = &mut working.state.base;
                let id = base.next_run;
                base.next_run += 1;
                base.data_bytes += run.info.data_bytes;
                base.saved_bytes += run.info.saved_bytes();
                working.tree.put(schema::RUNS, &index_key(id).to_be_bytes(), &run.index, Weight::Live)?;
                for (page, part) in run.parts {
                    working.tree.put_new(schema::RUNS, &part_key(id, page).to_be_bytes(), part)?;
                }
                let info = RunInfo { id, ..run.info };
                partition.runs.push(info);
                new_runs.push(TableOfRun::new(&info, run.table));
            }
            self.put_partition(working, &partition)?;
        }
        working.replace_tables(tables, (start, end), plan.partitions.len(), new_runs)?;

        compressor.update_references(working, &output.dictionaries)?;
        working.update_kept_records(compressor, &mut output.kept_before, &mut output.kept_after)?;
        if plan.purpose == SweepPurpose::Erase { self.continue_erasing(working, plan) } else { Ok(()) }
    }
}

impl Working {
    fn remove_run(&mut self, run: &RunInfo) -> Result<(), Error> {
        let contents = self.contents();
        let parts = contents.run(run.id)?.parts(&contents.bucket(schema::RUNS))?;
        parts.iter().for_each(|part| self.tree.evict_later(part.value));
        let keys: Vec<_> = parts.iter().map(|part| part_key(run.id, part.first_page)).collect();
        for key in keys.into_iter().chain([index_key(run.id)]) {
            self.tree.delete_unread(schema::RUNS, &key.to_be_bytes(), run.generation)?;
        }
        let base = &mut self.state.base;
        base.data_bytes = base.data_bytes.saturating_sub(run.data_bytes);
        base.saved_bytes = base.saved_bytes.saturating_sub(run.saved_bytes());
        Ok(())
    }

    /// Removes the heads below `swept`, a leaf at a time. A newer head stays, and learns whether the base has its key.
    fn remove_swept_heads(
        &mut self,
        start: &[u8],
        end: Option<&[u8]>,
        swept: Revision,
        changed_keys: &ChangedKeys,
    ) -> Result<(), Error> {
        let heads = self.contents().heads_between(start, end)?;
        let (mut from, end) = (heads.start.to_vec(), heads.end_key());
        let (mut first_key, mut key, mut encoded) = (Vec::new(), Vec::new(), Vec::new());
        let (mut removed, mut changed) = (Vec::new(), Vec::new());
        loop {
            let contents = self.contents();
            let mut cursor = Cursor::over_leaves(contents.bucket(schema::KEYS));
            cursor.seek(&from)?;
            let Some((leaf, first)) = cursor.leaf() else { return Ok(()) };
            let indexes = first..end.map_or(leaf.len(), |end| leaf.lower_bound(end));
            let is_last_leaf = indexes.end < leaf.len();

            removed.clear();
            let mut copied_bytes = 0;
            for index in indexes {
                let bytes = contents.value(leaf.value(index))?;
                let (newest, rest) =
                    Newest::decode(bytes).ok_or_else(|| malformed_head(leaf.suffix(index)))?;
                if newest.head.revision() < swept {
                    removed.push(index);
                    if self.state.long_keys && !newest.deleted {
                        leaf.key(index, &mut key);
                        let key = contents.full_key(&key, bytes)?;
                        copied_bytes += copied_key_bytes(key, false, newest.head.lease, newest.location.len);
                    }
                } else if !Newest::is_only_record(rest) {
                    leaf.key(index, &mut key);
                    if let Some(is_in_base) = changed_keys.get(contents.full_key(&key, bytes)?) {
                        let mut stored = decode_head(&key, bytes)?;
                        stored.link.is_in_base = is_in_base;
                        changed.push((key.clone(), stored));
                    }
                }
            }
            leaf.key(first, &mut first_key);
            leaf.key(leaf.len() - 1, &mut from);
            from.push(0);
            drop(cursor);
            let base = &mut self.state.base;
            base.copied_key_bytes = base.copied_key_bytes.saturating_sub(copied_bytes);

            if !removed.is_empty() {
                self.tree.remove_cells(schema::KEYS, &first_key, &removed)?;
            }
            fault!(EngineFault::StayingHeadUnchanged, changed.clear());
            for (key, stored) in changed.drain(..) {
                encoded.clear();
                stored.encode(&mut encoded);
                self.tree.put(schema::KEYS, &key, &encoded, stored.weight())?;
            }
            if is_last_leaf {
                return Ok(());
            }
        }
    }
}
