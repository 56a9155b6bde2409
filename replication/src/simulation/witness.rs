//! Two members and a witness under random faults, with compare-and-swaps that are delayed, lost or abandoned.

use std::panic::{AssertUnwindSafe, catch_unwind};

use base::mutants::WitnessFault;

use super::scenarios::seeds;
use super::*;
use crate::node::witness::WitnessInputs;
use crate::witness::{self, Decision, Request, Response, WitnessRecord, witness_id};

/// A write that succeeds only if the record still has this generation.
#[derive(Clone, Copy)]
struct Swap {
    generation: u64,
    record: WitnessRecord,
}

/// Executes the requests of one process, one at a time.
#[derive(Default)]
struct Client {
    starts: u64,
    queued: Option<Request>,
    writing: Option<(Request, Swap)>,
    responses: Vec<Response>,
}

struct Pair {
    cluster: Cluster,
    record: WitnessRecord,
    generation: u64,
    clients: [Client; 2],
    /// Writes for which nobody waits any more.
    abandoned: Vec<Swap>,
}

impl Pair {
    fn new(seed: u64) -> Pair {
        let members = [1, 2, witness_id(1)].map(|id| InitialMember { id, context: Bytes::new() });
        let hard_state = HardState { term: 1, vote: 0, commit: 3 };
        let disk = Disk { entries: bootstrap_entries(&members), hard_state, ..Disk::default() };
        let mut cluster = Cluster::new(seed, 0);
        (1..=2).for_each(|id| cluster.add_member(id, disk.clone()));
        Pair {
            cluster,
            record: WitnessRecord::default(),
            generation: 0,
            clients: Default::default(),
            abandoned: Vec::new(),
        }
    }

    fn swap(&mut self, swap: Swap) -> bool {
        let matches = swap.generation == self.generation;
        if matches {
            self.record = swap.record;
            self.generation += 1;
        }
        matches
    }

    fn step_client(&mut self, at: usize) {
        let member = &mut self.cluster.members[at];
        let client = &mut self.clients[at];
        if member.node.is_none() || client.starts != member.starts {
            let ended = std::mem::replace(client, Client { starts: member.starts, ..Client::default() });
            self.abandoned.extend(ended.writing.map(|(_, swap)| swap));
        }
        let Some(node) = member.node.as_mut().filter(|node| node.has_witness()) else { return };
        client.queued = node.next_witness_request(WitnessInputs::default()).or(client.queued);
        let roll = self.cluster.rng.random_range(0..100);
        if roll < 30 {
            client.responses.drain(..).for_each(|response| node.witness_responded(response));
        } else if let Some((request, swap)) = client.writing.take() {
            let outcome = if roll >= 90 {
                self.abandoned.push(swap);
                witness::Outcome::Failed
            } else if self.swap(swap) {
                witness::Outcome::Granted(swap.record)
            } else {
                witness::Outcome::Failed
            };
            self.clients[at].responses.push(Response { id: request.id, outcome });
        } else if let Some(request) = client.queued.take() {
            let outcome = match self.record.decide(member.id, request.operation) {
                Decision::Refuse => witness::Outcome::Refused(self.record),
                Decision::Grant => witness::Outcome::Granted(self.record),
                Decision::Write(record) => {
                    return client.writing = Some((request, Swap { generation: self.generation, record }));
                }
            };
            client.responses.push(Response { id: request.id, outcome });
        }
    }

    fn run(&mut self, steps: usize) -> CheckResult {
        for _ in 0..steps {
            let at = self.cluster.any();
            match self.cluster.rng.random_range(0..200) {
                0..50 => self.step_client(at),
                50 => _ = self.abandoned.pop().map(|swap| self.swap(swap)),
                _ => self.cluster.step()?,
            }
            let to_witness = self.cluster.network.iter().find(|message| witness::is_witness(message.to));
            check!(to_witness.is_none(), "a message is sent to the witness: {to_witness:?}");
        }
        // The witness is silent from here on, and a candidate waits up to 150 ticks for its vote.
        self.cluster.run_without_faults(1500)?;
        self.cluster.run(0)
    }
}

#[test]
fn two_members_and_a_witness_agree_under_random_faults() {
    let mut writes = 0;
    for seed in seeds() {
        let mut pair = Pair::new(seed);
        pair.run(6000).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
        writes += pair.generation;
    }
    assert!(writes / seeds().count() as u64 > 5, "the runs hardly use the witness: {writes} writes");
}

#[test]
fn random_faults_find_broken_rules_of_the_witness() {
    use WitnessFault::*;
    // The quick size tries the known seed first. If that misses, the search prints its replacement.
    for (fault, known) in [
        (WitnessAcksNothing, 9),
        (AloneAfterWrite, 25),
        (AloneYieldsToLaterTerm, 25),
        (AloneEndsWithTerm, 80),
        (VoteNeedsAlone, 0),
        (UnknownIsFailure, 33),
    ] {
        fault.plant();
        let fails = |seed| {
            catch_unwind(AssertUnwindSafe(|| Pair::new(seed).run(6000))).map_or(true, |run| run.is_err())
        };
        let seed =
            harness::test_size::sized(Some(known), None).into_iter().chain(0..200).find(|seed| fails(*seed));
        WitnessFault::clear();
        println!("{fault:?} is found with seed {seed:?}");
        assert!(seed.is_some(), "{fault:?} is not found");
        assert!(!seed.is_some_and(fails), "the seed fails without {fault:?}");
    }
}
