//! The steps in which the library has the directory, between two runs of the member.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use api::etcdserverpb::request_op::Request as Op;
use api::etcdserverpb::{DeleteRangeRequest, LeaseLeasesRequest, PutRequest, RequestOp};
use bytes::Bytes;
use graven::{Batch, Error, KeyRange, LeaseId, Options, Retention, Store, Transaction};
use harness::test_support::until;
use tests::twin::{Request, difference};

use super::data::{self, OBJECT_BYTES, OBJECTS, SECRETS};
use super::model::{Model, contains};
use super::requests::{flatten, put};
use super::run::{Run, block_on};
use crate::library::contents::key_values;

const TRANSACTIONS: usize = 12;
const COUNTING_THREADS: usize = 4;
/// Of each thread.
const INCREMENTS: usize = 25;
const LEASES: usize = 40;

/// What a transaction has written so far. `None` is a deletion.
type Writes = BTreeMap<Bytes, Option<PutRequest>>;

/// Stops the member, and opens its directory with its settings.
fn open(run: &mut Run) -> Result<Store> {
    run.stop()?;
    let options = Options::new().retention(Retention::All).uncompressed_prefix(SECRETS);
    let compresses = run.member().flag("--compression") == Some("true");
    Ok(options.compression(compresses).open(run.member().data_dir())?)
}

pub(crate) fn use_library(run: &mut Run) -> Result<bool> {
    let store = open(run)?;
    for _ in 0..TRANSACTIONS {
        random_transaction(run, &store)?;
    }
    contend(&mut run.model, &store)?;
    let old = run.rng.between(run.model.compacted.max(1), run.model.revision);
    for revision in [old, run.model.revision] {
        let expected = run.model.keys_at(b"\0", b"\0", revision).into_iter().cloned().collect();
        if let Some(difference) = difference(&expected, &key_values(&store.view_at(revision)?)?) {
            bail!("the view at {revision} (subject) differs from the model (reference):\n{difference}");
        }
    }
    store.close()?;
    run.start().map(|()| true)
}

/// Runs the operations of some random requests in one transaction, which commits or returns an error.
fn random_transaction(run: &mut Run, store: &Store) -> Result<()> {
    let mut ops: Vec<_> = (0..8).flat_map(|_| operations(run.requests.next(&run.model))).collect();
    // Few random deletions have both a range and keys in it.
    let object = run.rng.below(data::OBJECT_COUNT * run.size);
    let (key, range_end) = (data::key(OBJECTS, object), data::key(OBJECTS, object + 1));
    let deletion = Op::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false });
    ops.insert(run.rng.below(ops.len() + 1), deletion);
    let commits = !run.rng.one_in(3);
    let last_attempt = Cell::new(Ok(Writes::new()));
    let result = store.transaction(|txn| {
        let mut writes = Writes::new();
        let checked = ops.iter().try_for_each(|op| execute(op, txn, &run.model, &mut writes));
        last_attempt.set(checked.map(|()| writes));
        if commits { Ok(()) } else { Err(anyhow!("the closure gives up")) }
    });
    let writes = last_attempt.into_inner()?;
    ensure!(result.is_ok() == commits, "the transaction has returned {result:?}");
    let revision = run.model.revision + 1;
    for (key, write) in writes.into_iter().filter(|_| commits) {
        match write {
            Some(put) => _ = run.model.put(&put, revision),
            None => _ = run.model.delete(&DeleteRangeRequest { key, ..Default::default() }, revision),
        }
    }
    ensure!(store.revision()? == run.model.revision, "the model is at revision {}", run.model.revision);
    Ok(())
}

fn operations(request: Request) -> Vec<Op> {
    let branch: Vec<RequestOp> = match request {
        Request::Range(range) => return vec![Op::RequestRange(range)],
        Request::Put(put) => return vec![Op::RequestPut(put)],
        Request::DeleteRange(delete) => return vec![Op::RequestDeleteRange(delete)],
        Request::Txn(txn) => txn.success,
        _ => Vec::new(),
    };
    flatten(&branch).into_iter().cloned().collect()
}

fn key_range(start: &[u8], end: &[u8]) -> KeyRange {
    match end {
        [] => KeyRange::key(start),
        [0] => (start..).into(),
        _ => (start..end).into(),
    }
}

/// The keys and values that a transaction must see in a range.
fn visible(start: &[u8], end: &[u8], model: &Model, writes: &Writes) -> BTreeMap<Bytes, Bytes> {
    let stored = model.keys(start, end).into_iter().filter(|kv| !writes.contains_key(&kv.key));
    let written = writes.values().flatten().filter(|put| contains(start, end, &put.key));
    let stored = stored.map(|kv| (kv.key.clone(), kv.value.clone()));
    stored.chain(written.map(|put| (put.key.clone(), put.value.clone()))).collect()
}

/// Executes an operation without its options, and then reads its keys.
fn execute(op: &Op, txn: &mut Transaction, model: &Model, writes: &mut Writes) -> Result<()> {
    let (start, end) = match op {
        Op::RequestRange(range) => (&range.key, &range.range_end[..]),
        Op::RequestPut(PutRequest { key, value, lease, .. }) => {
            let lease = LeaseId::new(*lease).filter(|_| model.leases.contains_key(lease));
            match lease {
                Some(lease) => txn.put_with_lease(key, value, lease)?,
                None => txn.put(key, value)?,
            }
            let lease = lease.map_or(0, LeaseId::get);
            writes.insert(key.clone(), Some(PutRequest { lease, ..put(key.clone(), value.clone()) }));
            (key, &[][..])
        }
        Op::RequestDeleteRange(DeleteRangeRequest { key, range_end, .. }) => {
            txn.delete_range(key_range(key, range_end))?;
            let deleted = visible(key, range_end, model, writes);
            writes.extend(deleted.into_keys().map(|key| (key, None)));
            (key, &range_end[..])
        }
        Op::RequestTxn(_) => unreachable!("the operations are flat"),
    };
    let pairs =
        txn.range(key_range(start, end)).map(|pair| pair.map(|(key, value)| (key.into(), value.into())));
    let pairs = pairs.collect::<Result<Vec<(Bytes, Bytes)>, _>>()?;
    let found = (txn.get(start)?.map(Bytes::from), txn.count(key_range(start, end))? as usize, pairs);
    let pairs = Vec::from_iter(visible(start, end, model, writes));
    let expected = (visible(start, &[], model, writes).into_values().next(), pairs.len(), pairs);
    match difference(&expected, &found) {
        Some(difference) => {
            bail!("a transaction (subject) differs from the model (reference):\n{difference}")
        }
        None => Ok(()),
    }
}

/// What a transaction without writes has read of the counter and the owner, and the revisions during its call.
type Report = ([Option<Vec<u8>>; 2], RangeInclusive<i64>);

/// Threads increment a counter while leases on another key end. After a conflict a closure only reads both keys, and
/// some revision must have that pair. The threads decide the order of the revisions, but not their number.
fn contend(model: &mut Model, store: &Store) -> Result<()> {
    let reports = thread::scope(|scope| {
        let threads: Vec<_> = (0..COUNTING_THREADS).map(|_| scope.spawn(|| count(store))).collect();
        for term in 0..LEASES {
            let lease = store.grant_lease(Duration::from_secs(3600))?;
            store.put_with_lease("owner", term.to_string(), lease)?;
            store.revoke_lease(lease)?;
        }
        threads.into_iter().map(|thread| thread.join().unwrap()).collect::<Result<Vec<_>>>()
    })?;
    let mut counted = 0;
    for revision in model.revision + 1..=store.revision()? {
        let view = store.view_at(revision)?;
        match (view.entry("owner")?, model.get(b"owner")) {
            (Some(owner), None) => {
                let lease = owner.lease.context("the owner has a lease")?.get();
                model.put(&PutRequest { lease, ..put("owner", owner.value.to_vec()) }, revision);
            }
            (None, Some(owner)) => model.end_lease(owner.lease),
            _ => {
                counted += 1;
                model.put(&put("counter", counted.to_string()), revision);
            }
        }
    }
    ensure!(counted == COUNTING_THREADS * INCREMENTS, "{counted} increments are committed");
    for (read, mut revisions) in reports.concat() {
        let value_at =
            |key: &str, at| model.keys_at(key.as_bytes(), b"", at).pop().map(|kv| kv.value.to_vec());
        let has_existed = revisions.any(|at| ["counter", "owner"].map(|key| value_at(key, at)) == read);
        ensure!(has_existed, "a transaction has returned a state that never existed: {read:?}");
    }
    Ok(())
}

fn count(store: &Store) -> Result<Vec<Report>> {
    let (mut increments, mut reports) = (0, Vec::new());
    while increments < INCREMENTS {
        let (before, runs) = (store.revision()?, Cell::new(0));
        let read = store.transaction(|txn| {
            runs.update(|runs| runs + 1);
            let counter = txn.get("counter")?;
            if runs.get() > 1 {
                return anyhow::Ok(Some([counter, txn.get("owner")?]));
            }
            let number: usize = counter.map_or(Ok(0), |text| String::from_utf8_lossy(&text).parse())?;
            txn.put("counter", (number + 1).to_string())?;
            Ok(None)
        })?;
        match read {
            Some(read) => reports.push((read, before..=store.revision()?)),
            None => increments += 1,
        }
    }
    Ok(reports)
}

/// Lets a lease with some objects expire. A member with long timers grants no short lease, so the library does. The
/// member then has short timers only while the test polls.
pub(crate) fn expire_lease(run: &mut Run) -> Result<bool> {
    let store = open(run)?;
    let first = run.rng.below(data::OBJECT_COUNT * run.size);
    let puts = [first, first + 1].map(|n| put(data::key(OBJECTS, n), data::text(n, OBJECT_BYTES)));
    let lease = loop {
        let (lease, mut batch) = (store.grant_lease(Duration::from_secs(2))?, Batch::new());
        puts.iter().for_each(|put| _ = batch.put_with_lease(&put.key, &put.value, lease));
        match store.write(&batch) {
            Err(Error::LeaseNotFound) => {}
            result => break result.map(|_| lease.get())?,
        }
    };
    store.close()?;
    let revision = run.model.revision + 1;
    puts.into_iter().for_each(|put| _ = run.model.put(&PutRequest { lease, ..put }, revision));
    run.model.end_lease(lease);

    let short_timers = ["--election-timeout=100", "--heartbeat-interval=10"];
    short_timers.iter().for_each(|flag| run.member_mut().set_flag(flag));
    run.start()?;
    let mut client = run.clients().lease;
    block_on(until("the lease expires", async || {
        Ok(client.lease_leases(LeaseLeasesRequest {}).await?.get_ref().leases.iter().all(|it| it.id != lease))
    }))?;
    drop(client);
    run.stop()?;
    short_timers.iter().for_each(|flag| run.member_mut().unset_flag(flag));
    run.start().map(|()| true)
}
