//! Cost beside correctness: holds the pages that requests and background tasks read to the table in `COSTS.md`.
//!
//! A run brings its store into the drawn condition. The member then stops, and its state machine continues on this
//! thread, where the engine counts the pages. Each operation starts after a checkpoint and without any verified page,
//! so it must read whatever it needs from the file. The full size repeats the run with ten times the data.

mod charges;
mod machine;
mod table;

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use api::etcdserverpb::compare::{CompareResult, CompareTarget};
use api::etcdserverpb::*;
use charges::Charges;
use engine::{PageCounts, count_pages};
use features::limiter::Limiter;
use harness::test_size::sized;
use machine::Machine;
use table::{PAGE_BYTES, Pages, Table};
use tests::twin::Request;

use super::data::{self, OBJECT_BYTES, OBJECT_COUNT, OBJECTS};
use super::features::{Feature, SEEDS_PER_GROUP, draw, named};
use super::model::Model;
use super::requests::{prefix, put};
use super::run::Run;

const RANDOM_REQUESTS: usize = 150;
/// The largest dictionary.
const DICTIONARY_PAGES: usize = (1 << 20) / PAGE_BYTES;

/// One seed, unless `GRAVEN_SEEDS` asks for more. The usual one has no compression, which makes all values so
/// small that few bounds could fail.
#[test]
fn each_operation_reads_what_the_manual_says() -> Result<()> {
    let is_plain = |seed: &u64| draw(*seed).iter().all(|feature| feature.name != "compressed");
    let usual = (0..SEEDS_PER_GROUP).find(is_plain).unwrap_or(0);
    for seed in harness::test_size::seeds(usual..usual + 1) {
        for size in sized(vec![1], vec![1, 10]) {
            let features = draw(seed);
            println!("seed {seed}, size {size}: {:?}", features.iter().map(|it| it.name).collect::<Vec<_>>());
            let result = Costs::start(seed, size, features).and_then(Costs::check_all);
            result.with_context(|| format!("GRAVEN_SEED={seed} fails at size {size}"))?;
        }
    }
    Ok(())
}

#[test]
fn a_read_of_values_that_the_table_does_not_allow_is_found() -> Result<()> {
    let mut costs = Costs::start(0, 1, named(&[]))?;
    let page = RangeRequest { limit: 10, ..prefix(OBJECTS) };
    for (charged, executed) in [
        (RangeRequest { keys_only: true, ..page.clone() }, page.clone()),
        (page.clone(), RangeRequest { limit: 100, ..page }),
    ] {
        let read = costs.count(|machine| machine.execute(&Request::Range(executed)))?;
        let (request, start) = (Request::Range(charged), costs.run.model.revision);
        let response = costs.run.model.apply(&request);
        let result = costs.check(read, start, |charges| charges.add_request(&request, &response));
        super::assert_found(result, "COSTS.md allows");
    }
    costs.close();
    Ok(())
}

#[test]
fn a_read_of_the_base_that_the_table_does_not_allow_is_found() -> Result<()> {
    let mut costs = Costs::start(1, 1, named(&[]))?;
    costs.change_objects()?;
    costs.compact()?;
    let keys = RangeRequest { keys_only: true, ..prefix(OBJECTS) };
    for charged in
        [RangeRequest { limit: 5, ..keys.clone() }, RangeRequest { count_only: true, ..keys.clone() }]
    {
        let read = costs.count(|machine| machine.execute(&Request::Range(keys.clone())))?;
        let (request, start) = (Request::Range(charged), costs.run.model.revision);
        let response = costs.run.model.apply(&request);
        let of_base = PageCounts { base: read.base, ..PageCounts::default() };
        let result = costs.check(of_base, start, |charges| charges.add_request(&request, &response));
        super::assert_found(result, "COSTS.md allows");
    }
    costs.close();
    Ok(())
}

struct Costs {
    machine: Machine,
    run: Run,
    table: Table,
    is_compressed: bool,
    /// The revision of the last compaction that is known to have finished.
    swept: i64,
}

impl Costs {
    fn start(seed: u64, size: usize, features: Vec<&'static Feature>) -> Result<Costs> {
        let is_compressed = features.iter().any(|feature| feature.name == "compressed");
        let mut run = Run::prepare(seed, size, features)?;
        run.stop()?;
        let mut machine = None;
        let read = count_pages(|| machine = Some(Machine::start(&run.member().data_dir())));
        let (machine, swept) = (machine.context("it has run")??, run.model.freed);
        let mut costs = Costs { machine, run, table: Table::of_manual(), is_compressed, swept };
        costs.check(read, 0, |charges| charges.add_start())?;
        Ok(costs)
    }

    fn check_all(mut self) -> Result<()> {
        self.compact()?;
        let old = self.run.model.revision;
        self.change_objects()?;
        for request in large_requests(old) {
            self.send(&request)?;
        }
        for round in 0..RANDOM_REQUESTS {
            let mut request = self.run.requests.next(&self.run.model);
            // Most random ranges have few keys.
            if let (0, Request::Range(range)) = (round % 2, &mut request) {
                RangeRequest { key: range.key, range_end: range.range_end, .. } = prefix(OBJECTS);
            }
            self.send(&request)?;
        }
        self.change_objects()?;
        self.catch_up(self.run.model.revision - 5)?;
        self.compact()?;
        // These read few partitions, however large the store is.
        for number in [0, OBJECT_COUNT / 2] {
            self.send(&Request::Put(put(data::key(OBJECTS, number), "")))?;
            self.compact()?;
        }
        self.measure("measuring a limit on keys", "keys")?;
        self.measure("measuring a limit on bytes", "bytes")?;
        self.defragment()?;
        ensure!(self.table.unused().is_empty(), "nothing has checked {:?}", self.table.unused());
        self.close();
        Ok(())
    }

    fn close(self) {
        drop(self.machine);
        self.run.close();
    }

    /// Overwrites, creates and deletes a few objects with a lease, and writes many other values.
    fn change_objects(&mut self) -> Result<()> {
        let id = 2_000_000 + self.run.model.revision;
        self.send(&Request::LeaseGrant(LeaseGrantRequest { id, ttl: data::LONG_TTL }))?;
        for number in 0..4 {
            let key = data::key(OBJECTS, self.run.rng.below(OBJECT_COUNT * self.run.size + 50));
            let (lease, prev_kv) = (if number % 2 == 0 { id } else { 0 }, number < 2);
            self.send(&Request::Put(PutRequest {
                lease,
                prev_kv,
                ..put(key, data::text(number, OBJECT_BYTES))
            }))?;
        }
        self.send(&Request::LeaseRevoke(LeaseRevokeRequest { id }))?;
        (0..20)
            .try_for_each(|n| self.send(&Request::Put(put(data::key("other/", n), data::text(n, 100_000)))))
    }

    fn compact(&mut self) -> Result<()> {
        self.send(&Request::Compact(CompactionRequest { revision: self.run.model.revision, physical: true }))
    }

    /// Checks a request, and the checkpoint after it.
    fn send(&mut self, request: &Request) -> Result<()> {
        let Model { revision: start, compacted, freed, .. } = self.run.model;
        let context = || format!("at revision {start}, for {:.1500}", format!("{request:?}"));
        let read = self.count(|machine| machine.execute(request)).with_context(context)?;
        let response = self.run.model.apply(request);
        let (revision, end) = (self.run.model.revision, self.run.model.compacted);
        ensure!(self.machine.state.view().revision() == revision, "another revision {}", context());
        if end > compacted {
            // It also reads the deletions at the previous compact revision.
            let (after, file_bytes) = (std::mem::replace(&mut self.swept, end) - 1, self.file_bytes()?);
            self.check(read, after, |charges| charges.add_compaction(end, freed, file_bytes))
                .with_context(context)?;
            return self.machine.checkpoint();
        }
        self.check(read, start, |charges| charges.add_request(request, &response)).with_context(context)?;
        let read = self.count(Machine::checkpoint)?;
        self.check(read, start, |charges| charges.add_changes("checkpoint", revision)).with_context(context)
    }

    fn catch_up(&mut self, after: i64) -> Result<()> {
        let read = self.count(|machine| {
            Ok(machine.state.view().changes(after + 1).try_for_each(|change| change.map(drop))?)
        })?;
        self.check(read, after, |charges| charges.add_changes("watch catch-up", i64::MAX))
    }

    fn measure(&mut self, row: &'static str, measure: &str) -> Result<()> {
        let (limiter, role) =
            (Limiter::default(), format!("graven-limit:prefix={OBJECTS},{measure}=9,version=1"));
        limiter.load([Arc::from(role)].iter(), Instant::now(), std::time::Duration::ZERO);
        ensure!(limiter.needs_scan(), "the role is not a limit");
        let read = self.count(|machine| {
            Ok(limiter.measure(&machine.state.store().reader(), || ControlFlow::Continue(()))?)
        })?;
        self.check(read, self.run.model.revision, |charges| charges.add_measurement(row, &prefix(OBJECTS)))
    }

    fn file_bytes(&self) -> Result<usize> {
        Ok(self.run.member().data_dir().join("member/db").metadata()?.len() as usize)
    }

    fn defragment(&mut self) -> Result<()> {
        let pages = self.file_bytes()? / PAGE_BYTES;
        let read = self.count(Machine::defragment)?;
        let store = [(
            "store",
            Pages { index: pages, values: pages * if self.is_compressed { 3 } else { 1 }, base: pages },
        )];
        self.check(read, 0, |charges| charges.add("defragmentation", &store))
    }

    fn count(&mut self, operation: impl FnOnce(&mut Machine) -> Result<()>) -> Result<PageCounts> {
        self.machine.state.store().expire_verifications();
        let mut result = Ok(());
        let read = count_pages(|| result = operation(&mut self.machine));
        result.map(|()| read)
    }

    /// `start` is the revision before the operation.
    fn check(&mut self, read: PageCounts, start: i64, add: impl FnOnce(&mut Charges<'_>)) -> Result<()> {
        let mut charges = Charges::new(&self.run.model, start);
        add(&mut charges);
        let is_compressed = self.machine.state.store().contents().has_compressed_values();
        let dictionary = if is_compressed { DICTIONARY_PAGES } else { 0 };
        self.table.check(read, &charges.list, charges.long_keys(), dictionary)
    }
}

/// Requests that return little of a large range, now and at revision `old`.
fn large_requests(old: i64) -> Vec<Request> {
    let mut requests = Vec::new();
    for revision in [0, old] {
        let all = RangeRequest { revision, ..prefix(OBJECTS) };
        let mut ranges = vec![
            RangeRequest { limit: 5, ..all.clone() },
            RangeRequest { count_only: true, ..all.clone() },
            RangeRequest { keys_only: true, ..all.clone() },
            RangeRequest { min_mod_revision: old, ..all.clone() },
            RangeRequest { max_create_revision: 1, ..all.clone() },
        ];
        ranges.extend((0..5).map(|sort_target| RangeRequest {
            sort_target,
            sort_order: 2,
            limit: 1,
            ..all.clone()
        }));
        requests.extend(ranges.into_iter().map(Request::Range));
    }
    let RangeRequest { key, range_end, .. } = prefix(OBJECTS);
    for target in [CompareTarget::Version, CompareTarget::Value] {
        let (target, result) = (target.into(), CompareResult::Greater.into());
        let compare =
            Compare { target, result, key: key.clone(), range_end: range_end.clone(), target_union: None };
        requests.push(Request::Txn(TxnRequest { compare: vec![compare], ..TxnRequest::default() }));
    }
    requests.push(super::requests::delete_prefix("other/"));
    requests
}
