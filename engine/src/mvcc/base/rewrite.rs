//! Passes over all partitions in key order, which move no records: to erase, and to change the compression of values.
//!
//! A step of such a pass gives some entries a replacement in the place of young entries, and folds the partition.
//!
//! | where bytes of a deleted key or value remain | how the erasure removes them |
//! |---|---|
//! | an entry under a delta, the record that it keeps, and its fence | the fold |
//! | an entry that a record *at* the compact revision hides, which the sweep does not move yet | it loses its value |
//! | the key of a partition | it becomes the start of the partition's first key |

use super::cursor::{BaseCursor, Tombstones};
use super::entry::Entry;
use super::partition::{NewPartition, Partition};
use super::step::{Output, Plan, StepBuffers};
use super::young::Young;
use super::{Numbers, Sweep, SweepPurpose, SweepStep, Swept};
use crate::btree::Direction;
use crate::error::Error;
use crate::mvcc::layout::long_keys::common_bytes;
use crate::mvcc::layout::record::{self, KeyValue};
use crate::mvcc::read::contents::decode_head;
use crate::mvcc::{Contents, Head, KeyRange, StoredRecord, View, Working};
use crate::schema;

/// Appends the new form of an event, with the numbers of the head. Returns false if the old form stays.
pub(in crate::mvcc) type Recode<'r> =
    &'r mut dyn FnMut(StoredRecord<'_>, &Head, &mut Vec<u8>) -> Result<bool, Error>;

impl Entry<'_> {
    pub(super) fn has_value(&self) -> bool {
        self.kept_bytes().is_some()
            || KeyValue::parse(self.as_record().event).is_some_and(|event| !event.value.is_empty())
            || self.as_record().plain().is_none()
    }
}

impl Plan {
    /// Replaces the entries that no revision from the compact one on can read with some that have no value. Their
    /// numbers stay for blind puts, and their weights for counts.
    pub(super) fn blank_hidden_entries(
        &self,
        contents: &Contents<'_>,
        young: &mut Young,
    ) -> Result<(), Error> {
        let (start, end) = self.bounds();
        let compact = contents.compact_revision();
        let mut event = Vec::new();
        let mut heads = contents.cursor(schema::KEYS);
        let tree_range = contents.heads_between(start, end)?;
        let mut found = heads.seek(&tree_range.start)?;
        while found && tree_range.ends_after(heads.key()) {
            let key = contents.full_key(heads.key(), heads.value()?)?;
            let stored = decode_head(key, heads.value()?)?;
            let at_compaction = if stored.head.modified <= compact {
                Some(stored.revision())
            } else {
                contents.record_at(&stored, compact)?.map(|record| record.revision)
            };
            if let Some(revision) = at_compaction
                && let Some(entry) = contents.base_entry(key, Numbers::Exact)?
            {
                let head = entry.head()?;
                if head.revision() < revision && entry.has_value() {
                    event.clear();
                    record::put_event(key, &head, b"", &mut event);
                    young.push(&entry.replacement(&event))?;
                }
            }
            found = heads.next()?;
        }
        Ok(())
    }

    /// Recodes the entries from the key `from` on, up to about a partition of new bytes. Also returns the key at which
    /// the pass continues.
    fn recode(
        &mut self,
        contents: &Contents<'_>,
        buffers: &mut StepBuffers,
        from: &[u8],
        recode: Recode<'_>,
    ) -> Result<(Output, Option<Vec<u8>>), Error> {
        let young = &mut buffers.young;
        young.clear();
        let mut next = self.bounds().1.map(<[u8]>::to_vec);
        let mut entries =
            BaseCursor::new(KeyRange::between(from, next.as_deref()), Direction::Forward, Tombstones::Needed);
        let mut event = Vec::new();
        while let Some(entry) = entries.peek(contents)? {
            entries.advance();
            if young.entries.len() >= 3 * self.shape.partition_bytes {
                next = Some(entry.key.to_vec());
                break;
            }
            event.clear();
            let has_value = !entry.is_tombstone() && entry.kept_bytes().is_none();
            if has_value && recode(entry.as_record(), &entry.head()?, &mut event)? {
                young.push(&entry.replacement(&event))?;
            }
        }
        // An entry under a delta may name an old dictionary too.
        self.must_fold = !young.entries.is_empty() || contents.has_compressed_values();
        Ok((self.merge_young(contents, buffers, None)?, next))
    }
}

impl SweepStep {
    /// Runs a step of [`Sweep::begin_recoding`]. Also returns the key at which the next one begins.
    pub(in crate::mvcc) fn run_recoding(
        self,
        from: &[u8],
        recode: Recode<'_>,
        pace: &mut dyn FnMut(u64),
    ) -> Result<(Swept, Option<Vec<u8>>), Error> {
        let SweepStep { mut plan, view, spare_buffers } = self;
        let mut buffers = spare_buffers.take();
        let (output, next) = plan.recode(&view.contents().verifying(), &mut buffers, from, recode)?;
        spare_buffers.keep(buffers);
        pace(Plan::decode(&plan.partitions[0]).stored_bytes());
        Ok((Swept { plan, result: Ok(output) }, next))
    }
}

impl Sweep {
    /// The step for the partition of `key`, and that partition's own key. All changes must be published.
    pub(in crate::mvcc) fn begin_recoding(
        &mut self,
        working: &Working,
        key: &[u8],
        view: impl Fn() -> View,
    ) -> Result<(SweepStep, Vec<u8>), Error> {
        let partition = working.contents().partition_of(key)?;
        let (start, bytes, swept) = (partition.start.to_vec(), partition.bytes.to_vec(), partition.swept);
        // An older step could bring values in their old form to a partition that the pass has left.
        if key.is_empty() || self.running.contains(&start) {
            self.discard_running_steps();
        }
        let plan = self.new_plan(working, vec![bytes], swept, SweepPurpose::Recode);
        Ok((self.step_of(plan, view()), start))
    }

    /// Starts the pass that erases. The sweep must have passed the revision whose compaction it is for.
    pub(crate) fn begin_erasing(&mut self) {
        self.erased_to = Some(Vec::new());
    }

    pub(crate) fn is_erasing(&self) -> bool {
        self.erased_to.is_some()
    }

    /// Ends that pass, and returns whether it had reached the last partition.
    pub(crate) fn end_erasing(&mut self) -> bool {
        self.erased_to.take().is_none()
    }

    /// Call it when a step of that pass is installed.
    pub(super) fn continue_erasing(&mut self, working: &mut Working, plan: &Plan) -> Result<(), Error> {
        let (start, end) = plan.bounds();
        // The pass may have begun again meanwhile.
        let partition = Plan::decode(&plan.partitions[0]);
        if self.erased_to.as_ref().is_some_and(|key| partition.contains(key)) {
            self.erased_to = end.map(<[u8]>::to_vec);
        }
        self.rename_partition(working, start)
    }

    /// Raises the key of a partition to the start of its first key, or removes a partition without keys. So no key moves.
    fn rename_partition(&mut self, working: &mut Working, start: &[u8]) -> Result<(), Error> {
        let contents = working.contents();
        let Some(before) = contents.partition_before(Some(start))? else { return Ok(()) };
        let partition = contents.partition_of(start)?;
        let new_start = match contents.first_stored_key(start)?.filter(|first| partition.contains(first)) {
            Some(first) if first.starts_with(start) => return Ok(()),
            Some(first) => Some(first[..=common_bytes(start, &first)].to_vec()),
            None => None,
        };
        let end = new_start.clone().or_else(|| partition.end.map(<[u8]>::to_vec));
        let longer = NewPartition { end, ..NewPartition::of(&before) };
        let renamed = new_start.map(|start| NewPartition { start, ..NewPartition::of(&partition) });

        let old = [before.bytes.to_vec(), partition.bytes.to_vec()];
        let old = old.each_ref().map(|bytes| Plan::decode(bytes));
        old.iter().for_each(|partition| self.forget_partition(partition));
        let tables = working.tables.current.take();
        working.delete_partition(start)?;
        for partition in std::iter::once(longer).chain(renamed) {
            self.put_partition(working, &partition)?;
        }
        working.replace_tables(tables, (old[0].start, old[1].end), old.len(), Vec::new())
    }
}

impl NewPartition {
    fn of(partition: &Partition<'_>) -> NewPartition {
        let Partition { swept, arrived, start, end, .. } = *partition;
        let runs = partition.runs().collect();
        NewPartition { swept, arrived, start: start.to_vec(), end: end.map(<[u8]>::to_vec), runs }
    }
}
