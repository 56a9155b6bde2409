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
use clap::Args;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use values::Values;

use super::distributions::Lengths;
use super::keys::Keys;
use super::manifests::{Manifests, RUNNING};
use super::wire::Violation;

/// The keys with a lower number are also checked for stale values.
pub(crate) const TRACKED_KEYS: u64 = 1 << 16;
/// Only YCSB's scans start at keys of their own, and this follows all of those.
const SCAN_END: &[u8] = b"user:";
/// A record takes about this much beyond its key and its value.
pub(crate) const RECORD_OVERHEAD_BYTES: u64 = 80;
/// Among other writers, a job remembers which of the last 33 million revisions are its own, in groups of 32.
const REVISION_GROUPS: usize = 1 << 20;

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

/// The read options.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct ReadOptions {
    /// A fixed key and range end. If `None`, single keys from the key space are read.
    #[arg(skip)]
    pub(crate) fixed: Option<(Vec<u8>, Vec<u8>)>,
    /// The maximum number of keys per response, or 0 for no limit.
    #[arg(long, value_name = "COUNT", default_value_t = 0)]
    pub(crate) limit: u64,
    /// Use serializable reads, which the member serves from its local state.
    #[arg(long)]
    pub(crate) serializable: bool,
    /// Return only the number of keys.
    #[arg(long, conflicts_with = "keys_only")]
    pub(crate) count_only: bool,
    /// Return keys without values.
    #[arg(long)]
    pub(crate) keys_only: bool,
    /// Sort the keys by their last change, the newest first.
    #[arg(long)]
    pub(crate) newest_first: bool,
}

#[derive(Clone)]
pub(crate) struct Job {
    /// The share of each [`Action`]. Their sum is 1.
    pub(crate) shares: [f64; 5],
    /// Their names. Reports leave out those without one.
    pub(crate) names: &'static [&'static str],
    pub(crate) keys: Keys,
    /// A value is the sum of so many fields.
    pub(crate) fields: u64,
    pub(crate) field_bytes: Lengths,
    /// The values are generated pods instead, which cannot be verified.
    pub(crate) has_pods: bool,
    pub(crate) scan_keys: Lengths,
    pub(crate) options: ReadOptions,
    /// The keys of each operation other than a scan.
    pub(crate) batch: usize,
    /// Whether even an operation on one key is a transaction. The keys that one writes then follow each other.
    pub(crate) is_txn: bool,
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
    /// `None` if the job has written all its keys, and is their only writer. Otherwise any key may be missing or have
    /// another's value, and only the values of its own revisions are verified. An entry has the number of a group in its
    /// upper half, and a bit for each of these revisions.
    own_revisions: Option<Box<[AtomicU64]>>,
}

impl Records {
    fn new(salt: u64) -> Records {
        Records {
            values: Values { salt },
            next_insert: 0.into(),
            inserted: 0.into(),
            early_inserts: Mutex::default(),
            last_key: Mutex::default(),
            revisions: (0..TRACKED_KEYS).map(|_| 0.into()).collect(),
            own_revisions: None,
        }
    }

    pub(crate) fn inserted(&self) -> u64 {
        self.inserted.load(Ordering::Acquire)
    }

    /// The first `keys` were all written at `revision` or later.
    fn add_preload(&self, keys: u64, revision: i64) {
        self.revisions.iter().take(keys as usize).for_each(|it| it.store(revision, Ordering::Release));
        self.next_insert.store(keys, Ordering::Relaxed);
        self.add_inserted(0, keys);
    }

    fn add_preloaded_key(&self, key: &[u8]) {
        let mut last_key = lock(&self.last_key);
        if key > &last_key[..] {
            key.clone_into(&mut last_key);
        }
    }

    /// The entry of a revision's group, the number of that group in its place, and the revision's bit.
    fn group_of(&self, revision: i64) -> Option<(&AtomicU64, u64, u64)> {
        let (group, bit) = (revision.cast_unsigned() / 32, revision.cast_unsigned() % 32);
        Some((self.own_revisions.as_ref()?.get(group as usize % REVISION_GROUPS)?, group << 32, 1 << bit))
    }

    fn add_own(&self, revision: i64) {
        if let Some((entry, group, bit)) = self.group_of(revision) {
            let add = |old: u64| if old >> 32 == group >> 32 { old | bit } else { group | bit };
            entry.update(Ordering::Relaxed, Ordering::Relaxed, add);
        }
    }

    /// Whether the value of this revision must be one that the job has written.
    fn is_own(&self, revision: Option<i64>) -> bool {
        self.own_revisions.is_none()
            || revision.and_then(|revision| self.group_of(revision)).is_some_and(|(entry, group, bit)| {
                entry.load(Ordering::Relaxed) & (u64::MAX << 32 | bit) == group | bit
            })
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
    /// How often the keys are read, before they may be written.
    reads: u8,
    numbers: Vec<u64>,
    pub(super) keys: Vec<Vec<u8>>,
    /// The most keys that a range returns, or 0 for all.
    limit: u64,
    /// The revision that each key had before the operation.
    revisions: Vec<i64>,
}

impl Operation {
    fn writes(&self) -> bool {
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
    /// That of its last write, or of the view that has it. `None` if the target has no revisions.
    pub revision: Option<i64>,
}

impl Job {
    /// Updates of single keys.
    pub(crate) fn new(keys: Keys, value_bytes: Lengths, salt: u64) -> Job {
        Job {
            shares: Job::only(Action::Update),
            names: &["", "put"],
            keys,
            fields: 1,
            field_bytes: value_bytes,
            has_pods: false,
            scan_keys: Lengths::uniform(1, 1),
            options: ReadOptions::default(),
            batch: 1,
            is_txn: false,
            updates_read: false,
            max_keys: u64::MAX,
            max_time: None,
            records: Records::new(salt).into(),
        }
    }

    /// The same job for keys that others may write too, and that need not exist.
    pub(super) fn among_others(self) -> Job {
        let groups = if self.reads() && !self.has_pods { REVISION_GROUPS } else { 0 };
        let own_revisions = Some((0..groups).map(|_| 0.into()).collect());
        let records =
            Records { own_revisions, revisions: Box::default(), ..Records::new(self.records.values.salt) };
        Job { records: records.into(), ..self }
    }

    pub(crate) fn only(action: Action) -> [f64; 5] {
        ACTIONS.map(|one| f64::from(one == action))
    }

    pub(super) fn reads(&self) -> bool {
        self.shares[Action::Read as usize] + self.shares[Action::Scan as usize] > 0.0
    }

    /// That of the largest record.
    pub(super) fn record_bytes(&self) -> u64 {
        self.fields * self.field_bytes.max
            + self.keys.key(self.keys.space - 1).len() as u64
            + RECORD_OVERHEAD_BYTES
    }

    /// The job that inserts the first `keys`, in batches of about `batch_bytes`.
    pub(crate) fn preload(&self, keys: u64, batch_bytes: u64) -> Job {
        let batch = (batch_bytes / self.record_bytes()).max(1) as usize;
        Job { shares: Job::only(Action::Insert), batch, max_keys: keys, ..self.clone() }
    }

    /// The start and the end of what an operation reads, unless it reads single keys. An end of one zero byte is none,
    /// and an empty one selects only the start.
    fn bounds<'a>(&'a self, operation: &'a Operation) -> Option<(&'a [u8], &'a [u8])> {
        match (operation.action, &self.options.fixed) {
            (Action::Scan, _) => Some((&operation.keys[0], SCAN_END)),
            (Action::Read, Some((start, end))) => Some((start, end)),
            _ => None,
        }
    }

    /// `revision` is that of the write, or 0 if the target has none.
    fn acknowledge(&self, operation: &Operation, revision: i64) {
        self.records.add_own(revision);
        for newest in operation.numbers.iter().filter_map(|number| self.records.revision(*number)) {
            newest.fetch_max(revision, Ordering::Release);
        }
        if let (Action::Insert, Some(&first)) = (operation.action, operation.numbers.first()) {
            self.records.add_inserted(first, first + operation.numbers.len() as u64);
        }
    }

    /// Verifies what a read has found for the key at `index`.
    fn verify(&self, operation: &Operation, index: usize, found: Option<Found<'_>>) -> Result<(), Violation> {
        match found.filter(|found| found.key == operation.keys[index]) {
            None if self.records.own_revisions.is_some() => Ok(()),
            None => Err("wrong response: a key that was written is missing"),
            Some(found) if found.revision.is_some_and(|revision| revision < operation.revisions[index]) => {
                Err("wrong response: a value is older than a write that was acknowledged before the read")
            }
            Some(found) => self.verify_value(found),
        }
    }

    fn verify_value(&self, found: Found<'_>) -> Result<(), Violation> {
        let is_right = self.options.keys_only
            || !self.records.is_own(found.revision)
            || (self.records.values.is_right(found.key, found.value)
                && (!found.value.is_empty() || self.field_bytes.min == 0));
        if is_right {
            Ok(())
        } else {
            Err("wrong response: a value has other bytes than were written to its key")
        }
    }
}

/// Draws the operations, keys and values of one thread.
pub(super) struct Source {
    pub(super) job: Job,
    random: ChaCha8Rng,
    /// With the number of the next pod.
    pods: Option<(Manifests, u64)>,
}

impl Source {
    pub(super) fn new(job: &Job, mut random: ChaCha8Rng) -> Source {
        let pods = job.has_pods.then(|| (Manifests::new(random.random()), 0));
        Source { job: job.clone(), random, pods }
    }

    /// The number of the next key.
    pub(super) fn number(&mut self) -> u64 {
        self.job.keys.number(&mut self.random)
    }

    /// Replaces the contents of `key` with the next key.
    pub(super) fn key(&mut self, key: &mut Vec<u8>) {
        let number = self.number();
        self.job.keys.write(number, key);
    }

    /// Replaces the contents of `value` with a new value for `key`.
    pub(super) fn value(&mut self, key: &[u8], value: &mut Vec<u8>) {
        let Source { job, random, pods } = self;
        if let Some((manifests, number)) = pods {
            value.clear();
            manifests.pod(*number, RUNNING, value);
            *number += 1;
            return;
        }
        let bytes: u64 = (0..job.fields).map(|_| job.field_bytes.draw(random)).sum();
        value.resize(bytes as usize, 0);
        job.records.values.fill(key, random.random(), value);
    }

    fn action(&mut self) -> Action {
        let mut point = self.random.random::<f64>();
        let is_chosen = |action: &Action| {
            point -= self.job.shares[*action as usize];
            point < 0.0
        };
        // Rounding can leave the sum just below 1.
        ACTIONS.into_iter().find(is_chosen).unwrap_or_else(|| self.action())
    }

    /// Prepares the next operation. Returns false if there is none.
    pub(super) fn next(&mut self, operation: &mut Operation) -> bool {
        let action = self.action();
        let (Source { job, random, .. }, Operation { numbers, keys, revisions, .. }) =
            (self, &mut *operation);
        let count = if action == Action::Scan { 1 } else { job.batch as u64 };
        numbers.clear();
        job.keys.grow(job.records.inserted());
        match action {
            Action::Insert => {
                let first = job.records.next_insert.fetch_add(count, Ordering::Relaxed);
                numbers.extend(first..job.max_keys.min(first + count));
                if first + count > job.max_keys {
                    job.records.next_insert.fetch_min(job.max_keys, Ordering::Relaxed);
                }
            }
            Action::Update if job.is_txn => {
                let first = job.keys.first_of(count, random);
                numbers.extend((first..first + count).map(|number| number % job.keys.space));
            }
            // These reads take no turn among sequential keys.
            Action::Read if job.options.fixed.is_some() => numbers.resize(job.batch, 0),
            _ => (0..count).for_each(|_| numbers.push(job.keys.number(random))),
        }
        let reads = match action {
            Action::Read | Action::Scan => 1,
            Action::Insert => 0,
            Action::Update => u8::from(job.updates_read),
            Action::ReadModifyWrite => 1 + u8::from(job.updates_read),
        };
        keys.resize_with(numbers.len(), Vec::new);
        revisions.clear();
        for (number, key) in numbers.iter().zip(keys.iter_mut()) {
            // This often misses the processor's cache, so it comes first.
            if reads > 0 {
                revisions.push(job.records.revision(*number).map_or(0, |it| it.load(Ordering::Acquire)));
            }
            job.keys.write(*number, key);
        }
        if job.max_keys < u64::MAX
            && let Some(greatest) = keys.iter().max()
        {
            job.records.add_preloaded_key(greatest);
        }
        operation.limit = if action == Action::Scan { job.scan_keys.draw(random) } else { job.options.limit };
        (operation.action, operation.reads) = (action, reads);
        !operation.numbers.is_empty()
    }
}

/// Verifies the keys of one scan.
#[derive(Default)]
struct Scan {
    count: u64,
    last: Vec<u8>,
}

impl Scan {
    fn add(&mut self, job: &Job, operation: &Operation, found: Found<'_>) -> Result<(), Violation> {
        self.count += 1;
        if (1..self.count).contains(&operation.limit) || (self.count > 1 && found.key <= &self.last[..]) {
            return Err("wrong response: a scan returned too many keys, or keys out of order");
        }
        found.key.clone_into(&mut self.last);
        if self.count == 1 && operation.action == Action::Scan {
            job.verify(operation, 0, Some(found))
        } else {
            job.verify_value(found)
        }
    }

    /// Returns the number of keys, and prepares for the next scan.
    fn finish(&mut self, job: &Job, operation: &Operation) -> Result<u64, Violation> {
        match std::mem::take(&mut self.count) {
            // A fixed range may have any number of keys.
            count if operation.action != Action::Scan => Ok(count),
            0 => job.verify(operation, 0, None).map(|()| 0),
            count if count < operation.limit && self.last < *lock(&job.records.last_key) => {
                Err("wrong response: a scan ended before its limit, and before the last key")
            }
            count => Ok(count),
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::values::ValueSizes;
    use super::*;
    use crate::load::{Distribution, KeyFormat};

    pub(super) fn job(min: u64, max: u64) -> Job {
        let keys = Keys::new(KeyFormat::Plain, 8, 5, Distribution::Sequential);
        Job::new(keys, Lengths::uniform(min, max), 0)
    }

    #[test]
    fn values_have_the_requested_sizes() {
        for (text, min, max) in
            [("0", 0, 0), ("256", 256, 256), ("10-2000", 10, 2000), ("4194304", 1 << 22, 1 << 22)]
        {
            assert_eq!(text.parse(), Ok(ValueSizes { min, max, are_pods: false }));
            let mut source = Source::new(&job(min as u64, max as u64), ChaCha8Rng::seed_from_u64(1));
            let (mut value, mut longest) = (Vec::new(), 0);
            for _ in 0..if min == max { 2 } else { 300 } {
                source.value(b"key", &mut value);
                assert!((min..=max).contains(&value.len()), "{text}");
                longest = value.len().max(longest);
            }
            assert!(longest >= max / 2, "{text}");
        }
        for wrong in ["", "x", "9-3", "-1", "5000000"] {
            assert!(wrong.parse::<ValueSizes>().is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn among_other_writers_only_the_values_of_its_own_revisions_are_verified() {
        let job = Job { shares: Job::only(Action::Read), ..job(20, 20) }.among_others();
        let is_verified = |revision| {
            job.verify_value(Found { key: b"key", value: &[7; 20], revision: Some(revision) }).is_err()
        };
        let wrapped = 40 + 32 * REVISION_GROUPS as i64;
        [40, 42].into_iter().for_each(|revision| job.records.add_own(revision));
        assert_eq!([8, 40, 41, 42, wrapped].map(is_verified), [false, true, false, true, false]);
        job.records.add_own(wrapped + 1);
        assert_eq!([41, wrapped, wrapped + 1].map(is_verified), [false, false, true]);
    }
}
