//! Valid histories, produced by a store that shares no code with the checkers' model.
//!
//! One operation takes effect each second. Calls extend up to three seconds before and after it, so that they overlap.

use std::collections::BTreeMap;
use std::time::Duration;

use api::mvccpb::KeyValue;
use bytes::Bytes;
use tests::SeededRng;

use crate::history::*;

pub(super) const SECOND: Duration = Duration::from_secs(1);

/// A valid history. Its first watch gets each revision in a separate response, and its first lease expires. It ends
/// with a txn that puts two new keys and with a read, and both succeed.
pub(super) fn valid_history(seed: u64) -> History {
    let mut world = Simulator {
        rng: SeededRng::new(seed),
        now: 10 * SECOND,
        data: BTreeMap::new(),
        revisions: Vec::new(),
        history: History::default(),
    };
    for round in 1..=3 {
        for _ in 0..25 {
            world.any_call();
        }
        world.lease(round);
        world.lock(round * 100);
    }
    let then = vec![world.put("/y", 0), world.put("/z", 0)];
    world.call(Request { then, ..Request::default() });
    world.call(Op::get(KeyRange::ALL).into());
    world.watch(WatchOptions { keys: KeyRange::ALL, with_previous: true, without_deletes: false }, 2, 1);
    for without_deletes in [false, true] {
        let (start, batch) = (world.rng.between(2, 20), 1 + world.rng.below(5));
        world.watch(
            WatchOptions { keys: KeyRange::Prefix("/k"), with_previous: false, without_deletes },
            start,
            batch,
        );
    }
    world.end()
}

struct Simulator {
    rng: SeededRng,
    now: Timestamp,
    data: BTreeMap<Bytes, KeyValue>,
    /// Each revision's time and its changes, with the previous values.
    revisions: Vec<(Timestamp, Vec<Change>)>,
    history: History,
}

impl Simulator {
    fn revision(&self) -> i64 {
        self.revisions.len() as i64 + 1
    }

    fn put(&mut self, key: &str, lease: i64) -> Op {
        Op::Put { key: key.to_owned().into(), value: self.rng.bytes(8).into(), lease }
    }

    fn any_call(&mut self) {
        let name = *self.rng.pick(&["/k1", "/k2", "/k3"]);
        let keys = if self.rng.one_in(3) { KeyRange::Prefix("/k") } else { KeyRange::Key(name.into()) };
        let modified = self.data.get(name.as_bytes()).map_or(0, |kv| kv.mod_revision);
        let request = match self.rng.below(5) {
            0 => Request { serializable: self.rng.one_in(2), ..Op::get(keys).into() },
            1 => Op::Delete(keys).into(),
            2 => Request {
                guard: Some((name.into(), modified + self.rng.between(0, 1))),
                then: vec![self.put(name, 0), self.put("/other", 0)],
                otherwise: vec![Op::get(keys)],
                serializable: false,
            },
            _ => self.put(name, 0).into(),
        };
        let now = self.now;
        match self.rng.below(8) {
            0 => _ = self.record(request, Outcome::Rejected),
            1 => _ = self.record(request, Outcome::Unknown),
            // Applied after its client has timed out.
            2 | 3 => {
                let call = self.call(request);
                (call.began, call.ended, call.outcome) =
                    (now - 9 * SECOND, now - 8 * SECOND, Outcome::Unknown);
            }
            // Served by a member that lags far behind.
            _ if request.serializable => {
                let call = self.call(request);
                (call.began, call.ended) = (now + 20 * SECOND, now + 21 * SECOND);
            }
            _ => _ = self.call(request),
        }
    }

    fn call(&mut self, request: Request) -> &mut Call {
        let succeeded = match &request.guard {
            Some((key, wanted)) => self.data.get(key).map_or(0, |kv| kv.mod_revision) == *wanted,
            None => true,
        };
        let found = self.apply(request.branch(succeeded));
        self.record(request, Outcome::Succeeded(Response { revision: self.revision(), succeeded, found }))
    }

    fn record(&mut self, request: Request, outcome: Outcome) -> &mut Call {
        let [before, after] = [(); 2].map(|()| Duration::from_millis(self.rng.next_u64() % 3000));
        self.history.calls.push(Call {
            member: 0,
            began: self.now - before,
            ended: self.now + after,
            request,
            outcome,
        });
        self.history.calls.last_mut().unwrap()
    }

    fn apply(&mut self, ops: &[Op]) -> Vec<Vec<KeyValue>> {
        self.now += SECOND;
        let next = self.revision() + 1;
        let (mut found, mut changes) = (Vec::new(), Vec::new());
        for op in ops.iter().cloned() {
            found.push(match op {
                Op::Get { keys, .. } => {
                    self.data.values().filter(|kv| keys.contains(&kv.key)).cloned().collect()
                }
                Op::Put { key, value, lease } => {
                    let previous = self.data.get(&key).cloned();
                    let kv = self.data.entry(key.clone()).or_insert(KeyValue {
                        key,
                        create_revision: next,
                        ..KeyValue::default()
                    });
                    (kv.value, kv.lease, kv.mod_revision, kv.version) = (value, lease, next, kv.version + 1);
                    changes.push(Change { previous: previous.clone(), ..Change::put(kv.clone()) });
                    Vec::from_iter(previous)
                }
                Op::Delete(keys) => {
                    let gone: Vec<_> =
                        self.data.extract_if(.., |key, _| keys.contains(key)).map(|(_, kv)| kv).collect();
                    changes.extend(gone.iter().map(|kv| Change {
                        previous: Some(kv.clone()),
                        ..Change::delete(kv.key.clone(), next)
                    }));
                    gone
                }
            });
        }
        if !changes.is_empty() {
            self.history
                .log
                .push(changes.iter().map(|change| Change { previous: None, ..change.clone() }).collect());
            self.revisions.push((self.now, changes));
        }
        found
    }

    fn lease(&mut self, id: i64) {
        let mut lease = Lease { id, ttl: 30 * SECOND, renewed: self.now, ..Lease::default() };
        for key in ["/leased/a", "/leased/b"] {
            let put = self.put(key, id);
            self.call(put.into());
        }
        if id == 1 || self.rng.one_in(2) {
            self.now += lease.ttl;
        } else {
            lease.released = Some(self.now);
        }
        self.apply(&[Op::Delete(KeyRange::Prefix("/leased/"))]);
        lease.missed = self.rng.one_in(2).then_some(self.now);
        self.history.leases.push(lease);
    }

    /// Two clients queue for the lock and hold it one after the other.
    fn lock(&mut self, lease: i64) {
        let waiters = [lease + 1, lease].map(|lease| (format!("{LOCK}/{lease}"), lease));
        for (key, lease) in &waiters {
            let put = self.put(key, *lease);
            self.apply(&[put]);
        }
        for (key, _) in waiters {
            self.history.lock_grants.push((key.clone().into(), self.revision()));
            self.apply(&[Op::Delete(KeyRange::Key(key.into()))]);
        }
    }

    fn watch(&mut self, options: WatchOptions, start: i64, batch: usize) {
        let mut notifications = Vec::new();
        for batch_revisions in self.revisions[start as usize - 2..].chunks(batch) {
            let (at, last) = batch_revisions.last().unwrap();
            let changes = batch_revisions
                .iter()
                .flat_map(|(_, changes)| changes.clone())
                .filter(|change| options.covers(change));
            let changes: Vec<_> = changes
                .map(|change| Change {
                    previous: change.previous.filter(|_| options.with_previous),
                    ..change
                })
                .collect();
            let notification = if changes.is_empty() {
                Notification::Progress(last[0].kv.mod_revision)
            } else {
                Notification::Changes(changes)
            };
            notifications.push((*at + 2 * SECOND, notification));
        }
        self.history.watches.push(Watch { member: Some(0), options, start, notifications });
    }

    /// Adds a compaction, a watch and a read of a compacted revision, and the members' final contents.
    fn end(mut self) -> History {
        self.now += 10 * SECOND;
        self.history.compactions.push((self.now, 10));
        let options = self.history.watches[0].options.clone();
        self.history.watches.push(Watch {
            member: Some(0),
            options,
            start: 9,
            notifications: vec![(self.now, Notification::Compacted(10))],
        });
        self.record(Op::Get { keys: KeyRange::ALL, revision: 9, limit: 0 }.into(), Outcome::Compacted);
        self.history.calls.rotate_right(1);
        for (member, compacted, hash) in [(0, 10, 7), (1, 10, 7), (2, -1, 8)] {
            self.history.hashes.push(Hash { member, compacted, revision: 20, hash });
            self.history.contents.push((member, self.data.values().cloned().collect()));
        }
        self.history
    }
}
