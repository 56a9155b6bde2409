//! A job: which operations a load of keys makes, and what their results must be. It knows no target. `store` executes
//! its operations on an embedded store, and `calls` on a cluster.

pub(super) mod calls;
pub(crate) mod store;
pub(crate) mod values;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base::threads::lock;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use values::Values;

use super::distribution::Lengths;
use super::keys::Keys;
use super::workload::Violation;

/// The keys with a lower number are also checked for stale values.
pub(crate) const TRACKED_KEYS: u64 = 1 << 16;
/// Only YCSB's scans start at keys of their own, and this follows all of those.
const SCAN_END: &[u8] = b"user:";
/// A record takes about this much beyond its key and its value.
const RECORD_OVERHEAD_BYTES: u64 = 48;

/// The kinds of operation, in the order of [`Job::shares`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Action {
    #[default]
    Read,
    Update,
    Insert,
    Scan,
    ReadModifyWrite,
}

const ACTIONS: [Action; 5] =
    [Action::Read, Action::Update, Action::Insert, Action::Scan, Action::ReadModifyWrite];

#[derive(Clone)]
pub(crate) struct Job {
    /// The weight of each [`Action`].
    pub(crate) shares: [f64; 5],
    /// Their names in reports.
    pub(crate) names: &'static [&'static str; 5],
    pub(crate) keys: Keys,
    /// A value is the sum of so many fields.
    pub(crate) fields: u64,
    pub(crate) field_bytes: Lengths,
    pub(crate) scan_keys: Lengths,
    /// The start and the end of all scans. `None`: each starts at a key of its own.
    pub(crate) range: Option<(Vec<u8>, Vec<u8>)>,
    /// The keys of each operation other than a scan.
    pub(crate) batch: usize,
    /// Whether the keys that one operation writes follow each other.
    pub(crate) is_consecutive: bool,
    /// Whether an update reads the value first, as it must if it changes a single field.
    pub(crate) updates_read: bool,
    /// Inserts end below this number.
    pub(crate) max_keys: u64,
    /// Ends a load of a number of operations early.
    pub(crate) max_time: Option<Duration>,
    pub(crate) records: Arc<Records>,
}

/// What all threads know about the keys of one target.
pub(crate) struct Records {
    values: Values,
    next_insert: AtomicU64,
    /// All keys with a lower number have been inserted.
    inserted: AtomicU64,
    /// The first number and the end of each insert that has overtaken an earlier one.
    early_inserts: Mutex<BTreeMap<u64, u64>>,
    /// The greatest key of the preload.
    last_key: Mutex<Vec<u8>>,
    /// For each tracked key, the newest revision at which a write was acknowledged.
    revisions: Box<[AtomicI64]>,
}

impl Records {
    pub(crate) fn new(salt: u64) -> Arc<Records> {
        Arc::new(Records {
            values: Values { salt },
            next_insert: 0.into(),
            inserted: 0.into(),
            early_inserts: Mutex::default(),
            last_key: Mutex::default(),
            revisions: (0..TRACKED_KEYS).map(|_| 0.into()).collect(),
        })
    }

    pub(crate) fn inserted(&self) -> u64 {
        self.inserted.load(Ordering::Acquire)
    }

    /// The first `keys` were all written at `revision` or later.
    pub(super) fn add_preload(&self, keys: u64, revision: i64) {
        (0..keys)
            .map_while(|number| self.revision(number))
            .for_each(|it| it.store(revision, Ordering::Release));
        self.add_inserted(0, keys);
    }

    fn add_inserted(&self, first: u64, end: u64) {
        let mut early = lock(&self.early_inserts);
        early.insert(first, end);
        while let Some(end) = early.remove(&self.inserted()) {
            self.inserted.store(end, Ordering::Release);
        }
    }

    fn revision(&self, number: u64) -> Option<&AtomicI64> {
        self.revisions.get(usize::try_from(number).ok()?)
    }
}

/// One operation. Its buffers are used again.
#[derive(Clone, Debug, Default)]
pub(super) struct Operation {
    pub(super) action: Action,
    /// How often the keys are read, before they are written if `values` has theirs.
    pub(super) reads: u8,
    numbers: Vec<u64>,
    pub(super) keys: Vec<Vec<u8>>,
    pub(super) values: Vec<Vec<u8>>,
    /// The most keys that a scan returns.
    pub(super) limit: u64,
    /// The revision that each key had before the operation.
    revisions: Vec<i64>,
}

impl Operation {
    pub(super) fn writes(&self) -> bool {
        !matches!(self.action, Action::Read | Action::Scan)
    }
}

/// A key as a target has returned it.
#[derive(Clone, Copy, Debug)]
pub struct Found<'a> {
    /// The key.
    pub key: &'a [u8],
    /// Its value.
    pub value: &'a [u8],
    /// That of its last write, if the target has revisions.
    pub revision: Option<i64>,
}

impl Job {
    /// Updates of single keys.
    pub(crate) fn new(keys: Keys, value_bytes: Lengths, salt: u64) -> Job {
        Job {
            shares: Job::only(Action::Update),
            names: &["range", "put", "insert", "range", "read-modify-write"],
            keys,
            fields: 1,
            field_bytes: value_bytes,
            scan_keys: Lengths::uniform(1, 1),
            range: None,
            batch: 1,
            is_consecutive: false,
            updates_read: false,
            max_keys: u64::MAX,
            max_time: None,
            records: Records::new(salt),
        }
    }

    pub(crate) fn only(action: Action) -> [f64; 5] {
        ACTIONS.map(|one| f64::from(one == action))
    }

    pub(super) fn has(&self, action: Action) -> bool {
        self.shares[action as usize] > 0.0
    }

    /// That of the largest record.
    pub(super) fn record_bytes(&self) -> u64 {
        self.fields * self.field_bytes.max + self.keys.bytes() as u64 + RECORD_OVERHEAD_BYTES
    }

    /// The job that inserts the first `keys`, in batches of about `batch_bytes`.
    pub(crate) fn preload(&self, keys: u64, batch_bytes: u64) -> Job {
        let batch = (batch_bytes / self.record_bytes()).max(1) as usize;
        Job { shares: Job::only(Action::Insert), batch, max_keys: keys, ..self.clone() }
    }

    /// Prepares the next operation. Returns false if there is none.
    pub(super) fn next(&mut self, random: &mut ChaCha8Rng, operation: &mut Operation) -> bool {
        let mut point = random.random::<f64>() * self.shares.iter().sum::<f64>();
        let is_chosen = |action: &Action| {
            point -= self.shares[*action as usize];
            point < 0.0
        };
        let action = ACTIONS.into_iter().find(is_chosen).unwrap_or_default();
        let Operation { numbers, keys, values, revisions, .. } = operation;
        let count = if action == Action::Scan { 1 } else { self.batch as u64 };
        numbers.clear();
        self.keys.grow(self.records.inserted());
        match action {
            Action::Insert => {
                let first = self.records.next_insert.fetch_add(count, Ordering::Relaxed);
                numbers.extend(first..self.max_keys.min(first + count));
                if first + count > self.max_keys {
                    self.records.next_insert.fetch_min(self.max_keys, Ordering::Relaxed);
                }
            }
            Action::Update if self.is_consecutive => {
                let first = self.keys.first_of(count, random);
                numbers.extend((first..first + count).map(|number| number % self.keys.space));
            }
            _ => numbers.extend((0..count).map(|_| self.keys.number(random))),
        }
        keys.resize_with(numbers.len(), Vec::new);
        numbers.iter().zip(keys.iter_mut()).for_each(|(number, key)| self.keys.write_any(*number, key));
        if let Some(greatest) = keys.iter().filter(|_| self.max_keys < u64::MAX).max() {
            let mut last_key = lock(&self.records.last_key);
            *last_key = greatest.max(&last_key).clone();
        }

        let reads = match action {
            Action::Read | Action::Scan => 1,
            Action::Insert => 0,
            Action::Update => u8::from(self.updates_read),
            Action::ReadModifyWrite => 1 + u8::from(self.updates_read),
        };
        revisions.clear();
        let revision =
            |number: &u64| self.records.revision(*number).map_or(0, |it| it.load(Ordering::Acquire));
        revisions.extend(numbers.iter().filter(|_| reads > 0).map(revision));
        if !matches!(action, Action::Read | Action::Scan) {
            values.resize_with(keys.len(), Vec::new);
            for (key, value) in keys.iter().zip(values) {
                let bytes: u64 = (0..self.fields).map(|_| self.field_bytes.draw(random)).sum();
                value.resize(bytes as usize, 0);
                self.records.values.fill(key, random.random(), value);
            }
        }
        operation.limit = if action == Action::Scan { self.scan_keys.draw(random) } else { 1 };
        (operation.action, operation.reads) = (action, reads);
        !operation.numbers.is_empty()
    }

    /// The start and the end of a scan. An end of one zero byte is none.
    pub(super) fn bounds<'a>(&'a self, operation: &'a Operation) -> (&'a [u8], &'a [u8]) {
        self.range.as_ref().map_or((&operation.keys[0], SCAN_END), |(start, end)| (start, end))
    }

    /// `revision` is that of the write, or 0 if the target has none.
    pub(super) fn acknowledge(&self, operation: &Operation, revision: i64) {
        for newest in operation.numbers.iter().filter_map(|number| self.records.revision(*number)) {
            newest.fetch_max(revision, Ordering::Release);
        }
        if let (Action::Insert, Some(&first)) = (operation.action, operation.numbers.first()) {
            self.records.add_inserted(first, first + operation.numbers.len() as u64);
        }
    }

    /// Verifies what a read has found for the key at `index`. A job reads only keys that it has written.
    pub(super) fn verify(
        &self,
        operation: &Operation,
        index: usize,
        found: Option<Found<'_>>,
    ) -> Result<(), Violation> {
        match found.filter(|found| found.key == operation.keys[index]) {
            None => Err("wrong response: a key that was written is missing"),
            Some(found) if found.revision.is_some_and(|revision| revision < operation.revisions[index]) => {
                Err("wrong response: a value is older than a write that was acknowledged before the read")
            }
            Some(found) => self.verify_value(found),
        }
    }

    fn verify_value(&self, found: Found<'_>) -> Result<(), Violation> {
        let is_right = self.records.values.is_right(found.key, found.value)
            && (!found.value.is_empty() || self.field_bytes.min == 0);
        if is_right {
            Ok(())
        } else {
            Err("wrong response: a value has other bytes than were written to its key")
        }
    }
}

/// Verifies the keys of one scan.
#[derive(Default)]
pub(super) struct Scan {
    count: u64,
    last: Vec<u8>,
}

impl Scan {
    pub(super) fn add(
        &mut self,
        job: &Job,
        operation: &Operation,
        found: Found<'_>,
    ) -> Result<(), Violation> {
        self.count += 1;
        if self.count > operation.limit || (self.count > 1 && found.key <= &self.last[..]) {
            return Err("wrong response: a scan returned too many keys, or keys out of order");
        }
        self.last.clear();
        self.last.extend_from_slice(found.key);
        if self.count == 1 && job.range.is_none() {
            job.verify(operation, 0, Some(found))
        } else {
            job.verify_value(found)
        }
    }

    /// Returns the number of keys, and prepares for the next scan.
    pub(super) fn finish(&mut self, job: &Job, operation: &Operation) -> Result<u64, Violation> {
        match std::mem::take(&mut self.count) {
            0 if job.range.is_none() => job.verify(operation, 0, None).map(|()| 0),
            count
                if count < operation.limit
                    && job.range.is_none()
                    && self.last < *lock(&job.records.last_key) =>
            {
                Err("wrong response: a scan ended before its limit, and before the last key")
            }
            count => Ok(count),
        }
    }
}
