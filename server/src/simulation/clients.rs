//! Simulated clients, and the leader's lease tasks. They replace the services, which need sockets and a runtime.

use std::mem;
use std::sync::mpsc::channel;

use api::etcdserverpb::CompactionResponse;
use bytes::Bytes;
use prost::Message as _;
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;
use replication::{ReadGate, RejectReason};

use super::observed::{Applied, Seen};
use super::plan::{ELECTION, FAULTS_END, Millis, TICK};
use super::request::{KEYS, Key, Request};
use super::world::{Event, World};
use crate::apply::{Ticket, Waiter};
use crate::lease::{CheckpointMode, Renewal};

/// The TTL in seconds of leases that are never renewed.
const LONG_TTL: i64 = 25;
/// Durability is audited for one in this many responses, and for every response from a host with a disk fault.
const AUDIT_EVERY: u64 = 16;

pub(super) enum ReadIndexCall {
    Read { key: Key, floor: i64 },
    Renew { lease: i64, started_at: Millis },
}

impl World {
    /// Issues requests, with occasional bursts and idle periods.
    pub(super) fn run_clients(&mut self) {
        let (running, is_idle) = (self.running(), self.rng.random_ratio(1, 25));
        if !running.is_empty() {
            let member = running[self.rng.random_range(0..running.len())];
            for _ in 0..[1, 1, 1, 1, 1, 2, 2, 12][self.rng.random_range(0..8)] {
                self.act(member);
            }
            if is_idle {
                self.delete_and_compact(member);
            }
        }
        let longest = if is_idle { 2 * ELECTION } else { 3 * TICK };
        let pause = self.rng.random_range(0..longest);
        if self.now + pause < FAULTS_END {
            self.after(pause, Event::Clients);
        }
    }

    /// Deletes a key, and compacts up to the expected revision of that deletion.
    fn delete_and_compact(&mut self, member: u64) {
        let model = &self.oracle.model;
        let (key, revision) = (KEYS.max_by_key(|key| model.changed(*key)).unwrap(), model.revision());
        self.propose(member, Request::Delete(key), None);
        self.propose(member, Request::Compact(revision + 1), None);
    }

    fn act(&mut self, member: u64) {
        let (key, model) = (self.rng.random_range(KEYS), &self.oracle.model);
        let length = if self.rng.random_ratio(1, 8) { 400 } else { 1 };
        let value = Bytes::from(format!("{:7}", self.oracle.next_id()).repeat(length));
        let leases = model.leases.iter().filter(|(_, ttl)| **ttl < LONG_TTL);
        let lease = leases.map(|(id, _)| *id).nth(self.rng.random_range(0..2)).unwrap_or(-1);
        let request = match self.rng.random_range(0..100) {
            0..12 => Request::Put { key, value, lease: 0 },
            12..14 => Request::PutAndReadOld { key, revision: (model.revision() - 3).max(1), value },
            14..17 => Request::Put { key, value, lease },
            17..19 => Request::GuestPut { key, value },
            19..29 => Request::Delete(key),
            29..35 => Request::Swap { key, revision: model.changed(key), value },
            35..40 => Request::Compact((model.revision() - [0, 0, 5][self.rng.random_range(0..3)]).max(1)),
            40..43 => {
                let ttl = if self.now < FAULTS_END - 25_000 && self.rng.random_ratio(1, 6) {
                    LONG_TTL
                } else {
                    self.rng.random_range(2..4)
                };
                Request::Grant { lease: self.oracle.next_id() as i64, ttl }
            }
            43 => Request::Revoke(lease),
            44 => Request::ListAlarms,
            45..48 => model.next_auth_step(key),
            48..62 => return self.renew(lease),
            62..74 => return self.watch(member),
            74 => {
                let shared = &self.process(member).shared;
                return shared.defragments.enqueue(front::testing::call(0), shared.lessor.now()).unwrap();
            }
            _ => {
                let floor = self.oracle.acknowledged;
                let targets = if self.rng.random_ratio(1, 3) { self.running() } else { vec![member] };
                return targets
                    .into_iter()
                    .for_each(|member| self.read_index(member, ReadIndexCall::Read { key, floor }));
            }
        };
        self.propose(member, request, None);
    }

    fn watch(&mut self, member: u64) {
        let (revision, compacted) = (self.oracle.model.revision(), self.oracle.model.compacted);
        let choice = self.rng.random_range(0..12);
        if self.host(member).may_read_wrongly() {
            return;
        }
        let watcher = &mut self.process(member).shared.watcher;
        match choice {
            0..2 => watcher.watch_from(compacted),
            2 => watcher.watch_from(revision + 3),
            3..5 => watcher.is_stalled = true,
            5..8 => watcher.is_stalled = false,
            _ => watcher.request_progress(),
        }
    }

    /// With a `term`, the proposal enters the log only if the member is leader in that term.
    pub(super) fn propose(&mut self, member: u64, request: Request, term: Option<u64>) {
        let id = self.oracle.next_id();
        let ((operation, proposal), call) = (request.encode(id), front::testing::call(id as u32));
        self.oracle.submit(request);
        let process = self.process(member);
        let waiter =
            Waiter { ticket: Ticket::Call(call), kind: operation.kind(), since: process.shared.lessor.now() };
        let (proposer, ticket) = (&process.stepper.proposer, Some((id, waiter)));
        let queued = match term {
            Some(term) => proposer.propose_in_term(proposal, ticket, operation.space_effect(), term),
            None => proposer.propose(proposal, ticket, operation.space_effect()),
        };
        process.calls.insert(id, call);
        if let Err(rejected) = queued {
            process.stepper.state().seen.push(Seen::Rejected(id, rejected.why));
            self.count(&format!("turned away: {:?}", rejected.why));
        }
        self.wake(member);
    }

    pub(super) fn read_index(&mut self, member: u64, read_index: ReadIndexCall) {
        let process = self.process(member);
        let ReadGate::Wait(waiter) = process.stepper.reads.read_index() else {
            return self.respond(member, &read_index);
        };
        let (sender, result) = channel();
        waiter.then(move |index| _ = sender.send(index));
        process.read_calls.push((read_index, result));
        self.wake(member);
    }

    /// Renews the lease on a member that believes it is leader.
    fn renew(&mut self, lease: i64) {
        let mut members = self.running();
        members.retain(|member| self.process(*member).shared.lessor.is_primary());
        if let Some(member) = members.choose(&mut self.rng) {
            self.read_index(*member, ReadIndexCall::Renew { lease, started_at: self.oracle.now });
        }
    }

    fn respond(&mut self, member: u64, read_index: &ReadIndexCall) {
        match *read_index {
            ReadIndexCall::Read { .. } if self.host(member).may_read_wrongly() => {}
            ReadIndexCall::Read { key, floor } => {
                let view = self.process(member).stepper.state().view();
                if let Err(error) = self.oracle.read(key, floor, &view) {
                    assert!(self.host(member).has_flipped_bit(), "member {member} cannot read: {error}");
                }
            }
            ReadIndexCall::Renew { lease, started_at } => {
                if let Renewal::Renewed(ttl) = self.process(member).shared.lessor.renew(lease) {
                    self.oracle.promised(lease, ttl, started_at);
                }
            }
        }
    }

    /// After a step: passes what the member did, and its responses, to the oracle.
    pub(super) fn collect_outputs(&mut self, member: u64) {
        for seen in mem::take(&mut self.process(member).stepper.state().seen) {
            self.trace_line(format_args!("{member}: {seen:?}"));
            match seen {
                Seen::Rejected(id, _) => self.end_call(member, id),
                // A lease checkpoint has no response.
                Seen::Applied(_, Applied::Request(id))
                    if matches!(self.oracle.request(id), Request::Checkpoint { .. }) =>
                {
                    self.end_call(member, id)
                }
                Seen::Installed => self.count("snapshots installed"),
                _ => {}
            }
            self.oracle.see(member, seen);
        }
        for (call, respond) in front::testing::take_completions(&self.process(member).shared.loops) {
            if let Some((&id, _)) = self.process(member).calls.iter().find(|(_, waits)| **waits == call) {
                // Every response starts with its header.
                let header = respond
                    .ok()
                    .and_then(|frame| CompactionResponse::decode(frame.message()).unwrap().header);
                let at = self.oracle.check_response(id, header.map(|header| header.revision));
                if id % AUDIT_EVERY == 0 || self.host(member).has_disk_fault() {
                    self.audit(at);
                }
                self.end_call(member, id);
            }
        }
        for (read_index, result) in mem::take(&mut self.process(member).read_calls) {
            match result.try_recv() {
                Ok(Ok(_)) => self.respond(member, &read_index),
                Ok(Err(why)) => self.oracle.rejections += u64::from(why != RejectReason::TooMany),
                Err(_) => self.process(member).read_calls.push((read_index, result)),
            }
        }
        let host = self.hosts.get_mut(&member).unwrap();
        let (may_be_wrong, process) = (host.may_read_wrongly(), host.process.as_mut().unwrap());
        if !may_be_wrong && let Err(status) = process.shared.watcher.run(&self.oracle.model) {
            assert!(host.has_flipped_bit(), "a watch stream has ended: {status}");
        }
    }

    fn end_call(&mut self, member: u64, id: u64) {
        let request = self.oracle.request(id).clone();
        let process = self.process(member);
        if process.calls.remove(&id).is_none() {
            return;
        }
        match request {
            Request::Expire(..) => process.shared.lessor.revocation_ended(Ok(())),
            Request::Checkpoint { left, .. } => {
                process.shared.lessor.end_checkpoints(&left.iter().map(|(id, _)| *id).collect::<Vec<_>>())
            }
            _ => {}
        }
    }

    pub(super) fn expire_leases(&mut self, member: u64) {
        for expired in self.process(member).shared.lessor.scan() {
            self.propose(member, Request::Expire(expired.id, expired.term), Some(expired.term));
        }
    }

    pub(super) fn run_lease_tasks(&mut self, member: u64) {
        self.expire_leases(member);
        let process = self.hosts[&member].process.as_ref().unwrap();
        let lessor = &process.shared.lessor;
        let Some(term) = lessor.term().filter(|_| self.rng.random_ratio(1, 10)) else { return };
        let remaining =
            |id| lessor.remaining(id).filter(|left| left.ttl == LONG_TTL).map(|left| (id, left.seconds));
        let left: Vec<(i64, i64)> = lessor.list().into_iter().filter_map(remaining).collect();
        if term == self.oracle.last().term {
            left.iter().for_each(|(id, seconds)| self.oracle.counted(*id, *seconds));
        }
        let is_in_flight =
            process.calls.keys().any(|id| matches!(self.oracle.request(*id), Request::Checkpoint { .. }));
        let left: Vec<(i64, i64)> = left.into_iter().filter(|(_, seconds)| *seconds > 0).collect();
        if !left.is_empty() && !is_in_flight {
            let ids: Vec<i64> = left.iter().map(|(id, _)| *id).collect();
            let checkpoints = lessor.begin_checkpoints(&ids, CheckpointMode::Kept);
            self.propose(member, Request::Checkpoint { checkpoints, left }, Some(term));
        }
    }
}
