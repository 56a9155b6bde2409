//! Valid histories, produced by a store that shares no code with the checkers' model.
//!
//! One operation takes effect each second. Calls extend up to three seconds before and after it, so that they overlap.

use std::collections::BTreeMap;
use std::time::Duration;

use api::mvccpb::KeyValue;
use bytes::Bytes;
use tests::Dice;

use crate::history::*;

pub(super) const SECOND: Duration = Duration::from_secs(1);

/// A valid history. Its first watch gets each revision in a separate response, and its first lease expires. It ends
/// with a txn that puts two new keys and with a read, and both succeed.
pub(super) fn good(seed: u64) -> History {
    let mut world = World {
        dice: Dice::new(seed),
        now: 10 * SECOND,
        keys: BTreeMap::new(),
        told: Vec::new(),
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
    world.call(Op::get(Span::ALL).into());
    world.watch(Interest { span: Span::ALL, with_previous: true, without_deletes: false }, 2, 1);
    for without_deletes in [false, true] {
        let (start, batch) = (world.dice.between(2, 20), 1 + world.dice.below(5));
        world.watch(
            Interest { span: Span::Prefix("/k"), with_previous: false, without_deletes },
            start,
            batch,
        );
    }
    world.end()
}

struct World {
    dice: Dice,
    now: Moment,
    keys: BTreeMap<Bytes, KeyValue>,
    /// Each revision's time and its changes, with the previous values.
    told: Vec<(Moment, Vec<Change>)>,
    history: History,
}

impl World {
    fn revision(&self) -> i64 {
        self.told.len() as i64 + 1
    }

    fn put(&mut self, key: &str, lease: i64) -> Op {
        Op::Put { key: key.to_owned().into(), value: self.dice.bytes(8).into(), lease }
    }

    fn any_call(&mut self) {
        let name = *self.dice.pick(&["/k1", "/k2", "/k3"]);
        let span = if self.dice.once_in(3) { Span::Prefix("/k") } else { Span::Key(name.into()) };
        let modified = self.keys.get(name.as_bytes()).map_or(0, |kv| kv.mod_revision);
        let request = match self.dice.below(5) {
            0 => Request { serializable: self.dice.once_in(2), ..Op::get(span).into() },
            1 => Op::Delete(span).into(),
            2 => Request {
                guard: Some((name.into(), modified + self.dice.between(0, 1))),
                then: vec![self.put(name, 0), self.put("/other", 0)],
                otherwise: vec![Op::get(span)],
                serializable: false,
            },
            _ => self.put(name, 0).into(),
        };
        let now = self.now;
        match self.dice.below(8) {
            0 => _ = self.record(request, Outcome::Refused),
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
            Some((key, wanted)) => self.keys.get(key).map_or(0, |kv| kv.mod_revision) == *wanted,
            None => true,
        };
        let found = self.apply(request.branch(succeeded));
        self.record(request, Outcome::Answered(Answer { revision: self.revision(), succeeded, found }))
    }

    fn record(&mut self, request: Request, outcome: Outcome) -> &mut Call {
        let [before, after] = [(); 2].map(|()| Duration::from_millis(self.dice.any() % 3000));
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
                Op::Get { span, .. } => {
                    self.keys.values().filter(|kv| span.contains(&kv.key)).cloned().collect()
                }
                Op::Put { key, value, lease } => {
                    let previous = self.keys.get(&key).cloned();
                    let kv = self.keys.entry(key.clone()).or_insert(KeyValue {
                        key,
                        create_revision: next,
                        ..KeyValue::default()
                    });
                    (kv.value, kv.lease, kv.mod_revision, kv.version) = (value, lease, next, kv.version + 1);
                    changes.push(Change { previous: previous.clone(), ..Change::put(kv.clone()) });
                    Vec::from_iter(previous)
                }
                Op::Delete(span) => {
                    let gone: Vec<_> =
                        self.keys.extract_if(.., |key, _| span.contains(key)).map(|(_, kv)| kv).collect();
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
            self.told.push((self.now, changes));
        }
        found
    }

    fn lease(&mut self, id: i64) {
        let mut lease = Lease { id, ttl: 30 * SECOND, renewed: self.now, ..Lease::default() };
        for key in ["/leased/a", "/leased/b"] {
            let put = self.put(key, id);
            self.call(put.into());
        }
        if id == 1 || self.dice.once_in(2) {
            self.now += lease.ttl;
        } else {
            lease.released = Some(self.now);
        }
        self.apply(&[Op::Delete(Span::Prefix("/leased/"))]);
        lease.missed = self.dice.once_in(2).then_some(self.now);
        self.history.leases.push(lease);
    }

    /// Two clients queue for the lock and hold it one after the other.
    fn lock(&mut self, lease: i64) {
        let keys = [lease + 1, lease].map(|lease| (format!("{LOCK}/{lease}"), lease));
        for (key, lease) in &keys {
            let put = self.put(key, *lease);
            self.apply(&[put]);
        }
        for (key, _) in keys {
            self.history.holds.push((key.clone().into(), self.revision()));
            self.apply(&[Op::Delete(Span::Key(key.into()))]);
        }
    }

    fn watch(&mut self, interest: Interest, start: i64, batch: usize) {
        let mut notices = Vec::new();
        for revisions in self.told[start as usize - 2..].chunks(batch) {
            let (at, last) = revisions.last().unwrap();
            let changes = revisions
                .iter()
                .flat_map(|(_, changes)| changes.clone())
                .filter(|change| interest.covers(change));
            let changes: Vec<_> = changes
                .map(|change| Change {
                    previous: change.previous.filter(|_| interest.with_previous),
                    ..change
                })
                .collect();
            let notice = if changes.is_empty() {
                Notice::Progress(last[0].kv.mod_revision)
            } else {
                Notice::Changes(changes)
            };
            notices.push((*at + 2 * SECOND, notice));
        }
        self.history.watches.push(Watch { member: 0, interest, start, notices });
    }

    /// Adds a compaction, a watch and a read of a compacted revision, and the members' final contents.
    fn end(mut self) -> History {
        self.now += 10 * SECOND;
        self.history.compactions.push((self.now, 10));
        let interest = self.history.watches[0].interest.clone();
        self.history.watches.push(Watch {
            member: 0,
            interest,
            start: 9,
            notices: vec![(self.now, Notice::Compacted(10))],
        });
        self.record(Op::Get { span: Span::ALL, revision: 9, limit: 0 }.into(), Outcome::Compacted);
        self.history.calls.rotate_right(1);
        for (member, compacted, hash) in [(0, 10, 7), (1, 10, 7), (2, -1, 8)] {
            self.history.hashes.push(Hash { member, compacted, revision: 20, hash });
            self.history.contents.push((member, self.keys.values().cloned().collect()));
        }
        self.history
    }
}
