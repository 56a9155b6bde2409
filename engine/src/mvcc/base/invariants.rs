//! What must hold for the result of a step, before it replaces the runs that it was made of.
//!
//! A violation is a bug of the sweep, and panics while the old runs are still there. So a step checks first what it has
//! read from the disk, and returns an error for that. All of this costs two comparisons of keys for each entry.

use super::entry::Entry;
use super::step::{Output, Plan};

/// Whether the keys ascend, and lie from `start` to before `end`.
pub(super) fn is_sorted_within(entries: &[Entry<'_>], (start, end): (&[u8], Option<&[u8]>)) -> bool {
    entries.is_sorted_by(|one, next| one.key < next.key)
        && entries.first().is_none_or(|first| start <= first.key)
        && entries.last().zip(end).is_none_or(|(last, end)| last.key < end)
}

/// The new partitions cover the keys of the old ones, and have each of their runs and entries once, unless the step has
/// omitted that entry on purpose.
pub(super) fn assert_replaces_partitions(plan: &Plan, output: &Output) {
    let (start, end) = plan.bounds();
    let mut next_start = Some(start);
    for (partition, _) in &output.partitions {
        assert!(
            next_start == Some(&partition.start[..]),
            "each new partition starts where the last has ended"
        );
        next_start = partition.end.as_deref();
        assert!(next_start.is_none_or(|end| partition.start[..] < *end), "a partition ends after its start");
        let swept = plan.swept_before()..=plan.swept;
        assert!(swept.contains(&partition.swept), "a partition is swept no further than its step");
    }
    assert!(next_start == end, "the new partitions end where the old ones did");

    let old_runs = plan.partitions.iter().flat_map(|bytes| Plan::decode(bytes).runs());
    let staying_runs = output.partitions.iter().flat_map(|(partition, _)| &partition.runs);
    let mut old_ids = Vec::from_iter(old_runs.map(|run| run.id));
    let mut ids = Vec::from_iter(staying_runs.chain(&output.replaced_runs).map(|run| run.id));
    old_ids.sort_unstable();
    ids.sort_unstable();
    assert_eq!(ids, old_ids, "each old run either stays or is replaced");

    let replaced: usize = output.replaced_runs.iter().map(|run| run.entries as usize).sum();
    let new_runs = output.partitions.iter().filter_map(|(_, run)| run.as_ref());
    let written: usize = new_runs.map(|run| run.info.entries as usize).sum();
    assert_eq!(
        written + output.omitted_entries,
        replaced + output.young_entries,
        "no entry is lost or added"
    );
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::run::{decode_part, part_key};
    use super::super::step::{RunBuffers, StepBuffers, write_run};
    use super::super::{BaseShape, SweepPurpose};
    use super::*;
    use crate::btree::Weight;
    use crate::tests::memory_file;
    use crate::{Error, Options, Revision, Store, schema};

    /// Puts a hundred keys, and compacts so that the sweep moves all but the first.
    fn put_all(store: &mut Store) {
        for keys in [0..100, 0..1] {
            let mut write = store.begin();
            keys.for_each(|key| _ = write.put(&[b'k', key], b"value", 0).unwrap());
            write.finish().unwrap();
        }
        store.compact(store.revision()).unwrap();
        store.publish();
    }

    /// A store with one run, and the bytes of that run.
    fn swept() -> (Store, Vec<u8>) {
        let mut store = Store::open(Arc::new(memory_file()), Options::default()).unwrap();
        put_all(&mut store);
        while !store.compact_slice(10).unwrap().done {}
        let part =
            store.working.tree.get(schema::RUNS, &part_key(0, 0).to_be_bytes()).unwrap().unwrap().to_vec();
        (store, part)
    }

    fn entries_of(part: &[u8]) -> Vec<Entry<'_>> {
        let mut entries = Vec::new();
        decode_part(0, part, &mut entries).unwrap();
        entries
    }

    fn write(change: fn(&mut Vec<Entry<'_>>), bounds: (&[u8], Option<&[u8]>)) {
        let (store, part) = swept();
        let mut entries = entries_of(&part);
        change(&mut entries);
        let mut writer = store.working.tree.value_writer(false);
        write_run(&entries, bounds, false, None, &mut writer, &mut RunBuffers::default()).unwrap();
    }

    #[test]
    #[should_panic = "the keys of a run ascend"]
    fn a_run_with_a_key_twice_is_not_written() {
        write(|entries| entries[51] = entries[50], (b"", None));
    }

    #[test]
    #[should_panic = "within its partition"]
    fn a_run_that_begins_before_its_partition_is_not_written() {
        write(|_| (), (&[b'k', 2], None));
    }

    #[test]
    #[should_panic = "within its partition"]
    fn a_run_with_the_end_of_its_partition_is_not_written() {
        write(|_| (), (b"", Some(&[b'k', 99])));
    }

    /// Installs a fold that splits the partition, after `change` has spoiled it.
    fn install(change: fn(&mut Output)) {
        let (mut store, _) = swept();
        put_all(&mut store);
        store.set_base_shape(BaseShape::TINY);
        let partition = store.contents().partition_of(b"").unwrap().bytes.to_vec();
        let mut plan = store.sweep.new_plan(
            &store.working,
            vec![partition],
            store.working.state.base.limit(),
            SweepPurpose::Fold,
        );
        let mut output = plan.sweep(&store.contents(), &mut StepBuffers::default()).unwrap();
        assert!(output.partitions.len() > 2);
        change(&mut output);
        store.sweep.install_step(&mut store.working, &mut store.compressor, &plan, output).unwrap();
    }

    #[test]
    #[should_panic = "starts where the last has ended"]
    fn partitions_out_of_order_are_not_installed() {
        install(|output| output.partitions.swap(1, 2));
    }

    #[test]
    #[should_panic = "ends after its start"]
    fn a_partition_without_a_range_is_not_installed() {
        install(|output| output.partitions[1].0.end = Some(output.partitions[1].0.start.clone()));
    }

    #[test]
    #[should_panic = "end where the old ones did"]
    fn partitions_that_leave_keys_uncovered_are_not_installed() {
        install(|output| _ = output.partitions.pop());
    }

    #[test]
    #[should_panic = "swept no further"]
    fn a_partition_that_skips_records_is_not_installed() {
        install(|output| output.partitions[0].0.swept = Revision::END);
    }

    #[test]
    #[should_panic = "either stays or is replaced"]
    fn a_step_that_forgets_a_run_is_not_installed() {
        install(|output| output.replaced_runs.clear());
    }

    #[test]
    #[should_panic = "no entry is lost"]
    fn a_step_that_loses_entries_is_not_installed() {
        install(|output| output.partitions[1].1 = None);
    }

    #[test]
    fn a_stored_run_that_is_out_of_order_or_incomplete_is_an_error() {
        let changes: [fn(&mut Vec<Entry<'_>>); 2] =
            [|entries| entries.swap(50, 51), |entries| _ = entries.remove(50)];
        for change in changes {
            let (mut store, part) = swept();
            put_all(&mut store);
            let mut entries = entries_of(&part);
            change(&mut entries);
            let mut forged = Vec::new();
            entries.iter().for_each(|entry| entry.encode().unwrap().append_to(&mut forged));
            store
                .working
                .tree
                .put(schema::RUNS, &part_key(0, 0).to_be_bytes(), &forged, Weight::Live)
                .unwrap();
            assert!(matches!(store.compact_slice(10), Err(Error::Inconsistent { .. })));
        }
    }

    #[test]
    fn stored_heads_that_are_out_of_order_are_an_error() {
        let mut store = Store::open(Arc::new(memory_file()), Options::default()).unwrap();
        let mut write = store.begin();
        (0..2).for_each(|last| _ = write.put(&[&[b'a'; 2000][..], &[last]].concat(), b"", 0).unwrap());
        write.finish().unwrap();
        put_all(&mut store);

        // Each of the two long keys gets the label of the other.
        let mut cursor = store.contents().cursor(schema::KEYS);
        cursor.first().unwrap();
        let [(first_key, first_head), (second_key, second_head)] = [(); 2].map(|()| {
            let found = (cursor.key().to_vec(), cursor.value().unwrap().to_vec());
            cursor.next().unwrap();
            found
        });
        drop(cursor);
        store.working.tree.put(schema::KEYS, &first_key, &second_head, Weight::Live).unwrap();
        store.working.tree.put(schema::KEYS, &second_key, &first_head, Weight::Live).unwrap();
        let error = store.compact_slice(10).unwrap_err();
        assert!(error.to_string().contains("not in order"), "{error}");
    }
}
