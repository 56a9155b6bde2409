//! An operator who recovers the cluster at random moments and on random machines, whether it needs that or not.
//!
//! The operator forces a member with the flag or the command, restores any earlier snapshot, imports or exports. The flag
//! stays in the settings, unless the member refuses it. The decisions are production code: `run/force_check` and
//! `state::recovery`. The checks are that:
//!
//! 1. No member is forced beside a running quorum that it can reach, or by a flag that was left.
//! 2. A write gets a higher revision than all that its cluster id has acknowledged before. A split would break that.
//! 3. No revision is acknowledged twice, and the recovered cluster has each earlier one or knows that it is lost.
//!
//! No probe can tell a lost machine from one behind a partition, so check 2 pauses while such a quorum runs. A machine that
//! is down at a recovery does not return with its data.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use api::etcdserverpb::ResponseHeader;
use api::graven::MemberRecord;
use base::files;
use engine::{Store, View};
use features::diagnosis::{PeerProbe, PeerState};
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;
use replication::{Bootstrap, Identity, InitialMember, LogOpener, MembershipChange, Position};
use state::cluster::{Membership, encode_member};
use state::lost_revisions::{LostRevisions, is_pending, set_uncommitted};
use state::recovery::{self, Revisions};
use state::snapshot::{self, Compacted, InitialLog, SnapshotWriter};

use super::clients::{key_of, write_in};
use super::directories::{Volume, clear, volume_in};
use super::machines::{MACHINES, Site, peer_url};
use crate::run::simulated::{self, Cause, FlagFile, Verdict};
use crate::simulation::database::{self, DATABASE};
use crate::simulation::disk_faults::Disk;
use crate::simulation::plan::{ELECTION, Millis, TICK};
use crate::simulation::process;
use crate::transport::FAKE_DISK_OPTIONS;

const RECOVERIES_PER_SEED: u64 = 10;
/// The start of 2027.
const FIRST_UNIX_TIME: Duration = Duration::from_secs(1_798_761_600);
const FOREVER: Millis = 1 << 40;

#[derive(Clone, Copy, Debug)]
enum Recovery {
    Flag,
    Command,
    /// As by the library too.
    RestoreOne,
    RestoreAll,
    Import,
    Export,
}

const ALL: [Recovery; 8] = {
    use Recovery::*;
    [Flag, Flag, Flag, Command, RestoreOne, RestoreAll, Import, Export]
};

#[derive(Default)]
pub(super) struct Recoveries {
    has_flag: [bool; MACHINES],
    /// The machine that the operator is forcing, with the command if it is true.
    forcing: Option<(usize, bool)>,
    /// A member was forced behind a partition, and the others still run.
    is_split: bool,
    snapshots: Vec<Vec<u8>>,
    /// The acknowledged writes, by revision.
    writes: BTreeMap<i64, u64>,
    /// The highest acknowledged revision of each cluster, and what it was when each call began.
    newest: BTreeMap<u64, i64>,
    newest_before: BTreeMap<u64, i64>,
}

impl Recoveries {
    pub(super) fn on_call(&mut self, call: u64, cluster_id: u64) {
        self.newest_before.insert(call, self.newest.get(&cluster_id).copied().unwrap_or(0));
    }

    pub(super) fn on_write(
        &mut self,
        write: u64,
        ResponseHeader { cluster_id, revision, .. }: ResponseHeader,
    ) {
        assert_eq!(self.writes.insert(revision, write), None, "revision {revision} is used twice");
        assert!(
            self.is_split || revision > self.newest_before[&write],
            "the cluster {cluster_id:x} has split"
        );
        let newest = self.newest.entry(cluster_id).or_default();
        *newest = revision.max(*newest);
    }
}

/// What the directory of a stopped member has.
struct Stopped {
    store: Store,
    membership: Membership,
    disk: harness::fake_disk::Disk,
}

// The operator.
impl Site {
    fn begin_recoveries(&mut self) {
        self.recoveries = Some(Recoveries::default());
        self.machines.iter_mut().for_each(|own| own.host.first_unix_time = FIRST_UNIX_TIME);
    }

    pub(super) fn play_recoveries(&mut self) {
        self.begin_recoveries();
        self.check_revisions();
        for _ in 0..RECOVERIES_PER_SEED {
            let machine = self.world.rng.random_range(0..MACHINES);
            self.prepare_trouble(machine);
            let recovery = *ALL.choose(&mut self.world.rng).unwrap();
            self.world.trace_line(format_args!("{recovery:?} on machine {machine}"));
            let is_recovered = match recovery {
                Recovery::Flag => self.force_with(machine, false),
                Recovery::Command => self.force_with(machine, true),
                Recovery::RestoreOne => self.restore(&[machine]),
                Recovery::RestoreAll => self.restore(&[0, 1, 2]),
                Recovery::Import | Recovery::Export => self.convert(machine, recovery),
            };
            self.count("recoveries");
            self.count(&format!("{recovery:?}: {}", if is_recovered { "done" } else { "refused" }));
            self.machines[machine].isolated_until = 0;
            if is_recovered && !matches!(recovery, Recovery::RestoreAll) {
                // The old members that run meet the recovered one, before they are replaced. One may have joined it by then.
                let old_ids = Vec::from_iter(self.machines.iter().map(|own| own.host.id));
                self.run_up_to(ELECTION);
                for (other, old_id) in old_ids.into_iter().enumerate() {
                    let has_joined = self.machines[other].host.id != old_id
                        && self.machines[machine].host.process.as_ref().is_some_and(|process| {
                            process.member.members().get().member(self.machines[other].host.id).is_some()
                        });
                    if other != machine && !has_joined {
                        self.wipe(other);
                    }
                }
            }
            self.recoveries().is_split = false;
            self.machines.iter_mut().for_each(|own| own.host.busy_until = 0);
            self.check_revisions();
        }
    }

    /// Saves a snapshot, restarts machines, lets `machine` fall behind, and kills some. A partition may remain.
    fn prepare_trouble(&mut self, machine: usize) {
        self.run_up_to(2 * ELECTION);
        let saved =
            (machine..machine + MACHINES).find_map(|at| self.machines[at % MACHINES].host.process.as_ref());
        let snapshot = save(saved.expect("a member serves").member.reader().view());
        self.recoveries().snapshots.push(snapshot);
        if self.recoveries().has_flag.contains(&true) && self.world.rng.random() {
            for restarted in 0..MACHINES {
                let down = self.world.rng.random_range(0..2 * ELECTION);
                if self.world.rng.random_bool(0.7) {
                    self.kill(restarted, down);
                }
            }
            self.check_revisions();
        }
        let lag = self.world.rng.random_range(0..ELECTION);
        self.machines[machine].isolated_until = self.world.now + lag;
        while self.world.now < self.machines[machine].isolated_until {
            self.put((machine + 1) % MACHINES);
            self.tick();
        }
        let is_partitioned = self.world.rng.random_bool(0.25);
        if is_partitioned {
            self.count("recoveries during a partition");
            self.machines[machine].isolated_until = FOREVER;
        }
        for killed in 0..MACHINES {
            if self.world.rng.random_bool(if is_partitioned { 0.2 } else { 0.6 })
                || self.machines[killed].host.process.is_none()
            {
                self.kill(killed, FOREVER);
            }
        }
        self.run_up_to(ELECTION / 2);
    }

    fn force_with(&mut self, machine: usize, is_command: bool) -> bool {
        self.kill(machine, 0);
        if volume_in(&self.machines[machine].data_dir).is_none() {
            return false;
        }
        let forced_before = self.world.counts.get("forced starts").copied();
        self.recoveries().forcing = Some((machine, is_command));
        self.recoveries().has_flag[machine] |= !is_command;
        // Sometimes the operator follows the warning about a flag that was left. That asks for forcing at a later start too,
        // so it is no part of the command.
        if self.world.rng.random::<bool>() && !is_command {
            self.flag_file(machine).cause(false, true);
        }
        self.start(machine);
        self.recoveries().forcing = None;
        self.world.counts.get("forced starts").copied() != forced_before
    }

    /// The machines restore one after the other.
    fn restore(&mut self, machines: &[usize]) -> bool {
        let snapshots = &self.recoveries.as_ref().unwrap().snapshots;
        let snapshot = snapshots.choose(&mut self.world.rng).unwrap().clone();
        let first_id = self.world.last_member + 1;
        self.world.last_member += machines.len() as u64;
        let members: Vec<_> = (first_id..).zip(machines).map(|(id, machine)| record(id, *machine)).collect();
        let flags_id = self.machines[machines[0]].host.cluster_id;
        machines.iter().for_each(|machine| self.kill(*machine, FOREVER));
        for (member, &machine) in members.iter().zip(machines) {
            self.tick();
            let (identity, now) = (Identity { cluster_id: flags_id, member_id: member.id }, self.unix_time());
            self.create(machine, &snapshot, identity, &members, |store, log| {
                recovery::begin_cluster(store, log, Revisions::Skipped, now).unwrap();
            });
        }
        true
    }

    /// Both commands keep the whole log. A member of this release stands in for etcd, which has no entry that skips.
    fn convert(&mut self, machine: usize, recovery: Recovery) -> bool {
        let applied =
            self.machines[machine].host.process.as_ref().map(|process| process.member.reader().view());
        let applied = applied.map(save);
        self.kill(machine, FOREVER);
        let own = &self.machines[machine];
        if volume_in(&own.data_dir) != Some(own.volume) {
            return false;
        }
        let (identity, now) =
            (Identity { cluster_id: own.host.cluster_id, member_id: own.host.id }, self.unix_time());
        let Stopped { store, membership, disk } = self.read_stopped(machine);
        let options = process::log_options(&self.world.settings);
        let log = wal::Wal::open(Path::new("/"), Arc::new(disk), options).unwrap().1;
        let (commit, mut entries) = (log.hard_state.map_or(0, |state| state.commit), log.entries);
        entries.retain(|entry| entry.index > store.applied().index);
        let is_skipping = is_pending(store.contents()).unwrap()
            || entries.iter().any(|entry| MembershipChange::is_forced_removal(&entry.data));
        if is_skipping || membership.member(identity.member_id).is_none() {
            return false;
        }
        let revisions = Revisions::of_member(identity.member_id, membership.voters().map(|voter| voter.id));
        let members = [record(identity.member_id, machine)];
        match (recovery, revisions, applied) {
            (Recovery::Export, Revisions::Skipped, None) => return false,
            (Recovery::Export, Revisions::Skipped, Some(applied)) => {
                self.create(machine, &applied, identity, &members, |store, log| {
                    log.identity = recovery::begin_etcd(store, identity, now).unwrap();
                });
            }
            _ => self.create(machine, &save(store.reader().view()), identity, &members, |store, log| {
                entries.retain(|entry| write_in(&entry.data).is_some());
                let uncommitted = entries.iter().filter(|entry| entry.index > commit).count();
                log.requests.extend(entries.into_iter().map(|entry| entry.data));
                if revisions == Revisions::Skipped {
                    set_uncommitted(store, uncommitted as u64).unwrap();
                    recovery::begin_cluster(store, log, revisions, now).unwrap();
                }
            }),
        }
        true
    }

    /// Replaces the machine's directory by a restored one, and removes the flag.
    fn create(
        &mut self,
        machine: usize,
        snapshot: &[u8],
        identity: Identity,
        members: &[MemberRecord],
        recover: impl FnOnce(&mut Store, &mut InitialLog),
    ) {
        let disk = Disk::new(Default::default(), true);
        let (mut store, _) = database::open(&disk).unwrap();
        snapshot::restore(&state::bolt::Reader::open(snapshot).unwrap(), &mut store, Compacted::AsSaved)
            .unwrap();
        let initial = members.iter().map(|own| InitialMember { id: own.id, context: encode_member(own) });
        let mut log = InitialLog { identity, members: initial.collect(), requests: Vec::new() };
        recover(&mut store, &mut log);
        store.checkpoint_now().unwrap();
        drop(store);
        self.wipe(machine);
        let Identity { cluster_id, member_id } = log.identity;
        let bootstrap = Bootstrap::Restored { members: log.members, requests: log.requests };
        let volume = Volume { disk, cluster_id, member_id, bootstrap, first_peers: members.to_vec() };
        self.volumes.create(&self.machines[machine].data_dir, volume);
        self.homes.insert(member_id, machine);
        self.recoveries().has_flag[machine] = false;
    }

    fn wipe(&mut self, machine: usize) {
        self.kill(machine, 0);
        clear(&self.machines[machine].data_dir);
        self.machines[machine].candidate = None;
    }

    /// Waits for an acknowledged write, and checks all earlier ones at the member that has acknowledged it.
    fn check_revisions(&mut self) {
        let leader = self.wait_for_write().expect("the cluster serves");
        let view = self.machines[leader].host.process.as_ref().unwrap().member.reader().view();
        let lost = LostRevisions::load(view.contents()).unwrap();
        for (&revision, &write) in &self.recoveries().writes {
            let kept =
                view.get(key_of(write).as_bytes(), view.revision()).unwrap().map(|item| item.head.modified);
            let is_told = revision < view.compact_revision() || lost.first_kept_after(revision).is_some();
            assert!(kept == Some(revision) || is_told, "revision {revision} is free to be used twice");
        }
    }

    /// Returns the machine that has acknowledged it as the leader.
    fn wait_for_write(&mut self) -> Option<usize> {
        (0..60 * ELECTION / TICK).find_map(|_| {
            self.tick();
            let leads =
                |at: &usize| self.machines[*at].host.status().is_some_and(|status| status.is_leader());
            let (leader, write) = ((0..MACHINES).find(leads)?, self.calls.len() as u64);
            self.put(leader);
            self.settle();
            self.acknowledged.contains(&write).then_some(leader)
        })
    }

    fn run_up_to(&mut self, time: Millis) {
        (0..self.world.rng.random_range(0..=time / TICK)).for_each(|_| self.tick());
    }

    fn recoveries(&mut self) -> &mut Recoveries {
        self.recoveries.as_mut().expect("the history has recoveries")
    }

    fn unix_time(&self) -> Duration {
        FIRST_UNIX_TIME + Duration::from_millis(self.world.now)
    }
}

// The members, as in `run/force.rs`.
impl Site {
    fn flag_file(&self, machine: usize) -> FlagFile {
        FlagFile::in_dir(&files::member(&self.machines[machine].data_dir))
    }

    /// For a new member.
    pub(super) fn inherit_flag(&self, machine: usize) {
        if let Some(recoveries) = &self.recoveries {
            self.flag_file(machine).cause(recoveries.has_flag[machine], false);
        }
    }

    /// Returns whether the start goes on.
    pub(super) fn follow_forcing(&mut self, machine: usize) -> Result<bool> {
        let flag = self.flag_file(machine);
        let Some(recoveries) = &mut self.recoveries else { return Ok(true) };
        self.machines[machine].host.revision_after_forcing = None;
        let (has_flag, forcing) = (recoveries.has_flag[machine], recoveries.forcing);
        let of_flag = flag.cause(has_flag, true);
        let Some(cause) = (forcing == Some((machine, true))).then_some(Cause::Command).or(of_flag) else {
            return Ok(true);
        };
        let (id, Stopped { store, membership, .. }) =
            (self.machines[machine].host.id, self.read_stopped(machine));
        match simulated::decide_forcing(cause, (id, &membership), |peer| self.probe(machine, peer)) {
            Ok(Verdict::Ignore) => self.count("flags ignored"),
            Ok(Verdict::Force) if membership.member(id).is_some() => {
                assert_eq!(
                    forcing.map(|(forced, _)| forced),
                    Some(machine),
                    "a flag that was left forces a member"
                );
                let is_split = self.has_quorum_without(machine);
                let is_partitioned = self.machines[machine].isolated_until > self.world.now;
                assert!(is_partitioned || !is_split, "a member is forced beside a living cluster");
                self.recoveries().is_split = is_split;
                let next = simulated::next_revision((&store, &membership), id, false, self.unix_time())?;
                let host = &mut self.machines[machine].host;
                (host.is_forced, host.revision_after_forcing) = (true, next);
                if has_flag {
                    flag.set_used();
                }
                self.count(if next.is_some() { "forced with a skip" } else { "forced as the sole voter" });
            }
            _ => {
                self.recoveries().has_flag[machine] &= cause == Cause::Command;
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn read_stopped(&self, machine: usize) -> Stopped {
        let host = &self.machines[machine].host;
        let disk = host.disk.fake.fork();
        let store = Store::open(Arc::new(disk.file(DATABASE)), FAKE_DISK_OPTIONS).unwrap();
        let applied = Position { index: store.applied().index, term: store.applied().term };
        let config = process::config(host, &self.world.settings, 0);
        let opener = LogOpener::begin(&config, Arc::new(disk.clone()), applied).unwrap();
        let membership = simulated::members(&store, opener.read_membership_changes().unwrap()).unwrap();
        Stopped { store, membership, disk }
    }

    fn probe(&self, from: usize, peer: &MemberRecord) -> PeerProbe {
        let at = (0..MACHINES).find(|at| peer.peer_urls.contains(&peer_url(*at))).unwrap();
        let host = &self.machines[at].host;
        let Some(status) = host.status().filter(|_| self.are_connected(from, at)) else {
            return PeerProbe::Silent(String::new());
        };
        if !self.have_one_cluster(from, at) {
            return PeerProbe::OtherCluster(host.cluster_id);
        }
        // It takes a linearizable read.
        let has_leader = self.process_of(status.leader()).is_some() && self.has_quorum_without(from);
        match host.id == peer.id || has_leader {
            true => PeerProbe::State(PeerState { has_leader, ..PeerState::default() }),
            false => PeerProbe::Refused(String::new()),
        }
    }

    /// Whether any other process of the cluster knows a majority of voters that run.
    fn has_quorum_without(&self, machine: usize) -> bool {
        let others =
            (0..MACHINES).filter(|other| *other != machine && self.have_one_cluster(machine, *other));
        others.filter_map(|other| self.members_at(other)).any(|members| {
            let voters = || members.iter().filter(|member| !member.is_learner);
            2 * voters().filter(|voter| self.process_of(voter.id).is_some()).count() > voters().count()
        })
    }
}

fn record(id: u64, machine: usize) -> MemberRecord {
    MemberRecord { id, peer_urls: vec![peer_url(machine)], ..Default::default() }
}

fn save(view: View) -> Vec<u8> {
    SnapshotWriter::for_client(view, || true).unwrap().write(Vec::new()).unwrap()
}

mod tests {
    use api::etcdserverpb::compare::{CompareTarget, TargetUnion};
    use api::etcdserverpb::{Compare, LeaseGrantRequest, RequestOp, TxnRequest, request_op};
    use net::front::grpc::Method;
    use state::lost_revisions::is_lost;

    use super::*;
    use crate::Member;
    use crate::config::AutoCompaction;
    use crate::simulation::scenario_clients::put_request;
    use crate::tasks::LocalTasks;

    /// Three voters, and the machine of their leader.
    fn serving_site() -> (Site, usize) {
        let mut site = Site::new(1);
        site.begin_recoveries();
        let leader = site.wait_for_write().unwrap();
        (site, leader)
    }

    fn member(site: &Site, machine: usize) -> Arc<Member> {
        Arc::clone(&site.machines[machine].host.process.as_ref().unwrap().member)
    }

    /// The machine is a leader that was cut off, has appended a put of the returned key, and was forced.
    fn forced_with_uncommitted_put() -> (Site, usize, String) {
        let (mut site, leader) = serving_site();
        site.machines[leader].isolated_until = FOREVER;
        let key = key_of(site.calls.len() as u64);
        site.put(leader);
        site.settle();
        (0..MACHINES).for_each(|machine| site.kill(machine, FOREVER));
        assert!(site.force_with(leader, true));
        site.wait_for_write().unwrap();
        (site, leader, key)
    }

    /// The mod revision and the value.
    fn stored(site: &Site, machine: usize, key: &str) -> (i64, Vec<u8>) {
        let view = member(site, machine).reader().view();
        let item = view.get(key.as_bytes(), 0).unwrap().unwrap();
        (item.head.modified, item.value().unwrap().to_vec())
    }

    #[test]
    fn a_forced_leader_keeps_an_uncommitted_write_and_loses_its_revision() {
        let (site, machine, key) = forced_with_uncommitted_put();
        let (revision, _) = stored(&site, machine, &key);
        assert!(is_lost(member(&site, machine).reader().view().contents(), revision).unwrap());
    }

    #[test]
    fn a_compare_with_the_revision_of_an_uncommitted_write_fails_and_can_be_repeated() {
        check_compare_fails_once(|key| (key.to_vec(), Vec::new()));
    }

    #[test]
    fn a_compare_of_a_range_with_the_revision_of_an_uncommitted_write_fails_too() {
        check_compare_fails_once(|key| {
            let (last, prefix) = key.split_last().unwrap();
            ([prefix, &[last - 1, u8::MAX]].concat(), [key, &[0]].concat())
        });
    }

    /// `range_of` returns the compare's key and range end.
    fn check_compare_fails_once(range_of: impl Fn(&[u8]) -> (Vec<u8>, Vec<u8>)) {
        let (mut site, machine, key) = forced_with_uncommitted_put();
        let (start, end) = range_of(key.as_bytes());
        for expected in ["value", "new"] {
            let compare = Compare {
                target: CompareTarget::Mod as i32,
                key: start.clone().into(),
                range_end: end.clone().into(),
                target_union: Some(TargetUnion::ModRevision(stored(&site, machine, &key).0)),
                ..Compare::default()
            };
            let put = RequestOp { request: Some(request_op::Request::RequestPut(put_request(&key, "new"))) };
            let update = TxnRequest { compare: vec![compare], success: vec![put], failure: Vec::new() };
            site.call(machine, Method::Txn, &update);
            (0..10).for_each(|_| site.tick());
            assert_eq!(stored(&site, machine, &key).1, expected.as_bytes());
        }
    }

    #[test]
    fn no_lease_expires_before_a_restored_cluster_has_skipped_its_revisions() {
        let (mut site, leader) = serving_site();
        site.call(leader, Method::LeaseGrant, &LeaseGrantRequest { id: 1, ttl: 2 });
        site.settle();
        let (snapshot, now) = (save(member(&site, leader).reader().view()), site.unix_time());
        (0..MACHINES).for_each(|machine| site.kill(machine, FOREVER));
        let identity = Identity { cluster_id: 1, member_id: 8 };
        site.create(0, &snapshot, identity, &[record(8, 0), record(9, 1)], |store, log| {
            recovery::begin_cluster(store, log, Revisions::Skipped, now).unwrap();
            log.members.pop();
        });
        site.start(0);

        // The task that would skip does not run.
        let member = member(&site, 0);
        let lessor = &member.handles.lessor;
        let mut tasks = LocalTasks::new(&member, AutoCompaction::Off, lessor.now());
        for _ in 0..(5000 + 2 * ELECTION) / TICK {
            site.world.run_until(site.world.now + TICK);
            site.machines[0].host.process.as_mut().unwrap().stepper.tick().unwrap();
            tasks.step(&member, lessor.now());
        }
        assert_eq!((lessor.count(), lessor.time_to_next_expiry()), (1, Some(Duration::ZERO)));

        (0..2000 / TICK).for_each(|_| site.tick());
        assert_eq!(lessor.count(), 0);
    }
}
