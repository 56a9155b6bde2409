//! A model of all objects of one resource: their writes, their watch events, and their number at each revision.

use std::ops::Range;
use std::time::Instant;

use rand::RngExt;
use rand::seq::IteratorRandom;
use rand_chacha::ChaCha8Rng;

use crate::load::manifests::RUNNING;
use crate::load::wire::Violation;

pub(super) const OUT_OF_ORDER: Violation = "wrong response: a watch delivered an event twice or out of order";
pub(super) const UNEXPECTED_EVENT: Violation =
    "wrong response: a watch delivered an event that this load did not cause";
pub(super) const MISSING_EVENT: Violation = "wrong response: a watch missed an event";
pub(super) const REVISION_MISMATCH: Violation =
    "wrong response: an event's mod_revision differs from the revision of its write";
pub(super) const WRONG_PREV_KV: Violation = "wrong response: an event has the wrong prev_kv";

pub(super) const FUTURE_REVISION: Violation =
    "wrong response: an event's mod_revision is newer than the revision of its response";

#[derive(Debug)]
pub(super) struct Objects {
    list: Vec<Object>,
    /// The numbers of the objects that exist, in no order.
    existing: Vec<usize>,
    /// The position of the round-robin.
    cursor: usize,
    /// The objects are attached to leases, so they may be deleted without a write.
    may_expire: bool,
    last_revision: i64,
    /// (revision, object count) at the start and after each create or delete.
    counts: Vec<(i64, i64)>,
    /// The number of acknowledged writes whose event has not arrived.
    pending: usize,
}

#[derive(Debug)]
struct Object {
    /// 0 if the object does not exist.
    mod_revision: i64,
    /// The version of the next value. It counts the acknowledged writes.
    version: u64,
    position: Option<usize>,
    write: Option<Write>,
    /// A write failed, so only the server knows the `mod_revision`.
    is_unknown: bool,
}

/// A write that waits for its response or its event. Each field holds the revision once that has arrived.
#[derive(Clone, Copy, Debug)]
struct Write {
    intended: Instant,
    is_delete: bool,
    acknowledged: Option<i64>,
    seen: Option<i64>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct WatchEvent {
    pub(super) number: Option<usize>,
    pub(super) revision: i64,
    pub(super) header_revision: i64,
    pub(super) is_delete: bool,
    /// The `mod_revision` of prev_kv, or 0 without one.
    pub(super) before: i64,
}

impl Objects {
    /// `mod_revisions` describes the initial objects, indexed by their number.
    pub(super) fn new(mod_revisions: &[i64], may_expire: bool) -> Objects {
        let object = |(position, mod_revision): (usize, &i64)| Object {
            mod_revision: *mod_revision,
            version: RUNNING + 1,
            position: Some(position),
            write: None,
            is_unknown: false,
        };
        Objects {
            list: mod_revisions.iter().enumerate().map(object).collect(),
            existing: (0..mod_revisions.len()).collect(),
            cursor: 0,
            may_expire,
            last_revision: 0,
            counts: vec![(0, mod_revisions.len() as i64)],
            pending: 0,
        }
    }

    pub(super) fn create(&mut self, intended: Instant) -> usize {
        self.list.push(Object {
            mod_revision: 0,
            version: 0,
            position: None,
            write: None,
            is_unknown: false,
        });
        let number = self.list.len() - 1;
        self.write(number, false, intended);
        number
    }

    /// A random existing object with no pending write.
    pub(super) fn any(&self, random: &mut ChaCha8Rng) -> Option<usize> {
        let count = self.existing.len();
        let first = if count == 0 { return None } else { random.random_range(0..count) };
        let mut order = (first..count).chain(0..first).map(|position| self.existing[position]);
        order.find(|number| self.list[*number].write.is_none())
    }

    /// Like [`Objects::any`], among `numbers`.
    pub(super) fn any_of(&self, numbers: Range<usize>, random: &mut ChaCha8Rng) -> Option<usize> {
        let is_free = |object: &Object| object.position.is_some() && object.write.is_none();
        numbers.filter(|number| self.list.get(*number).is_some_and(is_free)).choose(random)
    }

    pub(super) fn next_version(&self, number: usize) -> u64 {
        self.list[number].version
    }

    /// The next object with no pending write.
    pub(super) fn next_round_robin(&mut self) -> Option<usize> {
        let count = self.list.len();
        let mut order = (0..count).map(|step| (self.cursor + step) % count);
        let number = order.find(|number| self.list[*number].write.is_none())?;
        self.cursor = number + 1;
        Some(number)
    }

    /// Registers a write. Returns the expected `mod_revision` and whether it is certain.
    pub(super) fn write(&mut self, number: usize, is_delete: bool, intended: Instant) -> (i64, bool) {
        let object = &mut self.list[number];
        object.write = Some(Write { intended, is_delete, acknowledged: None, seen: None });
        (object.mod_revision, !object.is_unknown)
    }

    /// Records that the write succeeded at `revision`.
    pub(super) fn acknowledged(&mut self, number: usize, revision: i64) -> Result<(), Violation> {
        let object = &mut self.list[number];
        let Some(write) = &mut object.write else { return Ok(()) };
        write.acknowledged = Some(revision);
        object.version += 1;
        if std::mem::take(&mut object.is_unknown) {
            // An event that arrived meanwhile may belong to the previous write, which appeared to fail.
            write.seen = write.seen.filter(|seen| *seen == revision);
        }
        match write.seen {
            None => {
                self.pending += 1;
                Ok(())
            }
            Some(seen) => {
                self.finish(number);
                if seen == revision { Ok(()) } else { Err(REVISION_MISMATCH) }
            }
        }
    }

    /// Records that the outcome of the write is unknown.
    pub(super) fn failed(&mut self, number: usize) {
        let object = &mut self.list[number];
        (object.write, object.is_unknown) = (None, true);
    }

    /// Records the `mod_revision` that a failed compare returned for an object in an unknown state. If the object no
    /// longer exists, its write is dropped.
    pub(super) fn set_mod_revision(&mut self, number: usize, mod_revision: i64) {
        let object = &mut self.list[number];
        (object.mod_revision, object.is_unknown) = (mod_revision, false);
        match &mut object.write {
            Some(write) if mod_revision != 0 => write.seen = None,
            write => *write = None,
        }
        self.update_existing(number);
    }

    /// Checks a watch event. Returns the due time of the write that caused it, if there is one.
    pub(super) fn event(&mut self, seen: WatchEvent) -> Result<Option<Instant>, Violation> {
        let WatchEvent { number, revision, header_revision, is_delete, before } = seen;
        let number = number.filter(|number| *number < self.list.len());
        // All objects of one lease are deleted in the same revision.
        let is_next =
            revision > self.last_revision || self.may_expire && is_delete && revision == self.last_revision;
        if !is_next || revision > header_revision {
            self.discard_misordered(number, is_delete);
            return Err(if is_next { FUTURE_REVISION } else { OUT_OF_ORDER });
        }
        self.last_revision = revision;
        let Some(number) = number else { return Err(UNEXPECTED_EVENT) };
        match (before == 0, is_delete) {
            (true, false) => self.count(revision, 1),
            (false, true) => self.count(revision, -1),
            _ => {}
        }
        let may_expire = self.may_expire;
        let object = &mut self.list[number];
        if object.is_unknown {
            match &mut object.write {
                Some(write) => write.seen = Some(revision),
                None => object.mod_revision = if is_delete { 0 } else { revision },
            }
            return Ok(None);
        }
        if revision == object.mod_revision {
            // A response has already reported this revision.
            return Ok(None);
        }
        let fits = before == object.mod_revision;
        match &mut object.write {
            Some(write) if write.seen.is_none() && write.is_delete == is_delete => {
                write.seen = Some(revision);
                let (cause, acknowledged) = (write.intended, write.acknowledged);
                if let Some(acknowledged) = acknowledged {
                    self.pending -= 1;
                    self.finish(number);
                    if acknowledged != revision {
                        return Err(REVISION_MISMATCH);
                    }
                }
                if fits { Ok(Some(cause)) } else { Err(WRONG_PREV_KV) }
            }
            None if is_delete && may_expire && object.mod_revision != 0 => {
                object.mod_revision = 0;
                self.update_existing(number);
                if fits { Ok(None) } else { Err(WRONG_PREV_KV) }
            }
            _ => Err(UNEXPECTED_EVENT),
        }
    }

    /// The number of acknowledged writes whose event has not arrived.
    pub(super) fn pending(&self) -> usize {
        self.pending
    }

    /// Stops waiting for the events of writes that were due before `before`. Returns the number of missing events.
    pub(super) fn expire(&mut self, before: Instant) -> u64 {
        if self.pending == 0 {
            return 0;
        }
        let mut missing = 0;
        for number in 0..self.list.len() {
            let late = |write: &&Write| write.acknowledged.is_some() && write.intended < before;
            if self.list[number].write.as_ref().filter(late).is_some() {
                missing += 1;
                self.pending -= 1;
                self.finish(number);
            }
        }
        missing
    }

    /// The number of objects at `revision`. `None` if events up to it may still be pending.
    pub(super) fn count_at(&self, revision: i64) -> Option<i64> {
        if revision > self.last_revision && self.list.iter().any(|object| object.write.is_some()) {
            return None;
        }
        let after = self.counts.partition_point(|(at, _)| *at <= revision);
        Some(self.counts[after - 1].1)
    }

    /// Stops waiting for an event that has arrived out of order.
    fn discard_misordered(&mut self, number: Option<usize>, is_delete: bool) {
        let Some(number) = number else { return };
        let Some(write) = &mut self.list[number].write else { return };
        if write.is_delete == is_delete && write.acknowledged.is_some() && write.seen.is_none() {
            self.pending -= 1;
            self.finish(number);
        }
    }

    fn count(&mut self, revision: i64, more: i64) {
        let (_, before) = self.counts[self.counts.len() - 1];
        self.counts.push((revision, before + more));
    }

    /// Completes an acknowledged write whose event has arrived or is no longer expected.
    fn finish(&mut self, number: usize) {
        let object = &mut self.list[number];
        if let Some(Write { is_delete, acknowledged: Some(revision), .. }) = object.write.take() {
            object.mod_revision = if is_delete { 0 } else { revision };
            self.update_existing(number);
        }
    }

    /// Adds the object to `existing` or removes it, according to its `mod_revision`.
    fn update_existing(&mut self, number: usize) {
        let object = &mut self.list[number];
        match (object.mod_revision != 0, object.position) {
            (true, None) => {
                object.position = Some(self.existing.len());
                self.existing.push(number);
            }
            (false, Some(position)) => {
                object.position = None;
                self.existing.swap_remove(position);
                if let Some(moved) = self.existing.get(position) {
                    self.list[*moved].position = Some(position);
                }
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    fn put(number: usize, revision: i64, before: i64) -> WatchEvent {
        WatchEvent { number: Some(number), revision, header_revision: 99, is_delete: false, before }
    }

    fn delete(number: usize, revision: i64, before: i64) -> WatchEvent {
        WatchEvent { is_delete: true, ..put(number, revision, before) }
    }

    #[test]
    fn an_event_may_arrive_before_or_after_the_response() {
        let now = Instant::now();
        let mut pods = Objects::new(&[5, 6], false);
        assert_eq!(pods.write(0, false, now), (5, true));
        assert_eq!(pods.event(put(0, 7, 5)), Ok(Some(now)));
        assert_eq!(pods.acknowledged(0, 7), Ok(()));
        let new = pods.create(now);
        assert_eq!(pods.acknowledged(new, 8), Ok(()));
        assert_eq!((pods.pending(), pods.count_at(8)), (1, None));
        assert_eq!(pods.event(put(new, 8, 0)), Ok(Some(now)));
        pods.write(1, true, now);
        assert!(pods.acknowledged(1, 9).is_ok() && pods.event(delete(1, 9, 6)).is_ok());
        assert_eq!(pods.pending(), 0);
        let counts: Vec<_> = [6, 7, 8, 9, 99].into_iter().filter_map(|at| pods.count_at(at)).collect();
        assert_eq!(counts, [2, 2, 3, 2, 2]);
        let mut random = ChaCha8Rng::seed_from_u64(1);
        assert!((0..50).all(|_| pods.any(&mut random).is_some_and(|number| number != 1)));
        pods.write(0, false, now);
        pods.write(2, false, now);
        assert_eq!(pods.any(&mut random), None, "all objects have a pending write");
    }

    #[test]
    fn round_robin_skips_objects_with_a_pending_write() {
        let mut nodes = Objects::new(&[2, 3, 4], false);
        assert_eq!((nodes.next_round_robin(), nodes.next_round_robin()), (Some(0), Some(1)));
        nodes.write(2, false, Instant::now());
        assert_eq!((nodes.next_round_robin(), nodes.next_round_robin()), (Some(0), Some(1)));
    }

    #[test]
    fn detects_every_violation() {
        let now = Instant::now();
        let mut pods = Objects::new(&[5, 6], false);
        let begin = |pods: &mut Objects, revision| {
            pods.write(0, false, now);
            pods.acknowledged(0, revision)
        };
        assert!(begin(&mut pods, 8).is_ok());
        assert_eq!(pods.event(put(1, 7, 6)), Err(UNEXPECTED_EVENT), "the object has no pending write");
        assert_eq!(pods.event(put(0, 8, 4)), Err(WRONG_PREV_KV));
        assert_eq!(pods.event(put(0, 8, 5)), Err(OUT_OF_ORDER));
        assert!(begin(&mut pods, 9).is_ok());
        assert_eq!(pods.event(put(0, 10, 8)), Err(REVISION_MISMATCH));
        assert!(begin(&mut pods, 11).is_ok());
        assert_eq!(pods.event(delete(0, 11, 9)), Err(UNEXPECTED_EVENT), "the pending write is not a delete");
        assert_eq!(pods.event(WatchEvent { number: None, ..put(0, 12, 0) }), Err(UNEXPECTED_EVENT));
        assert_eq!((pods.expire(now), pods.expire(now + std::time::Duration::from_nanos(1))), (0, 1));
        assert_eq!(pods.pending(), 0);
        assert_eq!(pods.event(delete(1, 13, 6)), Err(UNEXPECTED_EVENT), "pods do not expire");
        assert!(begin(&mut pods, 14).is_ok());
        assert_eq!(pods.event(WatchEvent { header_revision: 13, ..put(0, 14, 11) }), Err(FUTURE_REVISION));
        assert_eq!((pods.pending(), pods.last_revision), (0, 13));
        let mut events = Objects::new(&[5], true);
        assert_eq!(events.event(delete(0, 9, 5)), Ok(None));
    }

    #[test]
    fn recovers_the_mod_revision_after_a_failed_write() {
        let now = Instant::now();
        let mut pods = Objects::new(&[5], false);
        pods.write(0, false, now);
        pods.failed(0);
        assert_eq!(pods.event(put(0, 9, 5)), Ok(None), "the failed write was applied");
        assert_eq!(pods.write(0, false, now), (9, false));
        pods.set_mod_revision(0, 12);
        assert_eq!(pods.event(put(0, 12, 9)), Ok(None), "the event of the reported revision arrives later");
        assert!(pods.acknowledged(0, 13).is_ok());
        assert_eq!((pods.event(put(0, 13, 12)), pods.pending()), (Ok(Some(now)), 0));
        // The next write fails and is not applied. The one after it is applied, and its event arrives before its
        // response.
        pods.write(0, false, now);
        pods.failed(0);
        assert_eq!(pods.write(0, true, now), (13, false));
        assert!(pods.event(delete(0, 14, 13)).is_ok() && pods.acknowledged(0, 14).is_ok());
        assert_eq!((pods.pending(), pods.count_at(14)), (0, Some(0)));
    }
}
