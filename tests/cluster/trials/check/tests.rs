//! The checkers accept valid histories, and name the violated rule in faulty ones.

use super::Rule::{self, *};
use super::example::{SECOND, valid_history};
use super::violations;
use crate::history::*;

#[test]
fn accepts_valid_histories() {
    for seed in harness::test_size::seeds(0..200) {
        let found = violations(&valid_history(seed));
        assert!(found.is_empty(), "seed {seed}: {found:?}");
    }
}

#[test]
fn rejects_each_faulty_history_with_its_rule() {
    for (seed, (name, rule, corrupt)) in (0..200).zip(FAULTS.iter().cycle()) {
        let mut history = valid_history(seed);
        corrupt(&mut history);
        let found = violations(&history);
        assert!(found.iter().any(|violation| violation.rule == *rule), "seed {seed}, {name}: {found:?}");
    }
}

type Fault = (&'static str, Rule, fn(&mut History));

const FAULTS: &[Fault] = &[
    ("the last write is lost", Durable, |h| _ = h.log.pop()),
    ("half of a txn is lost", Durable, |h| _ = h.log.last_mut().unwrap().pop()),
    ("another value is stored", Durable, |h| h.log.last_mut().unwrap()[0].kv.value.clear()),
    ("a read misses a key", Consistent, |h| _ = response(read(h)).found[0].pop()),
    ("a read is ahead of its revision", Consistent, |h| response(read(h)).revision -= 1),
    ("a guard is ignored", Consistent, |h| read(h).request.guard = Some(("/z".into(), 0))),
    ("history is lost without a compaction", Consistent, |h| h.compactions[0].1 -= 1),
    ("a stale read", RealTime, |h| {
        let stale = response(delay(read(h)));
        stale.revision -= 1;
        stale.found[0].retain(|kv| kv.mod_revision <= stale.revision);
    }),
    ("a write is seen before it is sent", RealTime, |h| _ = delay(write(h))),
    ("the same for a write with an unknown outcome", Once, |h| delay(write(h)).outcome = Outcome::Unknown),
    ("a rejected write is applied", Once, |h| write(h).outcome = Outcome::Rejected),
    ("two writes share a revision", Once, |h| {
        let twin = write(h).clone();
        h.calls.push(twin);
    }),
    ("a write is applied twice", Once, repeat_last_revision),
    ("the same for a write with an unknown outcome", Once, |h| {
        write(h).outcome = Outcome::Unknown;
        repeat_last_revision(h);
    }),
    ("a revocation deletes only one key", Once, |h| {
        h.log.iter_mut().rfind(|changes| changes[0].kv.key == "/leased/a").unwrap().pop();
    }),
    ("events of other keys", Filtered, |h| h.watches[0].options.keys = KeyRange::Prefix("/k")),
    ("events of another kind", Filtered, |h| h.watches[0].options.without_deletes = true),
    ("responses are reordered", Ordered, |h| h.watches[0].notifications.swap(5, 6)),
    ("a response is repeated", Unique, |h| h.watches[0].notifications.extend_from_within(5..6)),
    ("a revision in two responses", Atomic, |h| {
        let rest = last_events(h).split_off(1);
        h.watches[0].notifications.push((Timestamp::MAX, Notification::Changes(rest)));
    }),
    ("half of a revision", Atomic, |h| _ = last_events(h).pop()),
    ("a response is dropped", Reliable, |h| _ = h.watches[0].notifications.remove(7)),
    ("an event is altered", Reliable, |h| last_events(h)[0].kv.value.clear()),
    ("a watch begins late", Resumable, |h| _ = h.watches[0].notifications.remove(0)),
    ("a watch begins early", Resumable, |h| h.watches[0].start += 1),
    ("a watch at the compacted revision is canceled", Resumable, |h| h.watches[3].start += 1),
    ("progress overtakes an event", Bookmarkable, |h| {
        h.watches[0].notifications.insert(5, (Timestamp::MAX, Notification::Progress(7)))
    }),
    ("progress replaces an event", Bookmarkable, |h| {
        h.watches[0].notifications[5].1 = Notification::Progress(7)
    }),
    ("progress goes back", Bookmarkable, |h| {
        h.watches[0].notifications.push((Timestamp::MAX, Notification::Progress(7)))
    }),
    ("previous values are missing", Previous, |h| h.watches[1].options.with_previous = true),
    ("a previous value is made up", Previous, |h| last_events(h)[0].previous = Some(Default::default())),
    ("a creation looks like an update", Creation, |h| last_events(h)[0].kv.create_revision -= 1),
    ("keys are deleted before the TTL expires", LeaseLasts, |h| {
        (h.leases[0].ttl, h.leases[0].missed) = (60 * SECOND, None)
    }),
    ("a live lease is not found", LeaseLasts, |h| h.leases[0].missed = Some(h.leases[0].renewed + SECOND)),
    ("a dead lease is renewed", LeaseStaysDead, |h| h.leases[0].renewed += 60 * SECOND),
    ("a dead lease gets a key", LeaseStaysDead, |h| h.log.last_mut().unwrap()[0].kv.lease = 1),
    ("a key outlives its lease", LeaseEnds, |h| h.log.last_mut().unwrap()[0].kv.lease = 77),
    ("two clients hold the lock", Exclusive, |h| h.lock_grants[1].1 = h.lock_grants[0].1),
    ("a member lacks a key", Equal, |h| _ = h.contents[2].1.pop()),
    ("hashes differ", Equal, |h| h.hashes[1].hash += 1),
];

fn read(history: &mut History) -> &mut Call {
    history.calls.last_mut().unwrap()
}

fn write(history: &mut History) -> &mut Call {
    history.calls.iter_mut().nth_back(1).unwrap()
}

fn delay(call: &mut Call) -> &mut Call {
    call.began += 10 * SECOND;
    call.ended += 10 * SECOND;
    call
}

fn response(call: &mut Call) -> &mut Response {
    let Outcome::Succeeded(response) = &mut call.outcome else { panic!("no response") };
    response
}

fn last_events(history: &mut History) -> &mut Vec<Change> {
    let Some((_, Notification::Changes(changes))) = history.watches[0].notifications.last_mut() else {
        panic!("no events")
    };
    changes
}

fn repeat_last_revision(history: &mut History) {
    let mut again = history.log.last().unwrap().clone();
    for change in &mut again {
        change.kv.mod_revision += 1;
        change.kv.version += 1;
    }
    history.log.push(again);
}
