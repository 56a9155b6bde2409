//! The random clients of a seeded run. They propose and read without the RPC handlers.

use std::mem;
use std::sync::Arc;
use std::sync::mpsc::channel;

use api::etcdserverpb::CompactionResponse;
use bytes::Bytes;
use net::front;
use net::front::grpc::CallId;
use prost::Message as _;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use replication::{ReadGate, RejectReason};

use super::event_loop::is_rpc;
use super::observed::{Applied, Seen};
use super::plan::{ELECTION, FAULTS_END, Fault, TICK};
use super::request::{KEYS, Key, Request};
use super::world::{Event, World};
use crate::apply::Ticket;
use crate::member::RenewResult;

/// The TTL in seconds of leases that are never renewed.
pub(super) const LONG_TTL: i64 = 25;
/// The TTL of leases that are renewed so rarely that they get checkpoints in between.
const MEDIUM_TTL: i64 = 10;
/// Durability is audited for one in this many responses, and for every response from a host with a disk fault.
const AUDIT_EVERY: u64 = 16;
/// One in this many faults comes during a series of puts at a high rate.
const FAST_PUTS_EVERY: u64 = 10;
const FAST_PUTS: u64 = 28;
/// Disks and links keep up with this many of them, so a leader defers its commit index. It holds the last puts.
const UNDELAYED_PUTS: u64 = 16;

/// A linearizable read that started after revision `floor` was acknowledged.
pub(super) struct Read {
    pub(super) key: Key,
    pub(super) floor: i64,
}

impl World {
    /// Issues requests, with occasional bursts and idle periods.
    pub(super) fn run_clients(&mut self) {
        if self.settings.has_replicas {
            self.run_replica_clients();
        }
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

    pub(super) fn plan_fast_puts(&mut self, fault: &Fault) {
        if fault.seed.is_multiple_of(FAST_PUTS_EVERY) {
            let lead = self.rng.random_range(UNDELAYED_PUTS / 2..FAST_PUTS);
            self.after(fault.at - lead, Event::FastPut(0));
        }
    }

    /// Sends the leader one put in each millisecond.
    pub(super) fn put_fast(&mut self, number: u64) {
        let Some(leader) = self.leader().filter(|_| number < FAST_PUTS) else { return };
        if number == 0 {
            self.fast_until = self.now + UNDELAYED_PUTS;
        }
        let (key, value) = (self.rng.random_range(KEYS), self.oracle.next_id().to_string().into());
        self.propose(leader, Request::Put { key, value, lease: 0 });
        self.after(1, Event::FastPut(number + 1));
    }

    /// Deletes a key, and compacts up to the expected revision of that deletion.
    fn delete_and_compact(&mut self, member: u64) {
        let model = &self.oracle.model;
        let (key, revision) = (KEYS.max_by_key(|key| model.changed(*key)).unwrap(), model.revision());
        self.propose(member, Request::Delete(key));
        self.propose(member, Request::Compact(revision + 1));
    }

    fn act(&mut self, member: u64) {
        let (key, model) = (self.rng.random_range(KEYS), &self.oracle.model);
        let length = if self.rng.random_ratio(1, 8) { 400 } else { 1 };
        let mut value = format!("{:7}", self.oracle.next_id()).repeat(length).into_bytes();
        if self.settings.shares_text && length == 1 && self.rng.random_ratio(1, 3) {
            let mut text = [0; 1500];
            ChaCha8Rng::seed_from_u64(self.now / 20_000).fill(&mut text[..]);
            value.extend(text);
        }
        let value = Bytes::from(value);
        let leases = model.leases.iter().filter(|(_, ttl)| **ttl < MEDIUM_TTL);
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
                let ttl = if self.now < FAULTS_END - 25_000 && self.rng.random_ratio(1, 4) {
                    [LONG_TTL, MEDIUM_TTL][self.rng.random_range(0..2)]
                } else {
                    self.rng.random_range(2..4)
                };
                Request::Grant { lease: self.oracle.next_id() as i64, ttl }
            }
            43 => Request::Revoke(lease),
            44 => Request::ListAlarms,
            45..48 => model.next_auth_step(key),
            48..60 => return self.renew(lease),
            60..62 => {
                let medium = model.leases.iter().find(|(_, ttl)| **ttl == MEDIUM_TTL);
                return self.renew(medium.map_or(lease, |(id, _)| *id));
            }
            62..74 => return self.watch(member),
            74 => {
                let shared = &self.process(member).shared;
                return shared.defragments.enqueue(front::testing::call(0), shared.lessor.now()).unwrap();
            }
            _ => {
                let floor = self.oracle.acknowledged;
                let targets = if self.rng.random_ratio(1, 3) { self.running() } else { vec![member] };
                return targets.into_iter().for_each(|member| self.read_index(member, Read { key, floor }));
            }
        };
        self.propose(member, request);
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

    pub(super) fn propose(&mut self, member: u64, request: Request) {
        let id = self.oracle.next_id();
        let ((operation, proposal), call) = (request.encode(id), front::testing::call(id as u32));
        self.oracle.submit(request);
        let process = self.process(member);
        let waiter = process.member.waiter(Ticket::Call(call), operation);
        match process.stepper.proposer.propose(proposal, waiter, operation.space_effect()) {
            Ok(()) => _ = process.calls.insert(id, call),
            Err(rejected) => {
                self.oracle.rejected(id, rejected.why);
                self.count(&format!("turned away: {:?}", rejected.why));
            }
        }
        self.wake(member);
    }

    pub(super) fn read_index(&mut self, member: u64, read: Read) {
        let process = self.process(member);
        let ReadGate::Wait(waiter) = process.stepper.reads.read_index() else {
            return self.respond(member, &read);
        };
        let (sender, result) = channel();
        waiter.then(move |index| _ = sender.send(index));
        process.read_calls.push((read, result));
        self.wake(member);
    }

    /// Renews the lease on a member that believes it is leader.
    fn renew(&mut self, lease: i64) {
        let mut members = self.running();
        members.retain(|member| self.process(*member).shared.lessor.is_primary());
        let Some(&id) = members.choose(&mut self.rng) else { return };
        let (started_at, process) = (self.oracle.now, self.process(id));
        let (member, port) = (Arc::clone(&process.member), process.shared.port.clone());
        process.member.tasks.spawn(async move {
            if let Some(RenewResult::Seconds(ttl @ 1..)) = member.renew_as_leader(lease).await {
                port.outbox().renewals.push((lease, ttl, started_at));
            }
        });
        self.wake(id);
    }

    fn respond(&mut self, member: u64, &Read { key, floor }: &Read) {
        if self.host(member).may_read_wrongly() {
            return;
        }
        let view = self.process(member).member.reader().view();
        if let Err(error) = self.oracle.read(key, floor, &view) {
            assert!(self.host(member).has_flipped_bit(), "member {member} cannot read: {error}");
        }
    }

    /// After a step: passes what the member did, and its responses, to the oracle.
    pub(super) fn collect_outputs(&mut self, member: u64) {
        let (before, has_news) = (self.oracle.last(), !self.process(member).stepper.state().seen.is_empty());
        for seen in mem::take(&mut self.process(member).stepper.state().seen) {
            let seen = match seen {
                Seen::MemberProposal { at, id, entry, has_caller } => {
                    Seen::Applied(at, self.oracle.identify(id, &entry, has_caller))
                }
                seen => seen,
            };
            self.trace_line(format_args!("{member}: {seen:?}"));
            match seen {
                Seen::Rejected(call, why) => match self.end_call(member, call) {
                    Some(id) => self.oracle.rejected(id, why),
                    // An RPC may have timed out, or its client may have left.
                    None => assert!(is_rpc(call), "a call that has ended is rejected"),
                },
                Seen::Applied(at, Applied::Task(_, ref request)) if at.index > self.oracle.last().index => {
                    self.observe_task(request)
                }
                Seen::Installed => self.count("snapshots installed"),
                _ => {}
            }
            self.oracle.see(member, seen);
        }
        // The only voter applies entries while it writes them.
        let last = self.oracle.last();
        if last != before
            && last.index > self.oracle.changed_at
            && self.oracle.membership.voters.len() == 1
            && !self.process(member).stepper.is_idle()
        {
            self.audit(last);
        }
        self.run_event_loop(member);
        for (call, respond) in front::testing::take_completions(&self.process(member).shared.loops) {
            let ended = self.end_call(member, call);
            let is_overload = respond.as_ref().is_err_and(|status| {
                [front::grpc::REQUEST_TOO_MANY_REQUESTS, crate::member::NOT_PROPOSED].contains(status)
            });
            if let Some(id) = ended.filter(|id| is_overload && self.oracle.position_of(*id).is_none()) {
                // It has waited for room, and was not proposed.
                self.oracle.rejected(id, RejectReason::TooMany);
            } else if let Some(id) = ended {
                // Every response starts with its header.
                let header = respond
                    .as_ref()
                    .ok()
                    .and_then(|frame| CompactionResponse::decode(frame.message()).unwrap().header);
                let at = self.oracle.check_response(id, header.map(|header| header.revision));
                if id % AUDIT_EVERY == 0 || self.audits_all || self.host(member).has_disk_fault() {
                    self.audit_response(member, at);
                }
                self.kill_if_due(member);
            }
            self.complete_rpc(call, respond);
        }
        for (read, result) in mem::take(&mut self.process(member).read_calls) {
            match result.try_recv() {
                Ok(Ok(_)) => self.respond(member, &read),
                Ok(Err(why)) => self.oracle.rejections += u64::from(why != RejectReason::TooMany),
                Err(_) => self.process(member).read_calls.push((read, result)),
            }
        }
        // A busy event loop finds its timers due together with new events.
        if has_news || self.now >= FAULTS_END || self.rng.random_ratio(1, 8) {
            self.run_watcher(member);
        }
    }

    fn run_watcher(&mut self, member: u64) {
        let host = self.hosts.get_mut(&member).unwrap();
        let (may_be_wrong, process) = (host.may_read_wrongly(), host.process.as_mut().unwrap());
        if !may_be_wrong && let Err(status) = process.shared.watcher.run(&self.oracle.model) {
            assert!(host.has_flipped_bit(), "a watch stream has ended: {status}");
        }
    }

    /// Returns the id of the call's request, if it was still waiting.
    pub(super) fn end_call(&mut self, member: u64, call: CallId) -> Option<u64> {
        self.process(member).calls.extract_if(.., |_, waiting| *waiting == call).next().map(|(id, _)| id)
    }
}
