//! Executes a job's operations on an embedded store.

use std::cell::{Cell, RefCell};
use std::ops::{Bound, ControlFlow};

use graven::{Batch, KeyRange, ViewEntry};
use rand_chacha::ChaCha8Rng;

use super::{Found, Job, Operation, Scan, Source};
use crate::error::{Error, Result};
use crate::load::wire::Violation;
use crate::measure::printable;
use crate::runner::{Call, Caller};

/// A store that a job can run on. Every write is durable when it returns.
pub trait Store: Sync {
    /// Puts the values atomically. Returns the revision, or 0 if the store has none.
    fn write(&self, keys: &[Vec<u8>], values: &[Vec<u8>]) -> Result<i64>;

    /// Calls `visit` once for each key, in their order.
    fn read(&self, keys: &[Vec<u8>], visit: &mut dyn FnMut(Option<Found<'_>>)) -> Result<()>;

    /// Visits up to `limit` keys, which is at least 1, from `start` on and before `end`.
    fn scan(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        limit: u64,
        visit: &mut dyn FnMut(Found<'_>),
    ) -> Result<()>;

    /// `None` if the store does not measure them.
    fn stages(&self) -> Option<graven::Stages> {
        None
    }

    /// Closes the store.
    fn close(self: Box<Self>) -> Result<()>;
}

/// One in this many gets asks for the key's own revision. Beyond the memory that can cost a second read of the device,
/// which a program's `get` does not pay. The others check the revision of their view.
const GETS_PER_ENTRY: u32 = 16;

thread_local! {
    static BATCH: RefCell<Batch> = RefCell::default();
    static GETS: Cell<u32> = const { Cell::new(0) };
}

impl Store for graven::Store {
    fn write(&self, keys: &[Vec<u8>], values: &[Vec<u8>]) -> Result<i64> {
        let written = match keys {
            [key] => self.put(key, &values[0]),
            _ => BATCH.with_borrow_mut(|batch| {
                batch.clear();
                keys.iter().zip(values).for_each(|(key, value)| _ = batch.put(key, value));
                graven::Store::write(self, batch)
            }),
        };
        written.map_err(failed)
    }

    fn read(&self, keys: &[Vec<u8>], visit: &mut dyn FnMut(Option<Found<'_>>)) -> Result<()> {
        let view = self.view().map_err(failed)?;
        if let [key] = keys {
            GETS.set((GETS.get() + 1) % GETS_PER_ENTRY);
            if GETS.get() == 0 {
                visit(view.entry(key).map_err(failed)?.as_ref().map(found));
            } else {
                let revision = Some(view.revision());
                visit(view.get(key).map_err(failed)?.as_deref().map(|value| Found { key, value, revision }));
            }
            return Ok(());
        }
        for (key, value) in keys.iter().zip(view.get_many(keys).map_err(failed)?) {
            visit(value.as_deref().map(|value| Found { key, value, revision: None }));
        }
        Ok(())
    }

    fn scan(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        mut limit: u64,
        visit: &mut dyn FnMut(Found<'_>),
    ) -> Result<()> {
        let range = KeyRange::from((Bound::Included(start), end.map_or(Bound::Unbounded, Bound::Excluded)));
        let scanned = self.view().map_err(failed)?.scan(range, |entry| {
            visit(found(&entry));
            limit -= 1;
            if limit == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        scanned.map(drop).map_err(failed)
    }

    fn stages(&self) -> Option<graven::Stages> {
        Some(graven::Store::stages(self))
    }

    fn close(self: Box<Self>) -> Result<()> {
        graven::Store::close(*self).map_err(failed)
    }
}

fn found<'e>(entry: &'e ViewEntry<'_>) -> Found<'e> {
    Found { key: entry.key, value: &entry.value, revision: Some(entry.mod_revision) }
}

pub(crate) fn failed(error: graven::Error) -> Error {
    let text = printable(&error.to_string());
    match error {
        graven::Error::Corrupt { .. } => wrong_data(&text),
        graven::Error::NoSpace { .. } => Error::Wrong("the disk is full: free some space".to_owned()),
        _ => Error::Wrong(format!("the store failed: {text}")),
    }
}

pub(crate) fn wrong_data(what: &str) -> Error {
    Error::Wrong(format!("the disk returned stale or wrong data: {what}"))
}

/// One thread of a job.
pub(crate) struct StoreCaller<'s> {
    store: &'s dyn Store,
    source: Source,
    operation: Operation,
    values: Vec<Vec<u8>>,
    scan: Scan,
}

impl<'s> StoreCaller<'s> {
    pub(crate) fn new(store: &'s dyn Store, job: &Job, random: ChaCha8Rng) -> StoreCaller<'s> {
        let mut source = Source::new(job, random);
        // A store has no range of a single key.
        if let Some((key, end)) = source.job.options.fixed.as_mut().filter(|(_, end)| end.is_empty()) {
            *end = [key, &b"\0"[..]].concat();
        }
        StoreCaller {
            store,
            source,
            operation: Operation::default(),
            values: Vec::new(),
            scan: Scan::default(),
        }
    }
}

impl Caller for StoreCaller<'_> {
    fn call(&mut self) -> Result<Option<Call>> {
        let StoreCaller { store, source, operation, values, scan } = self;
        if !source.next(operation) {
            return Ok(None);
        }
        let (job, mut verified, mut keys) =
            (&source.job, Ok::<(), Violation>(()), operation.keys.len() as u64);
        if let Some((start, end)) = job.bounds(operation) {
            let visit = &mut |found: Found<'_>| verified = verified.and(scan.add(job, operation, found));
            let limit = if operation.limit == 0 { u64::MAX } else { operation.limit };
            store.scan(start, Some(end).filter(|end| *end != [0]), limit, visit)?;
            verified = verified.and(scan.finish(job, operation).map(|count| keys = count));
        } else {
            for _ in 0..operation.reads {
                let mut index = 0;
                store.read(&operation.keys, &mut |found| {
                    verified = verified.and(job.verify(operation, index, found));
                    index += 1;
                })?;
            }
        }
        verified.map_err(|why| wrong_data(why.trim_start_matches("wrong response: ")))?;
        if operation.writes() {
            values.resize_with(operation.keys.len(), Vec::new);
            operation.keys.iter().zip(&mut *values).for_each(|(key, value)| source.value(key, value));
            source.job.acknowledge(operation, store.write(&operation.keys, values)?);
        }
        Ok(Some(Call { kind: operation.action as usize, keys, latency: None }))
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;
    use crate::load::distributions::{Distribution, Lengths};
    use crate::load::job::Action;
    use crate::load::keys::{KeyFormat, Keys};

    const KEY: &str = "key-000000000001";

    /// A job with three keys, which are in the store.
    fn preloaded(store: &graven::Store) -> Job {
        let keys = Keys::new(KeyFormat::Plain, 16, 3, Distribution::Sequential);
        let job = Job::new(keys, Lengths::uniform(40, 40), 1);
        calls(store, &job.preload(3, 300), 5).unwrap();
        assert_eq!((job.records.inserted(), store.keys(..).unwrap().count()), (3, 3));
        job
    }

    fn calls(store: &graven::Store, job: &Job, count: usize) -> Result<(), String> {
        let mut caller = StoreCaller::new(store, job, ChaCha8Rng::seed_from_u64(1));
        (0..count).try_for_each(|_| caller.call().map(drop)).map_err(|error| error.to_string())
    }

    #[test]
    fn every_kind_of_read_finds_a_missing_key_and_the_value_of_another() {
        for (action, batch) in
            [(Action::Read, 1), (Action::Read, 3), (Action::Scan, 1), (Action::ReadModifyWrite, 1)]
        {
            let store = graven::Store::temporary().unwrap();
            let job = Job {
                shares: Job::only(action),
                batch,
                scan_keys: Lengths::uniform(2, 2),
                ..preloaded(&store)
            };
            assert_eq!(calls(&store, &job, 3), Ok(()));
            store.put(KEY, store.get("key-000000000002").unwrap().unwrap()).unwrap();
            assert!(
                calls(&store, &job, 3).unwrap_err().ends_with("than were written to its key"),
                "{action:?}"
            );
            store.delete(KEY).unwrap();
            assert!(calls(&store, &job, 3).unwrap_err().ends_with("is missing"), "{action:?}");
        }
    }

    #[test]
    fn a_scan_must_not_end_early() {
        let store = graven::Store::temporary().unwrap();
        let job =
            Job { shares: Job::only(Action::Scan), scan_keys: Lengths::uniform(9, 9), ..preloaded(&store) };
        assert_eq!(calls(&store, &job, 3), Ok(()));
        store.delete("key-000000000002").unwrap();
        assert!(calls(&store, &job, 1).unwrap_err().ends_with("before the last key"));
    }

    #[test]
    fn a_read_finds_a_lost_update() {
        let (store, stale) = (graven::Store::temporary().unwrap(), graven::Store::temporary().unwrap());
        let job = preloaded(&store);
        preloaded(&stale);
        let reads = Job { shares: Job::only(Action::Read), ..job.clone() };
        assert_eq!(calls(&stale, &reads, 3), Ok(()));
        calls(&store, &job, 1).unwrap();
        assert_eq!(calls(&store, &reads, 3), Ok(()));
        assert!(calls(&stale, &reads, 3).unwrap_err().contains("older than a write"));

        // Now only the key's own revision shows it. Each of the three keys is asked for that once.
        stale.put("other", "").unwrap();
        let error = calls(&stale, &reads, 3 * GETS_PER_ENTRY as usize).unwrap_err();
        assert!(error.contains("older than a write"));
    }
}
