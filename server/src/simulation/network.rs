//! The simulated network for messages and snapshots.

use std::collections::BTreeMap;

use engine::View;
use rand::RngExt as _;
use replication::witness::is_witness;
use replication::{Message, MessageKind, Snapshot, SnapshotDelivery};

use super::database;
use super::plan::{ELECTION, Kind, Millis};
use super::slow_link::SlowLink;
use super::world::{Event, World};

#[derive(Default)]
pub(super) struct Network {
    /// By (sender, receiver): when a partition ends, and when the last message arrives.
    pub(super) cut_until: BTreeMap<(u64, u64), Millis>,
    arrival: BTreeMap<(u64, u64), Millis>,
    /// Added to the delay of every message. Unless it is 0, raft's clock follows the world's, and so sees the distance.
    pub(super) distance: Millis,
    /// Entries have a stream of their own, which can fail alone.
    pub(super) drops_appends: bool,
    /// No follower asks for notices, so none gets one, as under an etcd leader.
    pub(super) drops_notice_requests: bool,
    pub(super) slow_link: Option<SlowLink>,
}

impl World {
    pub(super) fn is_cut(&self, from: u64, to: u64) -> bool {
        self.network.cut_until.get(&(from, to)).is_some_and(|until| *until > self.now)
    }

    pub(super) fn send(&mut self, from: u64, mut message: Message) {
        assert!(!is_witness(message.to), "member {from} sends {message:?}");
        if self.network.drops_appends && message.kind == MessageKind::Append {
            return;
        }
        let is_response =
            matches!(message.kind, MessageKind::HeartbeatResponse | MessageKind::AppendResponse);
        if self.network.drops_notice_requests && is_response && !message.reject {
            message.log_term = 0;
        }
        if message.reject && message.kind == MessageKind::HeartbeatResponse && message.index > 0 {
            self.count("durable indexes announced");
        }
        let to = self.listener_at(message.to);
        let is_down = self.hosts.get(&to).and_then(|host| host.status()).is_none();
        if is_down || self.is_cut(from, to) {
            // A transport notices a refused connection, but not always a partition.
            if self.rng.random_ratio(1, if is_down { 2 } else { 20 }) && self.now > super::plan::FAULTS_START
            {
                self.process(from).stepper.peers.unreachable(message.to);
            }
        } else if self.has_fault(from, Kind::BadNetwork) || self.has_fault(to, Kind::BadNetwork) {
            let max = if message.kind == MessageKind::Propose { 1 } else { 2 };
            for _ in 0..self.rng.random_range(0..5).min(max) {
                let longest = [30, 30, ELECTION, 5 * ELECTION][self.rng.random_range(0..4)];
                let delay = self.rng.random_range(0..longest);
                self.after(delay, Event::Message(message.clone()));
            }
        } else if let Some(link) =
            self.network.slow_link.as_mut().filter(|it| [from, to].contains(&it.member))
        {
            let passed = match message.kind {
                MessageKind::Append => {
                    link.queue(self.now, message.entries.iter().map(|it| it.data.len()).sum())
                }
                _ => link.pass(self.now),
            };
            self.after(passed - self.now + self.network.distance, Event::Message(message));
        } else {
            let latency = if self.now < self.fast_until { 1 } else { self.settings.latency };
            let arrival = self.network.arrival.entry((from, to)).or_default();
            *arrival = (self.now + self.network.distance + self.rng.random_range(0..latency)).max(*arrival);
            let delay = *arrival - self.now;
            self.after(delay, Event::Message(message));
        }
    }

    /// Closes the connections of `member`, as the end of its process does. The others notice after its last message.
    pub(super) fn report_gone(&mut self, member: u64) {
        for at in self.running().into_iter().filter(|at| *at != member) {
            let last =
                self.network.arrival.get(&(member, at)).map_or(0, |last| last.saturating_sub(self.now));
            let delay = last + self.rng.random_range(0..2 * self.settings.latency);
            self.after(delay, Event::Gone(at, member));
        }
    }

    pub(super) fn deliver_gone(&mut self, at: u64, member: u64) {
        if let Some(process) = self.hosts.get(&at).and_then(|host| host.process.as_ref()) {
            process.stepper.peers.gone(member);
            self.wake(at);
            self.count("peers reported gone");
        }
    }

    /// The member that now listens at this member's address.
    pub(super) fn listener_at(&self, member: u64) -> u64 {
        self.hosts.values().find(|host| host.predecessor == member).map_or(member, |host| host.id)
    }

    pub(super) fn deliver(&mut self, message: Message) {
        let to = self.listener_at(message.to);
        if let Some(process) = self.hosts.get(&to).and_then(|host| host.process.as_ref()) {
            process.stepper.peers.deliver(vec![message]);
            self.wake(to);
        }
    }

    pub(super) fn send_snapshot(&mut self, from: u64, to: u64, term: u64, snapshot: Snapshot<View>) {
        assert!(!is_witness(to), "member {from} sends a snapshot to the witness");
        let delay = self.rng.random_range(0..2 * ELECTION);
        self.count("snapshots sent");
        let saved = match delay % 4 {
            2.. if self.settings.catches_up_from_disk => {
                self.count("snapshots in the stored form");
                database::save_stored(snapshot)
            }
            kind => database::save(snapshot, kind == 0),
        };
        match saved {
            Ok(snapshot) => {
                let link = self.network.slow_link.as_mut().filter(|link| link.member == to);
                let delay = link.map_or(delay, |link| link.queue(self.now, snapshot.bytes()) - self.now);
                self.after(delay, Event::Snapshot { from, to, term, snapshot });
            }
            // The member stops in its next step.
            Err(error) => {
                assert!(self.host(from).has_flipped_bit(), "member {from} sends no snapshot: {error:#}");
                self.count("corruption found by a snapshot");
            }
        }
    }

    pub(super) fn deliver_snapshot(&mut self, from: u64, to: u64, term: u64, snapshot: &database::Sent) {
        let (is_cut, mut delivery) = (self.is_cut(from, to), SnapshotDelivery::Failed);
        if let Some(host) = self.hosts.get_mut(&to).filter(|host| host.process.is_some() && !is_cut) {
            let process = host.process.as_mut().unwrap();
            let own = process.stepper.state().machine.store().reader();
            match database::receive(&process.staging, snapshot) {
                Ok(snapshot) => {
                    process.has_new_snapshot = true;
                    host.arm_sync_failure();
                    crate::transport::deliver(&self.process(to).stepper.peers, (from, term), snapshot, &own);
                    self.wake(to);
                    self.count("snapshots received");
                    delivery = SnapshotDelivery::Arrived;
                }
                Err(error) if host.disk.faults().has_failed => self.stopped(to, &error),
                Err(_) if host.disk.faults().capacity.is_limited() => {}
                Err(error) => assert!(host.has_disk_fault(), "member {to} takes no snapshot: {error:#}"),
            }
        }
        if let Some(process) = self.hosts.get(&from).and_then(|host| host.process.as_ref()) {
            process.stepper.peers.snapshot_ended(to, term, delivery);
        }
    }
}
