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

use api::etcdserverpb::DeleteRangeRequest;
use grpc::{DUPLICATE_KEY, KEY_NOT_FOUND, Status};

use super::flat_txn::{Op, Txn};

/// Checks both branches and everything nested in them.
pub(super) fn check(txn: &Txn) -> Result<(), Status> {
    // Go backward, because a parent needs the writes of its nested transactions. Every conflict has the same error, so
    // the order does not matter otherwise.
    let parts = txn.parts();
    let mut written: Vec<WriteSet<'_>> = parts.iter().skip(1).map(|_| WriteSet::default()).collect();
    for (at, part) in parts.iter().enumerate().rev() {
        let success = WriteSet::of(&part.success, &mut written)?;
        let failure = WriteSet::of(&part.failure, &mut written)?;
        if at > 0 {
            written[at - 1] = success.or(failure);
        }
    }
    Ok(())
}

/// Rejects a put that keeps the value or lease of a key which an earlier delete without an upper end may remove. Every
/// etcd member exits when it applies such a put, so the compares must not decide whether it does.
pub fn check_kept_keys(txn: &Txn) -> Result<(), Status> {
    let keeps = |op: &Op| matches!(op, Op::Put(put) if put.ignore_value || put.ignore_lease);
    if !txn.operations().any(keeps) {
        return Ok(());
    }
    // For each part: the lowest start of such a delete, and the highest key that such a put keeps.
    let mut bounds = vec![(None::<&[u8]>, None::<&[u8]>); txn.parts().len()];
    let lower = |one: Option<_>, other| one.into_iter().chain(other).min();
    for (at, part) in txn.parts().iter().enumerate().rev() {
        for branch in [&part.success, &part.failure] {
            let mut deleted_from = None;
            for op in branch {
                let (deletes, kept) = match op {
                    Op::DeleteRange(delete) if delete.range_end[..] == *b"\0" => {
                        (Some(&delete.key[..]), None)
                    }
                    Op::Put(put) if keeps(op) => (None, Some(&put.key[..])),
                    Op::Txn(nested) => bounds[*nested],
                    _ => continue,
                };
                if deleted_from.is_some() && deleted_from <= kept {
                    return Err(KEY_NOT_FOUND);
                }
                deleted_from = lower(deleted_from, deletes);
                bounds[at] = (lower(bounds[at].0, deletes), bounds[at].1.max(kept));
            }
        }
    }
    Ok(())
}

#[derive(Default)]
struct WriteSet<'r> {
    puts: BTreeSet<&'r [u8]>,
    deletes: Intervals,
}

impl<'r> WriteSet<'r> {
    /// `nested` has the write sets of the transaction's parts, starting with the second.
    fn of(branch: &'r [Op], nested: &mut [WriteSet<'r>]) -> Result<WriteSet<'r>, Status> {
        let mut written = WriteSet::default();
        // Nearly every branch has a single operation, which cannot conflict.
        if branch.len() < 2 && nested.is_empty() {
            return Ok(written);
        }
        for op in branch {
            if let Op::DeleteRange(delete) = op {
                written.deletes.insert(delete);
            }
        }
        for op in branch {
            if let Op::Txn(part) = op {
                written.follow(std::mem::take(&mut nested[part - 1]))?;
            }
        }
        for op in branch {
            if let Op::Put(put) = op
                && (written.deletes.contain(&put.key) || !written.puts.insert(&put.key))
            {
                return Err(DUPLICATE_KEY);
            }
        }
        Ok(written)
    }

    /// Adds the writes of a nested transaction. The smaller set is merged into the larger, so that deep nesting does
    /// not copy the same keys at each level.
    fn follow(&mut self, mut later: WriteSet<'r>) -> Result<(), Status> {
        if self.deletes.intersects(&later.puts) {
            return Err(DUPLICATE_KEY);
        }
        if later.puts.len() > self.puts.len() {
            std::mem::swap(&mut self.puts, &mut later.puts);
        }
        if !later.puts.into_iter().all(|key| self.puts.insert(key)) {
            return Err(DUPLICATE_KEY);
        }
        self.deletes.union_with(later.deletes);
        Ok(())
    }

    /// The union of two alternative branches.
    fn or(mut self, mut other: WriteSet<'r>) -> WriteSet<'r> {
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
        while let Some((b, e)) = self.0.range(..=end.clone()).next_back().map(|(b, e)| (b.clone(), e.clone()))
        {
            if e < begin {
                break;
            }
            self.0.remove(&b);
            begin = begin.min(b);
            end = end.max(e);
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
            return keys.iter().any(|key| self.contain(key));
        }
        let range = |begin, end| (std::ops::Bound::Included(begin), std::ops::Bound::Excluded(end));
        self.0.iter().any(|(begin, end)| keys.range::<[u8], _>(range(&begin[..], &end[..])).next().is_some())
    }

    fn contain(&self, key: &[u8]) -> bool {
        self.0
            .range::<[u8], _>((std::ops::Bound::Unbounded, std::ops::Bound::Included(key)))
            .next_back()
            .is_some_and(|(_, end)| key < end.as_slice())
    }
}
