//! etcd's hashes over the history.
//!
//! `HashKV` is the CRC-32C of the bytes `key` (etcd's bucket name), followed by etcd's key and value of every record up
//! to a revision R. The hash must not depend on how far the compaction at C has come. So etcd includes a record at or
//! below C only if it is a put and its key's newest record at R. etcd has two special cases. If no key exists at R, it
//! skips that test and hashes whatever the compaction kept. And it leaves out a tombstone exactly at C, which releases
//! before 3.4.34 dropped.
//!
//! The hash of a compaction at R has two parts: the records up to the previous compact revision C, and the changes in
//! (C, R]. The compaction at R keeps every record of the first part. So only the changes must be hashed before it, and
//! the first part can follow at any time until the next compaction. The two CRCs are then combined.
//!
//! The base has the records up to C in key order. So the walk computes the CRC of each, sorts those by revision
//! (`old_states.rs`), and combines them.
//!
//! Members compare their hashes, so a hash covers only verified copies of the records.

use std::fmt;

use base::thresholds::crossed;

use super::crc::{crc_append, crc_combine};
use super::old_states::{OldStates, Taken};
use crate::error::Error;
use crate::mvcc::inconsistencies::malformed_record;
use crate::mvcc::layout::record::Record;
use crate::mvcc::layout::varint;
use crate::mvcc::read::contents::{Contents, decode_head};
use crate::mvcc::{KeyRange, Revision, StoredRecord, SystemBucket};
use crate::thresholds::{HASH_INPUT_BYTES, LOOKUPS_PER_VERIFICATION};

/// The result of `HashKV`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashKv {
    /// CRC-32C of the history.
    pub hash: u32,
    /// The last revision that the hash covers.
    pub revision: i64,
    /// The compact revision at the time of the hash.
    pub compact_revision: i64,
}

/// An incremental hash of the history. Each slice may use a newer view, so no view is held for long.
pub struct HashWalk {
    revision: i64,
    compact: i64,
    /// Whether etcd's set of kept revisions has any, which decides how the records up to `compact` are hashed.
    any_kept: bool,
    /// The bump record's revision until it is hashed; see `etcd_records.rs`.
    bump: Option<Revision>,
    hash: u32,
    /// The revision at which the next slice starts.
    next: Revision,
    /// The caller guarantees that no record is dropped during the walk.
    nothing_dropped: bool,
    /// The length of what this walk has hashed.
    bytes: u64,
    /// The changes after `compact`, if an earlier walk has hashed them.
    changes: Option<Hashed>,
    /// The records from `next` up to `compact`.
    old_states: Option<Box<OldStates>>,
    /// The records that the hashed changes make obsolete, without the tombstones of `revision`, and those.
    obsolete_records: u64,
    last_tombstones: u64,
}

impl fmt::Debug for HashWalk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let HashWalk { revision, compact, next, .. } = self;
        write!(f, "the hash at revision {revision}, compacted at {compact}, from {next:?} on")
    }
}

/// The CRC and the length of a part of the input.
#[derive(Clone, Copy, Debug)]
struct Hashed {
    hash: u32,
    bytes: u64,
}

impl Hashed {
    /// Appends the encoded CRC and length of a put's key and value in etcd.
    fn summarize(contents: &Contents<'_>, record: StoredRecord<'_>, out: &mut Vec<u8>) -> Result<(), Error> {
        let is_tombstone = false;
        let (key, key_len) = record.revision.to_etcd_key(is_tombstone);
        let mut buffer = Vec::new();
        let value = contents.read_record(record, &mut buffer)?;
        out.extend(crc_append(crc_append(0, &key[..key_len]), value).to_le_bytes());
        varint::put(out, (key_len + value.len()) as u64);
        Ok(())
    }

    fn decode(summary: &[u8]) -> Option<Hashed> {
        let (hash, mut rest) = summary.split_first_chunk()?;
        Some(Hashed { hash: u32::from_le_bytes(*hash), bytes: varint::take(&mut rest)? })
    }
}

impl HashWalk {
    /// The length of the keys and records that this walk has hashed so far.
    pub fn hashed_bytes(&self) -> u64 {
        self.bytes
    }

    fn append(&mut self, bytes: &[u8]) {
        self.hash = crc_append(self.hash, bytes);
        self.bytes += bytes.len() as u64;
    }

    /// Adds the bump record to `input`, unless there is none or it is hashed already. It has a key and no value.
    fn push_bump(&mut self, input: &mut Vec<u8>) {
        if let Some(revision) = self.bump.take() {
            let is_tombstone = false;
            push_key(input, revision, is_tombstone);
        }
    }

    /// A record up to `compact` is hashed if it is its key's newest at this revision. If no key is kept, etcd hashes what
    /// the compaction left.
    fn newest_at(&self) -> i64 {
        if self.any_kept { self.revision } else { self.compact }
    }

    /// For [`Contents::hash_begin_changes`]: the records that this compaction removes because of the changes, and the
    /// tombstones that it leaves to the next one.
    pub fn obsolete_records(&self) -> (u64, u64) {
        (self.obsolete_records, self.last_tombstones)
    }

    /// The last revision that this walk reads.
    fn end(&self) -> i64 {
        if self.changes.is_some() { self.compact } else { self.revision }
    }

    fn result(&self) -> HashKv {
        let hash = match self.changes {
            Some(changes) => crc_combine(self.hash, changes.hash, changes.bytes),
            None => self.hash,
        };
        HashKv { hash, revision: self.revision, compact_revision: self.compact }
    }
}

/// How a slice of a [`HashWalk`] ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HashProgress {
    /// More records remain.
    More,
    /// A compaction has started since the walk began and may have dropped records. The caller must start again.
    Overtaken,
    /// The hash.
    Done(HashKv),
}

impl Contents<'_> {
    /// Starts an incremental [`Contents::hash_kv`].
    pub fn hash_begin(&self, at: i64) -> Result<HashWalk, Error> {
        let revision = if at <= 0 { self.revision() } else { at };
        let any_kept = self.verifying().has_keys_at(revision)?;
        self.walk(revision, any_kept)
    }

    /// Starts an incremental [`Contents::hash_at_compaction`] on a view from before that compaction. Later views may
    /// include this and further compactions, but no compaction slice and no step of the sweep may run until the walk is
    /// done.
    pub fn hash_begin_at_compaction(&self, at: i64) -> Result<HashWalk, Error> {
        // In this case etcd's set of kept revisions includes a tombstone exactly at `at`.
        let contents = self.verifying();
        let any_kept = contents.has_keys_at(at)? || contents.has_tombstone_at(at)?;
        Ok(HashWalk { nothing_dropped: true, ..self.walk(at, any_kept)? })
    }

    /// Like [`Contents::hash_begin_at_compaction`], but hashes only the changes since the previous compaction.
    pub fn hash_begin_changes(&self, at: i64) -> Result<HashWalk, Error> {
        // Whether a revision is kept matters only for the records up to the compact revision, which this walk skips.
        let any_kept = true;
        let walk = self.walk(at, any_kept)?;
        let next = Revision::new(walk.compact + 1, 0);
        Ok(HashWalk {
            hash: 0,
            next,
            bump: walk.bump.filter(|bump| *bump >= next),
            nothing_dropped: true,
            ..walk
        })
    }

    /// Starts the walk that turns the result and the length of [`Contents::hash_begin_changes`] into that of
    /// [`Contents::hash_at_compaction`]. A key must exist at the revision of `changes`. No view of this walk may include
    /// a slice or a step of a later compaction.
    pub fn hash_begin_before_changes(&self, changes: HashKv, bytes: u64) -> Result<HashWalk, Error> {
        let any_kept = true;
        let walk = self.walk(changes.revision, any_kept)?;
        let compact = changes.compact_revision;
        let bump = walk.bump.filter(|bump| bump.main <= compact);
        let changes = Some(Hashed { hash: changes.hash, bytes });
        Ok(HashWalk { compact, bump, nothing_dropped: true, changes, ..walk })
    }

    /// Whether any key exists at a revision. Unlike a count, it stops at the first one.
    pub fn has_keys_at(&self, at: i64) -> Result<bool, Error> {
        let all = KeyRange::all();
        let mut keys = self.range(&all, at);
        Ok(keys.try_next()?.is_some())
    }

    fn walk(&self, revision: i64, any_kept: bool) -> Result<HashWalk, Error> {
        let compact = self.compact_revision();
        let next = Revision::new(0, 0);
        let hash = crc_append(0, b"key");
        let bump = self.bump()?;
        let any_kept = any_kept || bump.is_some();
        Ok(HashWalk {
            revision,
            compact,
            any_kept,
            bump,
            hash,
            next,
            nothing_dropped: false,
            bytes: 0,
            changes: None,
            old_states: None,
            obsolete_records: 0,
            last_tombstones: 0,
        })
    }

    /// Hashes up to `max_records` records. This view must not be older than the one that started the walk.
    pub fn hash_slice(&self, walk: &mut HashWalk, max_records: usize) -> Result<HashProgress, Error> {
        if self.compact_revision() != walk.compact && !walk.nothing_dropped {
            return Ok(HashProgress::Overtaken);
        }

        if walk.next.main <= walk.compact && !self.hash_old_states(walk, max_records)? {
            return Ok(HashProgress::More);
        }
        if walk.next < self.base().floor && walk.next.main <= walk.end() {
            return Ok(HashProgress::Overtaken);
        }

        let mut contents = *self;
        let mut renumbered = Vec::new();
        let mut count = 0_usize;
        let mut is_full = false;
        let mut input = Vec::new();
        let visited = self.for_scan().copied_records(walk.next).visit(|record| {
            if record.revision.main > walk.end() {
                walk.bump = walk.bump.filter(|bump| *bump < record.revision);
                return Ok(false);
            }
            if count.is_multiple_of(LOOKUPS_PER_VERIFICATION.get()) {
                contents = self.verifying();
            }
            if count == LOOKUPS_PER_VERIFICATION.get() {
                crossed!(LOOKUPS_PER_VERIFICATION);
            }
            if walk.bump.is_some_and(|bump| bump < record.revision) {
                walk.push_bump(&mut input);
            }
            contents.add_to_hash(
                walk,
                &contents.with_exact_numbers(*record, &mut renumbered)?,
                &mut input,
            )?;
            count += 1;
            is_full = count >= max_records;
            Ok(!is_full)
        });

        let has_ended = !is_full && visited.is_ok();
        if has_ended {
            // A skip of lost revisions keeps the earlier history, whose hashes must not change.
            walk.bump = walk.bump.filter(|bump| bump.main <= walk.end());
            walk.push_bump(&mut input);
        }
        // `walk.next` is past the collected records, so they are hashed even after an error.
        walk.append(&input);
        visited?;
        Ok(if is_full { HashProgress::More } else { HashProgress::Done(walk.result()) })
    }

    /// Does about `max_records` steps toward the records up to the walk's compact revision.
    /// Returns whether all are hashed.
    fn hash_old_states(&self, walk: &mut HashWalk, max_records: usize) -> Result<bool, Error> {
        let end = Revision::new(walk.compact + 1, 0);
        // After an error they are lost, and the next slice scans again for those from `walk.next` on.
        let states = walk.old_states.take();
        let mut states = states
            .unwrap_or_else(|| Box::new(OldStates::new(walk.newest_at(), walk.next..end, Hashed::summarize)));
        let mut contents = *self;
        let mut records = self.for_scan().copied_records(walk.next);
        let (mut input, mut taken_bytes) = (Vec::new(), Vec::new());
        let mut count = 0;
        while count < max_records.max(1) {
            if states.needs_scan() {
                let keys = (max_records.max(1) - count).min(LOOKUPS_PER_VERIFICATION.get());
                states.scan_slice(self, keys)?;
                count += keys;
                contents = self.verifying();
                continue;
            }
            if count.is_multiple_of(LOOKUPS_PER_VERIFICATION.get()) {
                contents = self.verifying();
            }
            let Some((revision, taken)) = states.take(&contents, &mut records, &mut taken_bytes)? else {
                walk.next = end;
                return Ok(true);
            };

            input.clear();
            if walk.bump.is_some_and(|bump| bump < revision) {
                walk.push_bump(&mut input);
                walk.append(&input);
                input.clear();
            }
            match taken {
                Taken::Summary => {
                    let Hashed { hash, bytes } =
                        Hashed::decode(&taken_bytes).expect("this walk has encoded it");
                    walk.hash = crc_combine(walk.hash, hash, bytes);
                    walk.bytes += bytes;
                }
                Taken::Event => {
                    let is_tombstone = false;
                    push_key(&mut input, revision, is_tombstone);
                    walk.append(&input);
                    walk.append(&taken_bytes);
                }
            }
            walk.next = revision.successor();
            count += 1;
        }
        walk.old_states = Some(states);
        Ok(false)
    }

    /// `input` has the bytes that are not yet hashed.
    fn add_to_hash(
        &self,
        walk: &mut HashWalk,
        record: &Record<'_>,
        input: &mut Vec<u8>,
    ) -> Result<(), Error> {
        let at = record.revision;
        walk.obsolete_records += u64::from(!record.creates());
        if record.is_tombstone() {
            *(if at.main < walk.revision {
                &mut walk.obsolete_records
            } else {
                &mut walk.last_tombstones
            }) += 1;
        }
        if at.main > walk.compact
            || (!record.is_tombstone() && self.is_last_change(record, walk.newest_at())?)
        {
            let value = record.stored().ok_or_else(|| malformed_record(at))?;
            push_key(input, at, record.is_tombstone());
            if input.len() + value.len() < HASH_INPUT_BYTES.get() {
                input.extend_from_slice(value);
            } else {
                walk.append(input);
                crossed!(HASH_INPUT_BYTES, walk.append(input));
                input.clear();
                walk.append(value);
            }
        }
        walk.next = at.successor();
        Ok(())
    }

    /// etcd's hash of the history up to `at` (see [`Contents::check`]).
    pub fn hash_kv(&self, at: i64) -> Result<HashKv, Error> {
        self.hash_history(self.hash_begin(at)?)
    }

    /// The hash that etcd computes during a compaction at `at` and caches for `HashKV`. Call this on a view from before
    /// that compaction.
    pub fn hash_at_compaction(&self, at: i64) -> Result<HashKv, Error> {
        self.hash_history(self.hash_begin_at_compaction(at)?)
    }

    /// CRC-32C over everything: the history as in [`Contents::hash_kv`], and the system buckets.
    pub fn hash_all(&self) -> Result<u32, Error> {
        let mut hash = self.hash_kv(0)?.hash;
        for bucket in SystemBucket::ALL {
            hash = crc_append(hash, bucket.bucket().name().as_bytes());
            self.system_entries::<Error>(bucket, |key, value| {
                hash = crc_append(hash, key);
                hash = crc_append(hash, value);
                Ok(())
            })?;
        }
        Ok(hash)
    }

    fn hash_history(&self, mut walk: HashWalk) -> Result<HashKv, Error> {
        match self.hash_slice(&mut walk, usize::MAX)? {
            HashProgress::Done(hash) => Ok(hash),
            more => unreachable!("an unbounded slice of one view must finish: {more:?}"),
        }
    }

    /// Whether the record is its key's newest one at revision `at`. The sweep must not have passed it.
    pub(super) fn is_last_change(&self, record: &Record<'_>, at: i64) -> Result<bool, Error> {
        let key = record.key().unwrap_or_default();
        let Some(bytes) = self.head(key)? else { return Ok(false) };
        let stored = decode_head(key, bytes)?;
        if stored.head.modified <= at {
            return Ok(stored.revision() == record.revision);
        }
        let newest = self.record_at(&stored, at)?;
        Ok(newest.is_some_and(|newest| newest.revision == record.revision))
    }

    fn has_tombstone_at(&self, main: i64) -> Result<bool, Error> {
        let mut records = self.records(Revision::new(main.max(0), 0));
        while let Some(record) = records.try_next()? {
            if record.revision.main != main {
                break;
            }
            if record.is_tombstone() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

fn push_key(input: &mut Vec<u8>, revision: Revision, is_tombstone: bool) {
    let (key, length) = revision.to_etcd_key(is_tombstone);
    input.extend_from_slice(&key[..length]);
}
