//! The starts and stops of members, in the order of `run/mod.rs`.

use anyhow::Result;
use api::graven::MemberRecord;
use bytes::Bytes;
use rand::RngExt as _;
use replication::Error::{Diverged, MarkedDiverged, NotMember};
use replication::{Bootstrap, Identity, MembershipChange, MembershipKind};
use state::cluster;

use super::directories::{Volume, volume_in};
use super::machines::{MACHINES, Site, peer_url};
use crate::apply::{InternalProposal, Ticket, Waiter};
use crate::metrics;
use crate::run::simulated::{self, AdmissionStep, ListedPeer, LocalState};
use crate::simulation::disk_faults::Disk;
use crate::simulation::plan::{ELECTION, TICK};
use crate::simulation::process::Process;

impl Site {
    pub(super) fn start(&mut self, machine: usize) {
        let local = LocalState::new(&self.machines[machine].data_dir);
        match volume_in(&self.machines[machine].data_dir) {
            Some(volume) if local.removed_from().unwrap().is_none() => {
                let started = self.open(machine, volume);
                self.machines[machine].is_refused = started.is_err();
                self.machines[machine].host.is_forced = false;
                started.unwrap_or_else(|error| self.on_failure(machine, &error));
            }
            _ => self.ask_to_join(machine, &local),
        }
    }

    fn open(&mut self, machine: usize, volume: usize) -> Result<()> {
        let Volume { disk, cluster_id, member_id, bootstrap, .. } = self.volumes.0[volume].clone();
        let (seed, own) = (self.world.rng.random(), &mut self.machines[machine]);
        (own.host.disk, own.host.id, own.host.bootstrap) = (disk, member_id, bootstrap);
        (own.volume, own.candidate) = (volume, None);
        own.host.cluster_id = cluster_id;
        if !self.follow_forcing(machine)? {
            return Ok(());
        }
        let own = &mut self.machines[machine];
        let (data_dir, is_forced) = (own.data_dir.clone(), own.host.is_forced);
        if is_forced {
            simulated::before_forcing(&data_dir)?;
        }
        own.host.process = Some(Process::start(&own.host, &self.world.settings, seed, self.world.now)?);
        self.world.trace_line(format_args!("machine {machine} starts member {member_id}"));
        if is_forced {
            self.count("forced starts");
        } else if !self.accepts_directory(machine) {
            self.count("stops: duplicate");
            self.kill(machine, ELECTION);
            return Err(Refused.into());
        }
        Ok(())
    }

    fn accepts_directory(&self, machine: usize) -> bool {
        let (id, members) = (self.machines[machine].host.id, self.members_at(machine).unwrap());
        let responds = |other: &usize| {
            *other != machine && self.are_connected(machine, *other) && self.have_one_cluster(machine, *other)
        };
        let ask = |urls: &[String]| {
            let asked = (0..MACHINES).filter(responds).filter(|other| urls.contains(&peer_url(*other)));
            let response = |other: usize| {
                let is_duplicate = Some(self.machines[other].host.id == id);
                Some(ListedPeer { url: peer_url(other), members: self.members_at(other)?, is_duplicate })
            };
            asked.filter_map(response).collect()
        };
        // A member publishes the name that `simulation/tasks.rs` gives it.
        let last_at_home = self.homes.iter().rfind(|(_, home)| **home == machine);
        let name = format!("m{}", last_at_home.map_or(0, |(id, _)| *id));
        let is_accepted = simulated::reject_duplicate(id, &members, (&name, peer_url(machine)), ask).is_ok();
        // A sole member asks nobody, so its copy is another cluster.
        let is_second = members.len() > 1 && self.process_of(id).filter(responds) == Some(self.homes[&id]);
        assert!(!(is_accepted && is_second), "machine {machine} runs a second process of member {id}");
        is_accepted
    }

    pub(super) fn on_failure(&mut self, machine: usize, error: &anyhow::Error) {
        self.world.trace_line(format_args!("machine {machine} stops: {error:#}"));
        assert!(self.has_mistake, "machine {machine} stops without a mistake: {error:#}");
        self.kill(machine, 2 * ELECTION);
        let own = &self.machines[machine];
        match error.downcast_ref() {
            Some(Diverged { .. }) => self.count("stops: another history"),
            Some(MarkedDiverged { .. } | NotMember { .. }) => {}
            _ if error.is::<Refused>() => {}
            _ if simulated::repair(&own.data_dir, error).unwrap() => {
                let (disk, bootstrap) = (Disk::new(Default::default(), true), Bootstrap::Recover);
                let volume = Volume { disk, bootstrap, ..self.volumes.0[own.volume].clone() };
                self.volumes.create(&own.data_dir, volume);
                self.count("repairs");
            }
            Some(replication::Error::StateBehindLog { .. }) => self.count("stops: no peers to repair from"),
            _ => panic!("machine {machine} stops: {error:#}"),
        }
    }

    pub(super) fn on_removed(&mut self, machine: usize) {
        let own = &self.machines[machine];
        let Some(process) = &own.host.process else { return };
        self.world
            .trace_line(format_args!("machine {machine} learns that member {} is removed", own.host.id));
        LocalState::new(&own.data_dir).mark_removed(process.member.cluster_id()).unwrap();
        self.kill(machine, TICK);
    }

    /// What a member does once it is ready, and after each change of the membership.
    pub(super) fn keep_files(&self, machine: usize) {
        let own = &self.machines[machine];
        let Some(process) = &own.host.process else { return };
        let (status, membership) = (&process.stepper.status, process.member.members().get());
        if status.leader() != 0 && !status.is_recovering() && membership.member(own.host.id).is_some() {
            let identity = Identity { cluster_id: process.member.cluster_id(), member_id: own.host.id };
            simulated::record_peers(&own.data_dir, identity, membership.members.clone()).unwrap();
            simulated::when_ready(&own.data_dir).unwrap();
        }
    }

    /// One attempt of a waiting process, through a leader.
    fn ask_to_join(&mut self, machine: usize, local: &LocalState) {
        self.machines[machine].host.busy_until = self.world.now + 3 * TICK;
        let leads =
            |other: &usize| self.machines[*other].host.status().is_some_and(|status| status.is_leader());
        let Some(leader) = (0..MACHINES).filter(leads).find(|other| self.are_connected(machine, *other))
        else {
            return;
        };
        let id = *self.machines[machine].candidate.get_or_insert_with(|| {
            self.world.last_member += 1;
            self.world.last_member
        });
        let membership = self.machines[leader].host.process.as_ref().unwrap().member.members().get();
        let learner =
            MemberRecord { id, peer_urls: vec![peer_url(machine)], is_learner: true, ..Default::default() };
        match AdmissionStep::of(&membership, id, &learner.peer_urls) {
            AdmissionStep::Reject => self.machines[machine].candidate = None,
            AdmissionStep::Replace(earlier) => {
                self.propose(leader, MembershipKind::Remove, earlier.id, Bytes::new())
            }
            AdmissionStep::Add => {
                self.propose(leader, MembershipKind::AddLearner, id, cluster::encode_member(&learner))
            }
            AdmissionStep::Done => {
                if local.removed_from().unwrap().is_some() {
                    local.set_removed_data_aside(&local.prepare_to_set_aside().unwrap()).unwrap();
                    self.count("directories set aside");
                }
                let (disk, first_peers) = (Disk::new(Default::default(), true), membership.members.clone());
                let cluster_id = self.machines[leader].host.cluster_id;
                let volume =
                    Volume { disk, cluster_id, member_id: id, bootstrap: Bootstrap::Join, first_peers };
                self.volumes.create(&self.machines[machine].data_dir, volume);
                self.inherit_flag(machine);
                self.homes.insert(id, machine);
                self.count("joins");
            }
        }
    }

    /// A leader promotes the learners that have its entries.
    pub(super) fn promote_learners(&mut self, leader: usize) {
        let Some(status) = self.machines[leader].host.status().filter(|status| status.is_leader()) else {
            return;
        };
        let has_caught_up = |id| {
            let learner = self.process_of(id).and_then(|machine| self.machines[machine].host.status());
            learner.is_some_and(|learner| {
                learner.leader() == status.member_id() && learner.applied() == status.commit()
            })
        };
        let members = self.members_at(leader).unwrap();
        if let Some(learner) = members.iter().find(|member| member.is_learner && has_caught_up(member.id)) {
            self.propose(
                leader,
                MembershipKind::AddVoter,
                learner.id,
                cluster::promotion_context(learner.id),
            );
        }
    }

    fn propose(&mut self, leader: usize, kind: MembershipKind, member_id: u64, context: Bytes) {
        let change = MembershipChange { id: u64::MAX - self.world.next_number(), kind, member_id, context };
        let (host, ticket) =
            (&self.machines[leader].host, Ticket::Internal(InternalProposal::Awaited(change.id)));
        let waiter = Waiter { ticket, kind: metrics::Request::ConfChange, since: host.clock()() };
        let _retried_if_rejected =
            host.process.as_ref().unwrap().stepper.proposer.propose_membership(change, waiter);
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the directory is another member's")]
struct Refused;
