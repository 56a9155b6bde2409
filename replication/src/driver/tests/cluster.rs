//! Real drivers on fake disks, connected in memory, and their callers.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use std::{io, mem};

use bytes::Bytes;
use harness::fake_disk::{Hooked, Operation, Outcome};

use super::history::{History, Inspector, Machine, RequestId};
use super::scheduler;
use crate::{
    Bootstrap, Config, Driver, Flush, Identity, InitialMember, LogOpener, Message, MessageKind, PeerInbox,
    Proposer, ReadGate, Reads, RejectReason, Snapshot, SpaceEffect, Stepper, Transport, WritePolicy,
};

/// Virtual CPU times. They differ so widely that a sum shows which of them it includes.
pub(super) const QUEUE_COST: Duration = Duration::from_micros(10);
pub(super) const FLUSH_COST: Duration = Duration::from_millis(1);
pub(super) const WRITE_COST: Duration = Duration::from_millis(100);
pub(super) const APPLY_COST: Duration = Duration::from_secs(10);

/// Everything that decides which thread runs which job.
#[derive(Clone, Copy, Debug)]
pub(super) struct Setup {
    pub(super) members: usize,
    pub(super) write_depth: usize,
    pub(super) write_latency: Duration,
    pub(super) has_async_writes: bool,
    pub(super) policy: WritePolicy,
    pub(super) applies_early: bool,
    pub(super) is_detached: bool,
    pub(super) has_flusher: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DiskFault {
    /// Every write fails with `EIO`.
    DeviceError = 5,
    /// Every write and every allocation fails with `ENOSPC`, as on a copy-on-write file system.
    Full = 28,
}

/// The state of one member's disk. No thread switch occurs under its lock.
#[derive(Default)]
pub(super) struct Device {
    /// The fault begins after this many more writes.
    pub(super) fault: Option<(u32, DiskFault)>,
    pub(super) has_failed_write: bool,
    pub(super) max_writes_in_flight: u32,
    /// Writes do not end while a test holds this lock.
    pub(super) gate: Arc<scheduler::Mutex<()>>,
    writes_in_flight: u32,
}

pub(super) struct Cluster {
    pub(super) history: Arc<History>,
    pub(super) drivers: Vec<Driver<Machine>>,
    pub(super) devices: Vec<Arc<Mutex<Device>>>,
}

/// One member's transport. It delivers on the sender's thread, which may then step the receiver too.
#[derive(Clone)]
struct Network {
    inboxes: Arc<OnceLock<Vec<PeerInbox<()>>>>,
    /// The queued messages, and whether a thread is flushing them. No thread switch occurs under this lock.
    queue: Arc<Mutex<(VecDeque<Message>, bool)>>,
    history: Arc<History>,
    has_flusher: bool,
}

impl Network {
    fn next_message(&self) -> Option<Message> {
        let (messages, is_flushing) = &mut *self.queue.lock().unwrap();
        *is_flushing = !messages.is_empty();
        messages.pop_front()
    }
}

impl Flush for Network {
    fn flush(&self) {
        scheduler::spend_cpu_time(FLUSH_COST);
        if self.history.is_network_paused.load(Ordering::Relaxed)
            || mem::replace(&mut self.queue.lock().unwrap().1, true)
        {
            return;
        }
        let inboxes = self.inboxes.get().expect("no member sends before the election");
        while let Some(message) = self.next_message() {
            let thread = shuttle::thread::current().id();
            self.history.delivering.lock().unwrap().push(thread);
            inboxes[message.to as usize - 1].deliver(vec![message]);
            self.history.delivering.lock().unwrap().retain(|delivering| *delivering != thread);
        }
    }
}

impl Transport<()> for Network {
    fn send(&mut self, messages: Vec<Message>) {
        scheduler::spend_cpu_time(QUEUE_COST);
        self.queue.lock().unwrap().0.extend(messages);
        if !self.has_flusher {
            self.flush();
        }
    }

    fn flusher(&mut self) -> Option<Arc<dyn Flush>> {
        self.has_flusher.then(|| Arc::new(self.clone()) as _)
    }

    fn send_snapshot(&mut self, _: u64, _: u64, _: Snapshot<()>) {}

    fn members(&mut self, _: &[u64]) {}
}

impl Cluster {
    /// With peers, returns after the first member is elected. A single member may still be starting.
    pub(super) fn start(setup: Setup) -> Cluster {
        let history = Arc::new(History::new(setup.members));
        let devices = (0..setup.members).map(|_| Arc::default()).collect();
        let mut cluster = Cluster { history, drivers: Vec::new(), devices };
        let inboxes = Arc::<OnceLock<Vec<PeerInbox<()>>>>::default();
        let network = || Network {
            inboxes: Arc::clone(&inboxes),
            queue: Arc::default(),
            history: Arc::clone(&cluster.history),
            has_flusher: setup.has_flusher,
        };
        cluster.drivers =
            (0..setup.members).map(|member| cluster.start_member(member, setup, network())).collect();
        inboxes.get_or_init(|| cluster.drivers.iter().map(|driver| driver.peers.clone()).collect());
        if setup.members > 1 {
            scheduler::settle();
            let campaign = Message { from: 2, to: 1, term: 1, ..Message::empty(MessageKind::TimeoutNow) };
            cluster.drivers[0].peers.deliver(vec![campaign]);
            scheduler::settle();
        }
        cluster
    }

    fn start_member(&self, member: usize, setup: Setup, network: Network) -> Driver<Machine> {
        let identity = Identity { cluster_id: 1, member_id: member as u64 + 1 };
        let members = (1..=setup.members as u64).map(|id| InitialMember { id, context: Bytes::new() });
        let history = Arc::clone(&self.history);
        let fail_stop = Arc::new(move |_: &_| history.events().members[member].fail_stops += 1);
        let mut config = Config::new(identity, Bootstrap::New(members.collect()), "wal".into(), 1, fail_stop);
        config.tick = scheduler::TICK;
        config.limits.batch_bytes = 24 << 10;
        config.wal.segment_bytes = 64 << 10;
        config.wal.fill = wal::Fill::Allocate;
        config.wal.upkeep = wal::Maintenance::Inline;
        config.wal.clock = scheduler::now;

        let device = Arc::clone(&self.devices[member]);
        let hook = move |operation, _| before_operation(&device, operation, setup.write_latency);
        let mut io = Hooked::around(self.history.disks[member].clone(), hook);
        io.async_writes = setup.has_async_writes;

        let inspector = Inspector { applies_early: setup.applies_early };
        let mut machine = Machine::new(Arc::clone(&self.history), member, inspector, setup.is_detached);
        let opener = LogOpener::begin(&config, Arc::new(io), Default::default()).unwrap();
        let log = opener.replay(&mut machine).unwrap();
        let mut stepper = Stepper::new(&config, log, machine, Box::new(network)).unwrap();
        stepper.set_write_depth(setup.write_depth);
        stepper.core.policy = setup.policy;
        Driver::spawn(config, stepper).unwrap()
    }

    pub(super) fn caller(&self, member: usize) -> Caller {
        let driver = &self.drivers[member];
        Caller {
            history: Arc::clone(&self.history),
            member,
            proposer: driver.proposer.clone(),
            reads: driver.reads.clone(),
        }
    }
}

/// Lets other threads run during a write, and injects the device's fault.
fn before_operation(device: &Mutex<Device>, operation: Operation, latency: Duration) -> io::Result<Outcome> {
    let is_write = operation == Operation::WriteDurable;
    if is_write {
        scheduler::spend_cpu_time(WRITE_COST);
        device.lock().unwrap().writes_in_flight += 1;
        let gate = Arc::clone(&device.lock().unwrap().gate);
        drop(gate.lock());
        (0..4).for_each(|_| scheduler::sleep(latency / 4));
    }
    let device = &mut *device.lock().unwrap();
    device.max_writes_in_flight = device.max_writes_in_flight.max(device.writes_in_flight);
    device.writes_in_flight -= u32::from(is_write);
    match &mut device.fault {
        Some((0, fault)) if is_write || (operation == Operation::Grow && *fault == DiskFault::Full) => {
            device.has_failed_write |= is_write;
            return Err(io::Error::from_raw_os_error(*fault as i32));
        }
        Some((writes_left, _)) => *writes_left -= u32::from(is_write),
        None => {}
    }
    Ok(Outcome::Proceed)
}

/// How a proposal gets its first step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    Worker,
    /// An event loop with a single client.
    EventLoop,
    /// An event loop that has found a second call by the end of its iteration.
    BusyEventLoop,
    /// An event loop that hands over the proposals of a turn together.
    Buffer,
    /// A caller that takes the first step itself, and ignores whether it has completed the proposal.
    InlineAtOnce,
}

pub(super) struct Caller {
    pub(super) history: Arc<History>,
    member: usize,
    pub(super) proposer: Proposer<RequestId>,
    reads: Reads,
}

impl Caller {
    /// Returns whether an event loop has completed a proposal inline.
    pub(super) fn propose(&self, id: RequestId, bytes: usize, route: Route) -> Result<bool, RejectReason> {
        let data = Bytes::from(vec![id; bytes]);
        let queued = match route {
            Route::Worker => self.proposer.propose(data, id, SpaceEffect::Frees),
            Route::EventLoop | Route::BusyEventLoop => {
                self.proposer.try_propose(data, id, SpaceEffect::Frees, false)
            }
            Route::Buffer => unreachable!("`propose_all` takes these"),
            Route::InlineAtOnce => {
                let queued = self.proposer.try_propose(data, id, SpaceEffect::Frees, false);
                queued.inspect(|()| _ = self.proposer.run_inline_or_wake(true))
            }
        };
        queued.map_err(|rejected| rejected.why)?;
        self.history.events().accepted.insert(id, self.member);
        let is_event_loop = matches!(route, Route::EventLoop | Route::BusyEventLoop);
        Ok(is_event_loop && self.proposer.run_inline_or_wake(route == Route::EventLoop))
    }

    /// Takes the ID and the size of each proposal, and responds to those that are rejected.
    pub(super) fn propose_all(&self, proposals: &[(RequestId, usize)]) {
        let mut buffer = self.proposer.buffer();
        let mut rejections = Vec::new();
        proposals.iter().for_each(|&(id, bytes)| buffer.push(&vec![id; bytes][..], id, SpaceEffect::Frees));
        self.proposer.propose_all(&mut buffer, |rejected, _| rejections.push(rejected));
        for &(id, _) in proposals {
            match rejections.iter().find(|rejected| rejected.ticket == id) {
                Some(rejected) => self.history.respond(id, Err(rejected.why)),
                None => _ = self.history.events().accepted.insert(id, self.member),
            }
        }
    }

    /// A linearizable read, which must see everything that any caller has seen before.
    pub(super) fn read(&self, id: RequestId) {
        let mut events = self.history.events();
        events.accepted.insert(id, self.member);
        let seen = events.responses.values().filter_map(|response| response.result.ok()).max().unwrap_or(0);
        drop(events);
        let history = Arc::clone(&self.history);
        let member = self.member;
        let complete = move |result: Result<u64, RejectReason>| {
            let mut events = history.events();
            let published = events.members[member].published_index;
            if result.is_ok() && published < seen {
                events.violations.push(format!("read {id} sees index {published} after {seen} was seen"));
            }
            drop(events);
            history.respond(id, result.map(|_| published));
        };
        match self.reads.read_index() {
            ReadGate::Now => complete(Ok(0)),
            ReadGate::Wait(waiter) => waiter.then(complete),
        }
    }
}
