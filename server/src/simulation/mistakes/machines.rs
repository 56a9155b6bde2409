//! The machines, and the network between them. A message arrives within its tick, unless a machine is isolated.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::{fs, mem};

use api::graven::MemberRecord;
use net::front::grpc::{CallId, Method};
use rand::RngExt as _;
use replication::{Bootstrap, SnapshotDelivery};

use super::directories::{Volume, Volumes};
use super::recoveries::Recoveries;
use crate::simulation::database;
use crate::simulation::disk_faults::Disk;
use crate::simulation::host::Host;
use crate::simulation::plan::{Case, Millis, Settings, TICK, plan};
use crate::simulation::world::World;
use crate::transport;

pub(super) const MACHINES: usize = 3;
/// Steps of each member in one tick. Two leaders of one term may never stop sending.
const MAX_STEPS: usize = 12;

pub(super) struct Machine {
    /// It has the id and the disk of the last start.
    pub(super) host: Host,
    pub(super) data_dir: PathBuf,
    pub(super) volume: usize,
    /// The id that its waiting process has drawn.
    pub(super) candidate: Option<u64>,
    pub(super) isolated_until: Millis,
    /// Its last start failed.
    pub(super) is_refused: bool,
}

pub(super) struct Site {
    /// Has the time, the settings and the counts, and no hosts.
    pub(super) world: World,
    pub(super) root: tempfile::TempDir,
    pub(super) machines: Vec<Machine>,
    pub(super) volumes: Volumes,
    /// The machine at each member's peer URL.
    pub(super) homes: BTreeMap<u64, usize>,
    /// A write's number is its position here.
    pub(super) calls: Vec<(CallId, Method)>,
    pub(super) acknowledged: BTreeSet<u64>,
    /// The writes that must have a copy.
    pub(super) protected: BTreeSet<u64>,
    pub(super) has_mistake: bool,
    /// Set in a history of recoveries.
    pub(super) recoveries: Option<Recoveries>,
}

pub(super) fn peer_url(machine: usize) -> String {
    format!("http://member-{}:2380", machine + 1)
}

impl Site {
    /// A cluster of all machines, or of the first one, which the others join.
    pub(super) fn new(seed: u64) -> Site {
        let settings = Settings {
            voters: if seed.is_multiple_of(4) { 1 } else { MACHINES as u64 },
            checkpoint_entries: [5, 30][seed as usize % 2],
            catch_up_entries: [0, 5000, 5][seed as usize % 3],
            overlaps: true,
            hash_check_interval: 0,
            outdated_member: 0,
            ..plan(Case::of(seed, None)).0
        };
        let (mut world, root) = (World::idle(seed, settings), harness::test_support::memory_dir());
        (settings.voters..MACHINES as u64).for_each(|_| _ = world.add_host(Bootstrap::Join));
        let (mut volumes, mut homes, mut machines) = (Volumes::default(), BTreeMap::new(), Vec::new());
        for (machine, host) in mem::take(&mut world.hosts).into_values().enumerate() {
            let data_dir = root.path().join(machine.to_string());
            fs::create_dir(&data_dir).unwrap();
            if host.bootstrap != Bootstrap::Join {
                let founder = |id| MemberRecord {
                    id,
                    peer_urls: vec![peer_url(id as usize - 1)],
                    ..Default::default()
                };
                let first_peers = (1..=settings.voters).map(founder).collect();
                let (disk, bootstrap) = (Disk::new(Default::default(), true), host.bootstrap.clone());
                volumes.create(
                    &data_dir,
                    Volume { disk, cluster_id: host.cluster_id, member_id: host.id, bootstrap, first_peers },
                );
                homes.insert(host.id, machine);
            }
            machines.push(Machine {
                host,
                data_dir,
                volume: 0,
                candidate: None,
                isolated_until: 0,
                is_refused: false,
            });
        }
        let (calls, acknowledged, protected) = Default::default();
        Site {
            world,
            root,
            machines,
            volumes,
            homes,
            calls,
            acknowledged,
            protected,
            has_mistake: false,
            recoveries: None,
        }
    }

    /// Unlike [`World::count`], it writes nothing to the trace.
    pub(super) fn count(&mut self, what: &str) {
        *self.world.counts.entry(what.to_owned()).or_default() += 1;
    }

    pub(super) fn are_connected(&self, one: usize, other: usize) -> bool {
        self.machines[one].isolated_until.max(self.machines[other].isolated_until) <= self.world.now
    }

    pub(super) fn have_one_cluster(&self, one: usize, other: usize) -> bool {
        self.machines[one].host.cluster_id == self.machines[other].host.cluster_id
    }

    /// The machine that gets a member's messages: the one at its URL, if the member runs there.
    pub(super) fn process_of(&self, id: u64) -> Option<usize> {
        let has_id =
            |machine: &usize| self.machines[*machine].host.status().is_some_and(|own| own.member_id() == id);
        self.homes.get(&id).copied().into_iter().chain(0..MACHINES).find(has_id)
    }

    /// The members that a running process knows.
    pub(super) fn members_at(&self, machine: usize) -> Option<Vec<MemberRecord>> {
        let Machine { host, volume, .. } = &self.machines[machine];
        let membership = host.process.as_ref()?.member.members().get();
        let is_listed = membership.member(host.id).is_some();
        Some(if is_listed { &membership.members } else { &self.volumes.0[*volume].first_peers }.clone())
    }

    /// Runs one tick, with the requests of clients.
    pub(super) fn tick(&mut self) {
        self.world.run_until(self.world.now + TICK);
        for machine in 0..MACHINES {
            if self.machines[machine].host.process.is_none()
                && self.machines[machine].host.busy_until <= self.world.now
            {
                self.start(machine);
            }
            self.step(machine, true);
            match self.world.rng.random_range(0..12) {
                0 => self.put(machine),
                1 => self.read(machine),
                2 => self.machines[machine].host.disk.fake.land_late_writes(),
                3 => self.promote_learners(machine),
                _ => {}
            }
        }
        self.settle();
    }

    pub(super) fn settle(&mut self) {
        for _ in 0..MAX_STEPS {
            if (0..MACHINES).filter(|machine| self.step(*machine, false)).count() == 0 {
                break;
            }
        }
    }

    /// Returns whether the member has sent anything, or has more to do.
    fn step(&mut self, machine: usize, ticks: bool) -> bool {
        let Some(process) = &mut self.machines[machine].host.process else { return false };
        if ticks {
            process.tasks.tick();
        }
        process.tasks.run(&process.member);
        let stepped = if ticks { process.stepper.tick() } else { process.stepper.step() };
        process.stepper.state().seen.clear();
        let (outbox, member) = (mem::take(&mut *process.shared.port.outbox()), &process.member);
        let is_removed = member.members().get().removed.contains(&member.member_id());
        let has_sent = !outbox.messages.is_empty();
        let more = match (outbox.stopped, stepped) {
            (Some(why), _) => Err(anyhow::anyhow!(why)),
            (None, stepped) => stepped.map_err(Into::into),
        };
        let Ok(more) = more.map_err(|error| self.on_failure(machine, &error)) else { return false };
        self.collect_results(machine);
        for message in outbox.messages {
            if let Some(process) =
                self.route(machine, message.to).and_then(|to| self.machines[to].host.process.as_ref())
            {
                process.stepper.peers.deliver(vec![message]);
            }
        }
        for (to, term, snapshot) in outbox.snapshots {
            let sent = database::save(snapshot, self.world.rng.random()).unwrap();
            self.transfer(machine, to, term, &sent);
        }
        if is_removed {
            self.on_removed(machine);
        }
        more || has_sent
    }

    /// The machine that accepts a message. As in `graven-peers`, it rejects a removed member, an unknown one, and a
    /// second process with one id; the first and the last of these then stop.
    fn route(&mut self, from: usize, to: u64) -> Option<usize> {
        let sender = self.machines[from].host.status()?.member_id();
        let to = self
            .process_of(to)
            .filter(|to| self.are_connected(from, *to) && self.have_one_cluster(from, *to))?;
        if self.machines[to].host.process.as_ref()?.member.members().get().removed.contains(&sender) {
            self.on_removed(from);
            return None;
        }
        if self.process_of(sender) != Some(from) {
            self.kill(from, TICK);
            return None;
        }
        self.members_at(to)?.iter().any(|member| member.id == sender).then_some(to)
    }

    fn transfer(&mut self, from: usize, to: u64, term: u64, sent: &database::Sent) {
        let (leader, mut delivery) = (self.machines[from].host.id, SnapshotDelivery::Failed);
        if let Some(process) = self.route(from, to).and_then(|to| self.machines[to].host.process.as_ref()) {
            let own = process.member.reader();
            match database::receive(&process.staging, sent) {
                Ok(snapshot) => {
                    transport::deliver(&process.stepper.peers, (leader, term), snapshot, own);
                    delivery = SnapshotDelivery::Arrived;
                    self.count("snapshots");
                }
                Err(error) => {
                    assert!(self.has_mistake, "a snapshot is rejected without a mistake: {error:#}")
                }
            }
        }
        if let Some(process) = &self.machines[from].host.process {
            process.stepper.peers.snapshot_ended(to, term, delivery);
        }
    }

    /// Ends the process as `kill -9` does. A write that it has begun stays in flight.
    pub(super) fn kill(&mut self, machine: usize, down: Millis) {
        let Machine { host, volume, .. } = &mut self.machines[machine];
        host.busy_until = self.world.now + down;
        if let Some(process) = host.process.take() {
            host.disk.fake = host.disk.fake.kill();
            self.volumes.0[*volume].disk = host.disk.clone();
            drop(process);
        }
    }
}
