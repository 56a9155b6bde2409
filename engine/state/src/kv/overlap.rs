//! Checks that no key is written twice in one branch of a transaction.
//!
//! The rule is etcd's, including its corner cases, because clients may depend on them:
//!
//! - two puts of one key conflict, and so do a put and a delete whose range contains the key;
//! - the branches of one nested transaction exclude each other, so both may put the same key;
//! - nested transactions are checked in order, and each one's puts are compared with the deletes seen so far: those of
//!   the enclosing branch and of earlier siblings, but not of later ones;
//! - a delete without an upper end (`range_end` = `"\0"`), or with an end at or below its key, conflicts with nothing.
//!   The first case is a bug in etcd that has become its behavior.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use api::Rejection;
use api::etcdserverpb::DeleteRangeRequest;

use super::flat_txn::{Op, Txn};

/// Checks both branches and everything nested in them.
pub(super) fn check(txn: &Txn) -> Result<(), Rejection> {
    // The outermost transaction has no entry, so that nothing is allocated without nesting.
    let parts = txn.parts();
    let mut nested: Vec<WriteSet<'_>> = parts.iter().skip(1).map(|_| WriteSet::default()).collect();

    // Go backward, because a parent needs the writes of its nested transactions. Every conflict has the same error, so
    // the order does not matter otherwise.
    for (index, part) in parts.iter().enumerate().rev() {
        let success = WriteSet::of(&part.success, &mut nested)?;
        let failure = WriteSet::of(&part.failure, &mut nested)?;
        if index > 0 {
            nested[index - 1] = success.union(failure);
        }
    }
    Ok(())
}

/// Rejects a put that keeps the value or lease of a key which an earlier delete without an upper end may remove. Every
/// etcd member exits when it applies such a put, so the compares must not decide whether it does.
pub fn check_kept_keys(txn: &Txn) -> Result<(), Rejection> {
    if !txn.operations().any(keeps_key) {
        return Ok(());
    }

    // Go backward, because a parent needs the bounds of its nested transactions.
    let mut of_parts = vec![KeptKeyBounds::default(); txn.parts().len()];
    for (index, part) in txn.parts().iter().enumerate().rev() {
        for branch in [&part.success, &part.failure] {
            let mut earlier = KeptKeyBounds::default();
            for op in branch {
                let bounds = KeptKeyBounds::of(op, &of_parts);
                if earlier.deletes_key_kept_by(bounds) {
                    return Err(Rejection::KeyNotFound);
                }
                earlier.add(bounds);
            }
            of_parts[index].add(earlier);
        }
    }
    Ok(())
}

fn keeps_key(op: &Op) -> bool {
    matches!(op, Op::Put(put) if put.ignore_value || put.ignore_lease)
}

/// What [`check_kept_keys`] needs to know about some operations.
#[derive(Clone, Copy, Default)]
struct KeptKeyBounds<'r> {
    /// The lowest start of a delete without an upper end.
    deleted_from: Option<&'r [u8]>,
    /// The highest key whose value or lease a put keeps.
    highest_kept: Option<&'r [u8]>,
}

impl<'r> KeptKeyBounds<'r> {
    /// `of_parts` has the bounds of the nested transactions.
    fn of(op: &'r Op, of_parts: &[KeptKeyBounds<'r>]) -> KeptKeyBounds<'r> {
        match op {
            Op::DeleteRange(delete) if delete.range_end[..] == *b"\0" => {
                KeptKeyBounds { deleted_from: Some(&delete.key), highest_kept: None }
            }
            Op::Put(put) if keeps_key(op) => {
                KeptKeyBounds { deleted_from: None, highest_kept: Some(&put.key) }
            }
            Op::Txn(nested) => of_parts[*nested],
            _ => KeptKeyBounds::default(),
        }
    }

    fn deletes_key_kept_by(self, later: KeptKeyBounds<'_>) -> bool {
        match (self.deleted_from, later.highest_kept) {
            (Some(deleted_from), Some(kept)) => deleted_from <= kept,
            _ => false,
        }
    }

    fn add(&mut self, other: KeptKeyBounds<'r>) {
        self.deleted_from = match (self.deleted_from, other.deleted_from) {
            (Some(own), Some(other)) => Some(own.min(other)),
            (only, None) | (None, only) => only,
        };
        // `None` is less than any key.
        self.highest_kept = self.highest_kept.max(other.highest_kept);
    }
}

/// The keys that a branch or a transaction puts and deletes.
#[derive(Default)]
struct WriteSet<'r> {
    puts: BTreeSet<&'r [u8]>,
    deletes: Intervals,
}

impl<'r> WriteSet<'r> {
    /// `nested` has the write sets of the transaction's parts, starting with the second.
    fn of(branch: &'r [Op], nested: &mut [WriteSet<'r>]) -> Result<WriteSet<'r>, Rejection> {
        let mut written = WriteSet::default();
        // Nearly every branch has a single operation, which cannot conflict.
        if branch.len() < 2 && nested.is_empty() {
            return Ok(written);
        }

        // The three passes are etcd's order: deletes, nested transactions, puts.
        for op in branch {
            if let Op::DeleteRange(delete) = op {
                written.deletes.insert(delete);
            }
        }
        for op in branch {
            if let Op::Txn(part) = op {
                let nested_writes = std::mem::take(&mut nested[part - 1]);
                written.add_nested(nested_writes)?;
            }
        }
        for op in branch {
            let Op::Put(put) = op else { continue };
            if written.deletes.contains(&put.key) {
                return Err(Rejection::DuplicateKey);
            }
            let is_new = written.puts.insert(&put.key);
            if !is_new {
                return Err(Rejection::DuplicateKey);
            }
        }
        Ok(written)
    }

    /// Adds the writes of a nested transaction. The smaller set is merged into the larger, so that deep nesting does
    /// not copy the same keys at each level.
    fn add_nested(&mut self, mut later: WriteSet<'r>) -> Result<(), Rejection> {
        if self.deletes.intersects(&later.puts) {
            return Err(Rejection::DuplicateKey);
        }
        if later.puts.len() > self.puts.len() {
            std::mem::swap(&mut self.puts, &mut later.puts);
        }
        for key in later.puts {
            let is_new = self.puts.insert(key);
            if !is_new {
                return Err(Rejection::DuplicateKey);
            }
        }
        self.deletes.union_with(later.deletes);
        Ok(())
    }

    /// The union of two alternative branches.
    fn union(mut self, mut other: WriteSet<'r>) -> WriteSet<'r> {
        if other.puts.len() > self.puts.len() {
            std::mem::swap(&mut self.puts, &mut other.puts);
        }
        self.puts.extend(other.puts);
        self.deletes.union_with(other.deletes);
        self
    }
}

/// A set of keys as disjoint intervals: begin (inclusive) -> end (exclusive).
#[derive(Default)]
struct Intervals(BTreeMap<Vec<u8>, Vec<u8>>);

impl Intervals {
    fn insert(&mut self, delete: &DeleteRangeRequest) {
        let begin = delete.key.to_vec();
        let end = if delete.range_end.is_empty() {
            let mut end = begin.clone();
            end.push(0);
            end
        } else {
            delete.range_end.to_vec()
        };
        // This also skips the end "\0", because only the empty key sorts below it.
        if begin < end {
            self.add(begin, end);
        }
    }

    /// Adds an interval, merging it with those it touches.
    fn add(&mut self, mut begin: Vec<u8>, mut end: Vec<u8>) {
        while let Some((other_begin, other_end)) = self.0.range(..=end.clone()).next_back() {
            if *other_end < begin {
                break;
            }
            let other_begin = other_begin.clone();
            let other_end = other_end.clone();
            self.0.remove(&other_begin);
            begin = begin.min(other_begin);
            end = end.max(other_end);
        }
        self.0.insert(begin, end);
    }

    fn union_with(&mut self, mut other: Intervals) {
        if other.0.len() > self.0.len() {
            std::mem::swap(self, &mut other);
        }
        for (begin, end) in other.0 {
            self.add(begin, end);
        }
    }

    /// Whether any of the keys is in the set. Iterates over the smaller of the two.
    fn intersects(&self, keys: &BTreeSet<&[u8]>) -> bool {
        if keys.len() <= self.0.len() {
            return keys.iter().any(|key| self.contains(key));
        }
        self.0.iter().any(|(begin, end)| {
            let interval = (Bound::Included(&begin[..]), Bound::Excluded(&end[..]));
            keys.range::<[u8], _>(interval).next().is_some()
        })
    }

    fn contains(&self, key: &[u8]) -> bool {
        // The intervals are disjoint, so only the last one that begins at or before the key can contain it.
        let up_to_key = (Bound::Unbounded, Bound::Included(key));
        let last = self.0.range::<[u8], _>(up_to_key).next_back();
        last.is_some_and(|(_, end)| key < end.as_slice())
    }
}
