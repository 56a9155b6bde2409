//! Scenarios with two members and a witness. [`WITNESS`] is a third party of `partition`, and `world.witness` has the
//! faults of its store.

use net::front::grpc::Status;
use replication::witness::WitnessRecord;
use server_base::admin_api::gravenpb::{RemoveWitnessResponse, WitnessView};
use tokio::sync::oneshot;

use super::plan::{Millis, Settings};
use super::scenario::{Scenario, seeded_cluster};
use super::witness_store::WITNESS;

pub(super) const URL: &str = "http://hub:2379/site";

/// Two members and a witness, with syncs of 2 ms on average. This member leads.
pub(super) fn pair(leader: u64) -> Scenario {
    pair_with(leader, |_| {})
}

/// Like [`pair`], after `adjust` has changed the settings.
pub(super) fn pair_with(leader: u64, adjust: impl FnOnce(&mut Settings)) -> Scenario {
    seeded_pair(harness::test_size::seed(0), leader, adjust)
}

/// Like [`pair_with`], for a test that chooses its seeds.
pub(super) fn seeded_pair(seed: u64, leader: u64, adjust: impl FnOnce(&mut Settings)) -> Scenario {
    let mut cluster = seeded_cluster(seed, 2, |settings| {
        settings.has_witness = true;
        (settings.latency, settings.sync_time, settings.log_delay, settings.apply_delay) = (1, 4, 0, 0);
        adjust(settings);
    });
    cluster.world.network.distance = 1;
    cluster.move_leader(leader);
    cluster.add_witness(leader).unwrap();
    // With a later entry, both logs say that the addition is committed.
    cluster.put(leader, "first", "").unwrap();
    cluster.run_until("a read of the record by each member", |cluster| {
        [1, 2].iter().all(|member| cluster.witness_view(*member).record.is_some())
    });
    cluster
}

// The administration.
impl Scenario {
    #[track_caller]
    pub(super) fn add_witness(&mut self, member: u64) -> Result<(), Status> {
        let result = self.world.add_witness(member, URL.to_owned());
        self.wait_for_task(result)
    }

    #[track_caller]
    pub(super) fn remove_witness(&mut self, member: u64) -> Result<RemoveWitnessResponse, Status> {
        let result = self.world.remove_witness(member);
        self.wait_for_task(result)
    }

    #[track_caller]
    fn wait_for_task<T>(&mut self, mut result: oneshot::Receiver<T>) -> T {
        self.run_until("the end of a task", |_| !result.is_empty());
        result.try_recv().expect("its member runs")
    }

    /// Stops a member in the order of SIGTERM.
    #[track_caller]
    pub(super) fn stop(&mut self, member: u64) {
        self.world.process(member).stepper.proposer.report_stopping();
        if let Some(successor) = self.status(member).successor() {
            self.move_leader(successor);
        }
        self.run_until("a return", |cluster| !cluster.status(member).witness().can_return);
        self.kill_process(member);
    }
}

// Observations.
impl Scenario {
    /// What `gravenctl witness status` shows for this member.
    #[track_caller]
    pub(super) fn witness_view(&mut self, member: u64) -> WitnessView {
        self.world.process(member).member.witness_view().unwrap_or_default()
    }

    /// The last record that a leader or a candidate has written.
    pub(super) fn witness_record(&self) -> WitnessRecord {
        self.world.witness.record(self.world.witness_id().expect("the cluster has a witness"))
    }

    #[track_caller]
    pub(super) fn is_alone(&self, member: u64) -> bool {
        self.status(member).witness().is_alone
    }

    #[track_caller]
    pub(super) fn run_until_alone(&mut self, member: u64) {
        self.run_until("a leader that is alone", |cluster| cluster.is_alone(member));
    }

    /// Runs until both members follow one leader, and either could carry on.
    #[track_caller]
    pub(super) fn run_until_two_copies(&mut self) {
        self.run_until("two copies", |cluster| {
            let world = &cluster.world;
            let follows = |id| {
                Some(cluster.status(id).leader()) == world.leader() && cluster.status(id).lag().is_none()
            };
            world.is_stable() && world.has_two_copies() && world.running().into_iter().all(follows)
        });
    }
}

// Faults.
impl Scenario {
    /// The members no longer reach each other, but still the witness.
    pub(super) fn cut_peer_link(&mut self) {
        self.world.trace_line(format_args!("cut the link between the members"));
        self.world.cut_links(Millis::MAX, |from, to| from != WITNESS && to != WITNESS);
    }

    /// Ends the faults of the network and the disks, and lets all members start or resume.
    pub(super) fn end_faults(&mut self) {
        self.heal();
        self.world.lasting.clear();
        for host in self.world.hosts.values_mut() {
            host.busy_until = 0;
            host.schedules.iter_mut().for_each(|schedule| schedule.busy_until = 0);
            host.disk.faults().capacity.remove_limit();
        }
    }
}
