//! The rows of the table that apply to a request, and their amounts. All amounts come from the model.

use std::collections::BTreeSet;

use api::etcdserverpb::compare::CompareTarget;
use api::etcdserverpb::range_request::{SortOrder, SortTarget};
use api::etcdserverpb::request_op::Request as Op;
use api::etcdserverpb::response_op::Response as OpResponse;
use api::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, TxnRequest, TxnResponse,
};
use api::mvccpb::KeyValue;
use tests::twin::{Request, Response};

use super::table::{Charge, Pages};
use crate::together::model::{INDEXED_KEY_BYTES, Model, contains, has_filter};

const WRITE: &str = "put, delete, lease end";

pub(super) struct Charges<'m> {
    model: &'m Model,
    /// All versions of all keys, by key.
    versions: Vec<&'m KeyValue>,
    /// The revision before the request.
    start: i64,
    pub(super) list: Vec<Charge>,
    /// Some part names a long key, or has one in its range.
    meets_long_key: bool,
}

impl<'m> Charges<'m> {
    /// `model` has applied everything after `start`.
    pub(super) fn new(model: &'m Model, start: i64) -> Charges<'m> {
        Charges { model, versions: model.kept(0).collect(), start, list: Vec::new(), meets_long_key: false }
    }

    /// The values that are read for their keys.
    pub(super) fn long_keys(&self) -> Pages {
        let long = self.versions.iter().copied().filter(|kv| kv.key.len() > INDEXED_KEY_BYTES);
        Pages::of_scattered(long.filter(|_| self.meets_long_key))
    }

    pub(super) fn add(&mut self, row: &'static str, terms: &[(&'static str, Pages)]) {
        self.list.push(Charge { row, terms: terms.to_vec() });
    }

    pub(super) fn add_request(&mut self, request: &Request, response: &Response) {
        match (request, response) {
            (Request::Range(range), Response::Range(found))
            | (Request::RangeStream(range), Response::RangeStream(found, _)) => self.add_range(range, found),
            (Request::Put(put), _) => self.add_put(put),
            (Request::DeleteRange(delete), _) => self.add_delete(delete),
            (Request::Txn(txn), Response::Txn(done)) => self.add_txn(txn, Some(done)),
            (Request::Txn(txn), _) => self.add_txn(txn, None),
            (Request::LeaseGrant(_) | Request::LeaseRevoke(_), _) => {
                let deleted = self.changes(self.model.revision);
                self.meets_long_key |= deleted.iter().any(|kv| kv.key.len() > INDEXED_KEY_BYTES);
                self.add(WRITE, &[("paths", Pages::of_paths(deleted.len()).and(self.entries_of(&deleted)))]);
            }
            _ => {}
        }
    }

    /// A row for the changes after the start and up to `end`.
    pub(super) fn add_changes(&mut self, row: &'static str, end: i64) {
        let changes = self.changes(end);
        self.meets_long_key |= changes.iter().any(|kv| kv.key.len() > INDEXED_KEY_BYTES);
        let is_changed = |kv: &KeyValue| kv.mod_revision > self.start && kv.mod_revision <= end;
        let pairs = self.versions.windows(2).filter(|pair| pair[0].key == pair[1].key && is_changed(pair[1]));
        let replaced = Pages::of_scattered(pairs.map(|pair| pair[0]));
        let changes = Pages::of_consecutive(&changes).and(self.entries_of(&changes));
        self.add(row, &[("paths", Pages::default()), ("changes", changes), ("replaced", replaced)]);
    }

    /// A compaction up to `end`. The last physical one was at `freed`.
    pub(super) fn add_compaction(&mut self, end: i64, freed: i64, file_bytes: usize) {
        self.add_changes("compaction and its hash", end);
        let changed = self.versions.iter().filter(|kv| (freed..=end).contains(&kv.mod_revision));
        let keys: BTreeSet<_> = changed.map(|kv| &kv.key).collect();
        let charge = self.list.last_mut().expect("the row was just added");
        charge.terms.push(("partitions", Pages::of_partitions(keys.len(), file_bytes)));
    }

    /// The entries that the base may have for some consecutive keys.
    fn entries(&self, is_visited: impl Fn(&[u8]) -> bool) -> Pages {
        let stored = self.model.kept(self.model.freed).filter(|kv| kv.mod_revision <= self.model.compacted);
        Pages::of_entries(stored.filter(|kv| is_visited(&kv.key)))
    }

    /// The same for keys that may be anywhere.
    fn entries_of(&self, versions: &[&KeyValue]) -> Pages {
        let keys: BTreeSet<_> = versions.iter().map(|kv| &kv.key[..]).collect();
        self.entries(|key| keys.contains(key)).and(Pages { base: 2 * keys.len(), ..Pages::default() })
    }

    pub(super) fn add_start(&mut self) {
        // Compaction may have dropped the newest versions of the model, so any one may be the last.
        let one =
            Pages::of_scattered(self.versions.iter().copied().max_by_key(|kv| kv.key.len() + kv.value.len()));
        self.add("start, without replaying the log", &[("paths", Pages::of_entries([])), ("one", one)]);
    }

    /// A row for measuring the keys of a range.
    pub(super) fn add_measurement(&mut self, row: &'static str, keys: &RangeRequest) {
        let range = self.range(&keys.key, &keys.range_end, self.start);
        let pairs = self.versions.windows(2).filter(|pair| pair[0].key == pair[1].key);
        let rewritten = Pages::of_scattered(pairs.map(|pair| pair[1]));
        self.add(row, &[("paths", Pages::of_entries([])), ("range", range), ("rewritten", rewritten)]);
    }

    fn changes(&self, end: i64) -> Vec<&'m KeyValue> {
        self.versions
            .iter()
            .copied()
            .filter(|kv| kv.mod_revision > self.start && kv.mod_revision <= end)
            .collect()
    }

    /// The term `range`: the heads of all keys that were ever in it, and its values at a revision.
    fn range(&mut self, key: &[u8], end: &[u8], at: i64) -> Pages {
        let mut keys: Vec<_> = self.versions.iter().map(|kv| &kv.key[..]).collect();
        keys.retain(|other| contains(key, end, other));
        keys.dedup();
        self.meets_long_key |= keys.iter().chain([&key, &end]).any(|key| key.len() > INDEXED_KEY_BYTES);
        let entries = self.entries(|other| contains(key, end, other));
        Pages::of_leaves(keys).and(entries).and(Pages::of_scattered(self.model.keys_at(key, end, at)))
    }

    fn add_range(&mut self, request: &RangeRequest, found: &RangeResponse) {
        let RangeRequest { key, range_end, revision, .. } = request;
        let at = if *revision > 0 { *revision } else { self.start };
        let range = self.range(key, range_end, at);
        let row = match request {
            RangeRequest { count_only: true, .. } => "`count_only`",
            RangeRequest { keys_only: true, .. } => "`keys_only`",
            _ => "range in key order",
        };
        // A list ends at its limit, and also passes the deleted keys before that.
        let is_visited = |other: &[u8]| match found.kvs.last().filter(|_| found.more) {
            _ if request.count_only || !contains(key, range_end, other) => false,
            Some(last) if request.sort_order() == SortOrder::Descend => *other >= last.key,
            Some(last) => *other <= last.key,
            None => true,
        };
        let paths = Pages::of_leaves(found.kvs.iter().map(|kv| &kv.key[..])).and(self.entries(is_visited));
        self.add(row, &[("paths", paths), ("returned", Pages::of_scattered(&found.kvs))]);
        let visits_all =
            !request.count_only && (has_filter(request) || request.sort_target() != SortTarget::Key);
        if visits_all {
            self.add("also: revision filters, sorting", &[("range", range)]);
        }
        if !request.count_only && request.sort_target() == SortTarget::Value {
            self.add("also: sorting by value", &[("range", range)]);
        }
        if !(1..self.model.revision).contains(revision) {
            return;
        }
        let mut visited: BTreeSet<_> = found.kvs.iter().map(|kv| &kv.key).collect();
        // It visits one more key to learn whether there are more.
        if request.sort_order() == SortOrder::Descend {
            visited.extend(
                self.model.keys_at(key, range_end, at).iter().rev().nth(found.kvs.len()).map(|kv| &kv.key),
            );
        }
        let in_range = || self.versions.iter().copied().filter(|kv| contains(key, range_end, &kv.key));
        let changes = in_range().filter(|kv| kv.mod_revision > at);
        let changed: BTreeSet<_> = changes
            .filter(|kv| visits_all || kv.version == 0 || visited.contains(&kv.key))
            .map(|kv| &kv.key)
            .collect();
        let history = Pages::of_scattered(in_range().filter(|kv| changed.contains(&kv.key)));
        let instead_of_index = Pages::of_values(if range_end.is_empty() { 0 } else { range.index + 1 });
        self.add("also: an older revision", &[("range", range), ("later", history.and(instead_of_index))]);
    }

    fn add_put(&mut self, put: &PutRequest) {
        self.add_write(&put.key, b"", put.prev_kv || put.ignore_value);
    }

    fn add_delete(&mut self, delete: &DeleteRangeRequest) {
        self.add_write(&delete.key, &delete.range_end, delete.prev_kv);
    }

    fn add_write(&mut self, key: &[u8], end: &[u8], reads_previous: bool) {
        let replaced = self.range(key, end, self.start);
        let paths = Pages::of_paths(self.model.keys_at(key, end, self.start).len().max(1));
        self.add(WRITE, &[("paths", Pages { base: replaced.base, ..paths })]);
        if reads_previous {
            self.add(
                "also: `prev_kv`, `ignore_value`",
                &[("paths", Pages::default()), ("replaced", replaced)],
            );
        }
    }

    /// A rejected transaction has no response. It may have checked any of its compares and puts.
    fn add_txn(&mut self, txn: &TxnRequest, done: Option<&TxnResponse>) {
        for compare in &txn.compare {
            let range = self.range(&compare.key, &compare.range_end, self.start);
            let row = if compare.target() == CompareTarget::Value { "compare of values" } else { "compare" };
            self.add(row, &[("range", range)]);
        }
        let Some(done) = done else {
            for op in txn.success.iter().chain(&txn.failure).flat_map(|op| &op.request) {
                match op {
                    Op::RequestPut(put) => self.add_write(&put.key, b"", false),
                    Op::RequestTxn(nested) => self.add_txn(nested, None),
                    Op::RequestRange(_) | Op::RequestDeleteRange(_) => {}
                }
            }
            return;
        };
        let ops = if done.succeeded { &txn.success } else { &txn.failure }.iter().flat_map(|op| &op.request);
        for pair in ops.zip(done.responses.iter().flat_map(|op| &op.response)) {
            match pair {
                (Op::RequestRange(range), OpResponse::ResponseRange(found)) => self.add_range(range, found),
                (Op::RequestPut(put), _) => self.add_put(put),
                (Op::RequestDeleteRange(delete), _) => self.add_delete(delete),
                (Op::RequestTxn(nested), OpResponse::ResponseTxn(done)) => self.add_txn(nested, Some(done)),
                _ => unreachable!("each operation has its own kind of response"),
            }
        }
    }
}
