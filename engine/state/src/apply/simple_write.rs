//! Applies simple writes (`kv/simple_write.rs`), with the same result as `txn.rs`.
//!
//! A write that would be rejected, or whose response contains more than revisions, is left to those.
//!
//! Without this path, puts take 8 % more CPU time, and their apply 25 %.

use base::mutants::fault;
use engine::{Error, FoundKey, Reader, Store, Write, WriteHints};

use super::Host;
use super::spills::Spiller;
use crate::kv::{Branch, SimpleOp, SimplePut, SimpleTxn, SimpleWrite};
use crate::lease::lease_exists;
use crate::metrics::{Executed, Operations};

/// Looks up the keys of the simple writes among `entries`, for [`super::StateMachine::offer_hints`]. It runs on any
/// thread. It decodes only as many entries as the engine takes keys.
pub fn prepare_writes<'e>(reader: &Reader, entries: impl Iterator<Item = &'e [u8]>) -> WriteHints {
    reader.prepare_writes(changed_keys(entries))
}

pub(super) fn changed_keys<'e>(entries: impl Iterator<Item = &'e [u8]>) -> impl Iterator<Item = &'e [u8]> {
    entries.filter_map(SimpleWrite::decode).flat_map(SimpleWrite::changed_keys)
}

/// The result of a simple write. With the store's revision, it is all that a response has.
#[derive(Clone, Copy, Debug)]
pub enum SimpleResult {
    /// A put.
    Put,
    /// A transaction.
    Txn {
        /// Whether its compares succeeded.
        succeeded: bool,
        /// The puts of that branch. If a caller waits, the branch has no other operation.
        puts: usize,
    },
}

/// A simple write whose checks have passed.
#[expect(clippy::large_enum_variant, reason = "one at a time, on the stack")]
pub(super) enum CheckedWrite<'e> {
    Put(SimplePut<'e>),
    /// A transaction that puts the key that it has compared, as Kubernetes sends them.
    Update(FoundKey<'e>, SimplePut<'e>),
    Txn {
        branch: Branch<'e>,
        succeeded: bool,
        /// How many compares were evaluated.
        compared: u64,
    },
}

impl<'e> CheckedWrite<'e> {
    /// `host` is given if a caller waits for the response. `None`: the general path must apply the write.
    #[inline]
    pub(super) fn check(
        store: &Store,
        write: &SimpleWrite<'e>,
        host: Option<&dyn Host>,
    ) -> Result<Option<CheckedWrite<'e>>, Error> {
        match write {
            SimpleWrite::Put(put) => {
                let is_valid = has_valid_lease(store, put)?;
                Ok(is_valid.then_some(CheckedWrite::Put(*put)))
            }
            SimpleWrite::Txn(txn) => CheckedWrite::check_txn(store, txn, host),
        }
    }

    fn check_txn(
        store: &Store,
        txn: &SimpleTxn<'e>,
        host: Option<&dyn Host>,
    ) -> Result<Option<CheckedWrite<'e>>, Error> {
        // An update searches for its key once: the compare reads the key, and the put reuses its position.
        if let Some((compare, put)) = &txn.update
            && let Some(found) = store.find_key(put.key)?
        {
            let head = found.head();
            fault!(ApplyFault::ComparesPublishedView, let head = published_head(store, compare.key)?);
            if compare.succeeds(head) {
                let is_valid = has_valid_lease(store, put)?;
                return Ok(is_valid.then_some(CheckedWrite::Update(found, *put)));
            }
        }

        let mut succeeded = true;
        let mut compared = 0;
        for compare in txn.compares() {
            compared += 1;
            let head = store.contents().get(compare.key, 0)?.map(|item| item.head);
            fault!(ApplyFault::ComparesPublishedView, let head = published_head(store, compare.key)?);
            if !compare.succeeds(head) {
                succeeded = false;
                break;
            }
        }
        let branch = if succeeded { txn.success } else { txn.failure };

        let needs_general_path =
            branch.has_range || host.is_some_and(|host| !has_simple_response(&branch, host));
        if needs_general_path {
            return Ok(None);
        }
        if branch.has_lease && !has_valid_leases(store, &branch)? {
            return Ok(None);
        }
        Ok(Some(CheckedWrite::Txn { branch, succeeded, compared }))
    }

    /// Writes, and returns the revision. As in `txn.rs`, the metrics count the compares as a store transaction of their
    /// own.
    #[inline]
    pub(super) fn execute(
        self,
        store: &mut Store,
        executed: &mut Executed,
        mut spiller: Spiller<'_>,
    ) -> Result<i64, Error> {
        let mut write = store.begin();
        let mut counted = Operations::default();
        match self {
            CheckedWrite::Put(put) => execute_put(&mut write, &put, &mut counted)?,
            CheckedWrite::Update(found, put) => {
                executed.add(Operations { ranges: 1, ..Operations::default() });
                count_put(&put, &mut counted);
                write.put_found(found, put.value, put.lease)?;
            }
            CheckedWrite::Txn { branch, compared, .. } => {
                executed.add(Operations { ranges: compared, ..Operations::default() });
                for op in branch.operations() {
                    match op {
                        SimpleOp::Put(put) => execute_put(&mut write, &put, &mut counted)?,
                        SimpleOp::Delete { key } => {
                            counted.deletes += 1;
                            write.delete(key)?;
                        }
                        SimpleOp::Range => unreachable!("a checked branch has no range"),
                    }
                    spiller.after_change(&mut write)?;
                }
            }
        }
        executed.add(counted);

        let revision = write.finish()?.revision;
        Ok(revision)
    }

    #[inline]
    pub(super) fn result(&self) -> SimpleResult {
        match *self {
            CheckedWrite::Put(_) => SimpleResult::Put,
            CheckedWrite::Update(..) => SimpleResult::Txn { succeeded: true, puts: 1 },
            CheckedWrite::Txn { branch, succeeded, .. } => SimpleResult::Txn { succeeded, puts: branch.puts },
        }
    }
}

#[inline]
fn execute_put(write: &mut Write<'_>, put: &SimplePut<'_>, counted: &mut Operations) -> Result<(), Error> {
    count_put(put, counted);
    write.put(put.key, put.value, put.lease)?;
    Ok(())
}

#[inline]
fn count_put(put: &SimplePut<'_>, counted: &mut Operations) {
    counted.puts += 1;
    counted.put_bytes += (put.key.len() + put.value.len()) as u64;
}

#[inline]
fn has_valid_lease(store: &Store, put: &SimplePut<'_>) -> Result<bool, Error> {
    fault!(ApplyFault::SkipsLeaseCheck, return Ok(true));
    Ok(put.lease == 0 || lease_exists(store.contents(), put.lease)?)
}

#[inline]
fn has_valid_leases(store: &Store, branch: &Branch<'_>) -> Result<bool, Error> {
    for op in branch.operations() {
        if let SimpleOp::Put(put) = op
            && !has_valid_lease(store, &put)?
        {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Whether the branch's response has only revisions, and cannot exceed a limit.
fn has_simple_response(branch: &Branch<'_>, host: &dyn Host) -> bool {
    // The response to a deletion has the number of deleted keys.
    if branch.has_delete {
        return false;
    }
    // The general path checks the size before each operation, so a single one is never too large.
    branch.puts <= 1 || host.has_room_for_puts(branch.puts)
}

/// Only a planted fault calls this.
fn published_head(store: &Store, key: &[u8]) -> Result<Option<engine::Head>, Error> {
    let view = store.reader().view();
    let head = view.contents().get(key, 0)?.map(|item| item.head);
    Ok(head)
}
