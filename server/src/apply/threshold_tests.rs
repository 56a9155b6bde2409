//! With shrunk thresholds, random requests have the results that they have with the real ones.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use api::etcdserverpb::{CompactionRequest, CompactionResponse};
use base::thresholds::{Draw, Paths};
use engine::{Change, HashKv, OsFile};
use harness::test_size::{self, sized};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use replication::Maintain;
use state::kv::{Operation, hash_kv};
use state::maintenance::CheckpointPolicy;
use state::thresholds::ONLY_IN_SERVER;

use super::determinism_tests::{random_request, random_simple_write};
use super::test_fixture::{Fixture, ProposalResult};
use super::{ChangeSink, Ticket};
use crate::watch::ChangedKeys;

const BATCHES: usize = 12;
/// The seeds share this many histories, so that few runs with the real thresholds are needed.
const HISTORIES: u64 = 3;
const MAX_FURTHER_SEEDS: u64 = 60;

/// The revisions that watchers have received, or were told to read from the history.
#[derive(Clone, Default)]
struct Announced(Arc<Mutex<Vec<i64>>>);

impl ChangeSink for Announced {
    fn publish(&self, changes: &mut Vec<Change>) {
        let mut revisions = self.0.lock().unwrap();
        revisions.extend(changes.drain(..).map(|change| change.revision.main));
        revisions.dedup();
    }

    fn installed(&self, revision: i64, _: ChangedKeys) {
        let mut revisions = self.0.lock().unwrap();
        let last = revisions.last().copied().unwrap_or(1);
        revisions.extend(last + 1..=revision);
    }
}

#[derive(Default, PartialEq)]
struct Results {
    responses: Vec<ProposalResult>,
    hashes: Vec<HashKv>,
    announced: Vec<i64>,
}

fn run(history: u64) -> Results {
    let mut random = ChaCha8Rng::seed_from_u64(history);
    let (announced, mut results) = (Announced::default(), Results::default());
    let file = Arc::new(OsFile::new(harness::fake_disk::memory_file()));
    let sink = |_: &_, _| Box::new(announced.clone()) as _;
    let mut fixture =
        Fixture::with_sink(file, tempfile::tempdir().unwrap(), CheckpointPolicy::default(), sink);

    for batch in 1..=BATCHES {
        let before = fixture.view().revision();
        // A short batch leaves most of the store unchanged for its compaction.
        for _ in 0..if batch.is_multiple_of(2) { 4 } else { 80 } {
            let make = if random.random_bool(0.8) { random_simple_write } else { random_request };
            let (operation, request) = make(&mut random, before);
            if operation != Operation::Compaction {
                let call = fixture.call();
                fixture.apply(operation, &request, Some(Ticket::Call(call)));
            }
        }
        results.responses.extend(fixture.end_batch().into_iter().map(|(_, response)| response));

        let revision = fixture.view().revision();
        results.hashes.push(hash_kv(&fixture.reader, &fixture.hashes, (before + 1).min(revision)).unwrap());
        if revision > before {
            compact(&mut fixture, revision);
            results.hashes.push(hash_kv(&fixture.reader, &fixture.hashes, revision).unwrap());
        }
        if batch.is_multiple_of(3) {
            fixture.machine.log_durable(fixture.at.index);
            fixture.machine.checkpoint_before_stop().unwrap();
        }
    }
    Results { announced: announced.0.lock().unwrap().clone(), ..results }
}

/// Waits until the compaction is hashed and swept.
fn compact(fixture: &mut Fixture, revision: i64) {
    let request = CompactionRequest { revision, physical: false };
    fixture.done::<CompactionResponse>(Operation::Compaction, &request);
    fixture.maintain_until(|fixture| {
        fixture.hashes.checksum_at(revision).is_some() && !fixture.machine.store().compaction_pending()
    });
}

#[test]
fn every_path_is_taken_and_its_planted_bug_is_found() {
    let expected =
        BTreeMap::from_iter((0..HISTORIES).map(|history| (history, Draw::real().run(|| run(history)))));
    let passes = |seed| run(seed % HISTORIES) == expected[&(seed % HISTORIES)];
    let paths = Paths::default();
    let run_seed = |seed| assert!(paths.run(seed, || passes(seed)), "seed {seed}");
    let count = sized(6, 100);
    test_size::seeds(0..count).for_each(run_seed);
    if test_size::has_usual_seeds() {
        paths.assert_complete(
            ONLY_IN_SERVER.to_vec(),
            passes,
            (count..count + MAX_FURTHER_SEEDS).map(run_seed),
        );
    }
}
