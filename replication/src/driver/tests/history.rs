//! What the members did and what the callers saw, and the state machine that records it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use harness::fake_disk::Disk;
use shuttle::sync::{Condvar, Mutex, MutexGuard};
use shuttle::thread::{self, ThreadId};

use super::cluster::APPLY_COST;
use super::scheduler;
use crate::{
    Apply, ConcurrentWork, Detached, Entry, Error, Inspect, Leadership, Maintain, Maintenance,
    MembershipChange, Position, Prepared, Progress, RejectReason, Snapshot, Snapshots,
};

/// Identifies a request. It is the ticket of a proposal, and every byte of its data.
pub(super) type RequestId = u8;

/// Shared by all threads of a run.
pub(super) struct History {
    events: Mutex<Events>,
    changed: Condvar,
    pub(super) disks: Vec<Disk>,
    /// The threads that are delivering a message. No thread switch occurs under this lock.
    pub(super) delivering: std::sync::Mutex<Vec<ThreadId>>,
    /// For each member: `finish_batch` has not followed `publish_unfinished`. A later batch would hide that.
    pub(super) awaits_finish: Vec<AtomicBool>,
    /// The first member applies no proposal while a test holds this lock.
    pub(super) apply_gate: Mutex<()>,
    /// No message is delivered.
    pub(super) is_network_paused: AtomicBool,
}

#[derive(Default)]
pub(super) struct Events {
    /// The requests that a member has queued, each with that member.
    pub(super) accepted: BTreeMap<RequestId, usize>,
    pub(super) responses: BTreeMap<RequestId, Response>,
    pub(super) members: Vec<MemberEvents>,
    /// Proposals that were applied before they were durable.
    pub(super) applied_early: u64,
    /// The most entries in one call of `apply_proposals`.
    pub(super) longest_run: usize,
    /// Results of `prepare` that another thread than the one that applies their entries has made.
    pub(super) prepared_elsewhere: u64,
    pub(super) violations: Vec<String>,
    /// All members have stopped, so no caller waits any longer.
    pub(super) has_ended: bool,
    durable: BTreeSet<RequestId>,
}

#[derive(Clone, Default)]
pub(super) struct MemberEvents {
    pub(super) published: Vec<RequestId>,
    pub(super) published_index: u64,
    /// Proposals that are applied and not published.
    pub(super) unpublished: Vec<RequestId>,
    /// The state machine knows that storage has failed.
    pub(super) has_failed: bool,
    pub(super) maintenance_runs: u64,
    /// What `maintenance_delay` returns.
    pub(super) maintenance_delay: Duration,
    /// Calls of `Config::fail_stop`.
    pub(super) fail_stops: u32,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Response {
    /// The index of a proposal's entry, or of the state that a read sees.
    pub(super) result: Result<u64, RejectReason>,
    /// A caller's thread has sent it.
    pub(super) is_inline: bool,
    /// The thread that has delivered a peer's message has sent it.
    pub(super) is_from_delivery: bool,
}

impl History {
    pub(super) fn new(members: usize) -> History {
        let events = Events { members: vec![MemberEvents::default(); members], ..Events::default() };
        let disks = (0..members).map(|_| Disk::default()).collect();
        History {
            events: Mutex::new(events),
            changed: Condvar::new(),
            disks,
            apply_gate: Mutex::new(()),
            delivering: std::sync::Mutex::default(),
            awaits_finish: (0..members).map(|_| AtomicBool::new(false)).collect(),
            is_network_paused: AtomicBool::new(false),
        }
    }

    pub(super) fn events(&self) -> MutexGuard<'_, Events> {
        self.events.lock().unwrap()
    }

    pub(super) fn respond(&self, id: RequestId, result: Result<u64, RejectReason>) {
        let is_inline = !thread::current().name().is_some_and(|name| name.starts_with("replication"));
        let is_from_delivery = self.delivering.lock().unwrap().contains(&thread::current().id());
        let mut events = self.events();
        if let Some(first) = events.responses.insert(id, Response { result, is_inline, is_from_delivery }) {
            events.violations.push(format!("request {id} got {result:?} after {first:?}"));
        }
        self.changed.notify_all();
    }

    pub(super) fn wait_for_response(&self, id: RequestId) {
        let is_pending = |events: &mut Events| !events.has_ended && !events.responses.contains_key(&id);
        drop(self.changed.wait_while(self.events(), is_pending).unwrap());
    }

    pub(super) fn end(&self) {
        self.events().has_ended = true;
        self.changed.notify_all();
    }

    /// Whether the proposal's data would survive a power cut on a quorum of the disks.
    fn is_durable(&self, events: &mut Events, id: RequestId) -> bool {
        let has_data = |disk: &&Disk| {
            disk.durable_image().files.iter().any(|file| file.as_chunks::<8>().0.contains(&[id; 8]))
        };
        if !events.durable.contains(&id) && self.disks.iter().filter(has_data).count() > self.disks.len() / 2
        {
            events.durable.insert(id);
        }
        events.durable.contains(&id)
    }
}

/// A state machine that stores nothing. Its use of the history's lock lets other threads run during a batch.
pub(super) struct Machine {
    history: Arc<History>,
    member: usize,
    inspector: Inspector,
    is_detached: bool,
    applied: Position,
    conf_state: Vec<u8>,
    responses: Responses,
    /// The responses of published batches. The lock lets other threads run before they are sent.
    unfinished: Mutex<VecDeque<Responses>>,
    /// The position of the entry that was offered as the next one.
    offered: Option<Position>,
}

type Responses = Vec<(RequestId, Result<u64, RejectReason>)>;

/// The machine's concurrent work.
struct Work;

impl ConcurrentWork for Work {
    fn prepare(&self, entries: &[Entry]) -> Option<Prepared> {
        thread::yield_now();
        let first = Position { index: entries[0].index, term: entries[0].term };
        Some(Box::new((first, thread::current().id())))
    }
}

impl Machine {
    fn send_responses(&self) {
        let mut unfinished = self.unfinished.lock().unwrap();
        while let Some(responses) = unfinished.pop_front() {
            let mut events = self.history.events();
            if events.members[self.member].has_failed {
                events.violations.push(format!("{responses:?} are sent after the failure"));
            }
            drop(events);
            responses.into_iter().for_each(|(id, result)| self.history.respond(id, result));
        }
    }
}

#[derive(Clone, Copy)]
pub(super) struct Inspector {
    pub(super) applies_early: bool,
}

impl Machine {
    pub(super) fn new(
        history: Arc<History>,
        member: usize,
        inspector: Inspector,
        is_detached: bool,
    ) -> Machine {
        Machine {
            unfinished: Mutex::new(VecDeque::new()),
            offered: None,
            history,
            member,
            inspector,
            is_detached,
            applied: Position::default(),
            conf_state: Vec::new(),
            responses: Vec::new(),
        }
    }
}

impl Apply for Machine {
    type Ticket = RequestId;

    fn last_applied(&self) -> Position {
        self.applied
    }

    fn stored_conf_state(&self) -> Vec<u8> {
        self.conf_state.clone()
    }

    fn apply_proposal(&mut self, at: Position, proposal: Bytes, ticket: Option<RequestId>) {
        scheduler::spend_cpu_time(APPLY_COST);
        let id = proposal[0];
        let mut events = self.history.events();
        if ticket.is_some_and(|ticket| ticket != id) {
            events.violations.push(format!("proposal {id} has the ticket {ticket:?}"));
        }
        if let Some(offered) = self.offered.take().filter(|offered| *offered != at) {
            events.violations.push(format!("{at:?} is applied with what was prepared for {offered:?}"));
        }
        events.applied_early += u64::from(!self.history.is_durable(&mut events, id));
        events.members[self.member].unpublished.push(id);
        self.responses.extend(ticket.map(|ticket| (ticket, Ok(at.index))));
        self.applied = at;
    }

    fn apply_proposals(&mut self, entries: &mut [Entry], tickets: &mut [Option<RequestId>]) {
        if self.member == 0 {
            drop(self.history.apply_gate.lock());
        }
        let mut events = self.history.events();
        events.longest_run = events.longest_run.max(entries.len());
        drop(events);
        for (entry, ticket) in entries.iter().zip(tickets) {
            self.apply_proposal(
                Position { index: entry.index, term: entry.term },
                entry.data.clone(),
                *ticket,
            );
        }
    }

    fn apply_conf_change(
        &mut self,
        at: Position,
        _: MembershipChange,
        conf_state: Vec<u8>,
        _: Option<RequestId>,
    ) {
        self.applied = at;
        self.conf_state = conf_state;
    }

    fn apply_empty(&mut self, at: Position) {
        self.offered = None;
        self.applied = at;
    }

    fn reject(&mut self, ticket: RequestId, why: RejectReason) {
        self.responses.push((ticket, Err(why)));
    }

    fn detach(&self) -> Option<Box<dyn Detached<RequestId>>> {
        self.is_detached.then(|| Box::new(self.inspector) as _)
    }

    fn leadership_changed(&mut self, _: Leadership) {}

    fn concurrent_work(&self) -> Option<Arc<dyn ConcurrentWork>> {
        Some(Arc::new(Work))
    }

    fn offer_prepared(&mut self, prepared: Prepared) {
        let (first, preparer) = *prepared.downcast::<(Position, ThreadId)>().unwrap();
        self.offered = Some(first);
        self.history.events().prepared_elsewhere += u64::from(preparer != thread::current().id());
    }

    fn publish_batch(&mut self, progress: Progress) {
        self.publish(progress);
        self.send_responses();
    }

    fn publish_unfinished(&mut self, progress: Progress) {
        self.publish(progress);
        self.history.awaits_finish[self.member].store(true, Ordering::Relaxed);
    }

    fn finish_batch(&mut self) {
        self.history.awaits_finish[self.member].store(false, Ordering::Relaxed);
        self.send_responses();
    }
}

impl Machine {
    fn publish(&mut self, progress: Progress) {
        let mut events = self.history.events();
        if events.members[self.member].has_failed {
            events.violations.push(format!("{progress:?} is published after the failure"));
        }
        for id in std::mem::take(&mut events.members[self.member].unpublished) {
            if !self.history.is_durable(&mut events, id) {
                events.violations.push(format!("proposal {id} is published before it is durable"));
            }
            events.members[self.member].published.push(id);
        }
        events.members[self.member].published_index = progress.applied;
        drop(events);
        let batch = std::mem::take(&mut self.responses);
        self.unfinished.lock().unwrap().push_back(batch);
    }
}

impl Inspect for Inspector {
    fn request_id(&self, proposal: &[u8]) -> Option<u64> {
        Some(proposal[0].into())
    }

    fn can_apply_early(&self, _: &Bytes) -> bool {
        self.applies_early
    }
}

impl Detached<RequestId> for Inspector {
    fn caller_id(&self, _: &RequestId) -> Option<u128> {
        None
    }
}

impl Inspect for Machine {
    fn request_id(&self, proposal: &[u8]) -> Option<u64> {
        self.inspector.request_id(proposal)
    }

    fn can_apply_early(&self, proposal: &Bytes) -> bool {
        self.inspector.can_apply_early(proposal)
    }
}

impl Snapshots for Machine {
    type View = ();
    type Received = ();

    fn take_snapshot(&self) -> Snapshot<()> {
        unreachable!("the log keeps all entries")
    }

    fn install_snapshot(&mut self, _: Snapshot<()>) {
        unreachable!("the log keeps all entries")
    }
}

impl Maintain for Machine {
    fn run_maintenance(&mut self) -> Maintenance {
        thread::yield_now();
        self.history.events().members[self.member].maintenance_runs += 1;
        Maintenance::default()
    }

    fn maintenance_delay(&self) -> Duration {
        self.history.events().members[self.member].maintenance_delay
    }

    fn storage_failed(&mut self, _: &Error) {
        self.history.events().members[self.member].has_failed = true;
    }
}
