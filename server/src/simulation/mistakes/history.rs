//! What the operator does. A history begins with kills alone, and goes on with mistakes.

use std::fs;

use rand::RngExt as _;
use rand::seq::{IndexedRandom as _, SliceRandom as _};

use super::directories::{Backup, clear, volume_in};
use super::machines::{MACHINES, Site};
use crate::simulation::database::DATABASE;
use crate::simulation::plan::{ELECTION, Millis, TICK};

const KILLS: usize = 3;
const MISTAKES: usize = 7;

#[derive(Clone, Copy, Debug)]
enum Mistake {
    /// Puts back each machine's backup of a random moment.
    Restore,
    /// Restores all machines but one from the same moment. That one is down meanwhile, and keeps its later data.
    RestoreOthers,
    /// To one machine, or to both others.
    CopyFromNeighbor,
    Swap,
    Move,
    Delete,
    DeleteDatabase,
    /// Forces a new cluster on a machine that has been isolated, and so lacks the latest writes.
    Force,
}

const ALL: [Mistake; 11] = [
    Mistake::Restore,
    Mistake::Restore,
    Mistake::RestoreOthers,
    Mistake::RestoreOthers,
    Mistake::CopyFromNeighbor,
    Mistake::Swap,
    Mistake::Move,
    Mistake::Delete,
    Mistake::DeleteDatabase,
    Mistake::Force,
    Mistake::Force,
];

impl Site {
    pub(super) fn play(&mut self) {
        // A sole founder stays alone while it is killed.
        for machine in &mut self.machines[self.world.settings.voters as usize..] {
            machine.host.busy_until = (KILLS as u64 + 1) * 2 * ELECTION;
        }
        self.run_for(2 * ELECTION);
        for _ in 0..KILLS {
            let machine = self.world.rng.random_range(0..self.world.settings.voters as usize);
            self.kill_during_a_write(machine);
            self.run_for(2 * ELECTION);
        }
        self.run_for(2 * ELECTION);
        let mut backups = Vec::new();
        for _ in 0..MISTAKES {
            let seed = self.world.rng.random();
            backups.push(self.machines.iter().map(|own| self.volumes.back_up(&own.data_dir, seed)).collect());
            let time = self.world.rng.random_range(TICK..2 * ELECTION);
            self.run_for(time);
            self.make_mistake(&backups);
            self.run_for(8 * ELECTION);
            self.intervene();
        }
    }

    fn run_for(&mut self, time: Millis) {
        for tick in 1..=time / TICK {
            self.tick();
            if tick % 20 == 0 {
                self.check_copies();
            }
        }
        (0..MACHINES).for_each(|machine| self.keep_files(machine));
        self.check_copies();
    }

    /// The next process starts at once, and the write lands when that process waits for it, or after its own writes.
    fn kill_during_a_write(&mut self, machine: usize) {
        self.put(machine);
        let Some(process) = &mut self.machines[machine].host.process else { return };
        process.stepper.step_raft().unwrap();
        let mut write = process.stepper.start_write().unwrap();
        if write.as_mut().is_some_and(|write| write.start()) {
            self.count("kills with a write in flight");
        }
        self.kill(machine, 0);
        self.start(machine);
        self.settle();
        self.put(machine);
        self.settle();
    }

    fn make_mistake(&mut self, backups: &[Vec<Backup>]) {
        let rng = &mut self.world.rng;
        let (mistake, mut order) = (*ALL.choose(rng).unwrap(), [0, 1, 2]);
        order.shuffle(rng);
        let ([one, other, third], some) = (order, &order[..rng.random_range(1..=MACHINES)]);
        let (moment, seed) = (backups.choose(rng).unwrap(), rng.random());
        let [one_dir, other_dir] = [one, other].map(|machine| self.machines[machine].data_dir.clone());
        self.world.trace_line(format_args!("{mistake:?} with the machines {some:?} of {order:?}"));
        match mistake {
            Mistake::Restore => {
                for &machine in some {
                    self.stop_for_a_while(machine);
                    let backup = &backups.choose(&mut self.world.rng).unwrap()[machine];
                    self.volumes.restore(backup, &self.machines[machine].data_dir);
                }
            }
            Mistake::RestoreOthers => {
                let down = self.world.rng.random_range(2 * ELECTION..8 * ELECTION);
                self.kill(one, down);
                for &machine in &order[1..] {
                    self.kill(machine, 0);
                    self.volumes.restore(&moment[machine], &self.machines[machine].data_dir);
                }
            }
            Mistake::CopyFromNeighbor => {
                self.stop_for_a_while(one);
                let copy = self.volumes.back_up(&other_dir, seed);
                self.volumes.restore(&copy, &one_dir);
                if some.contains(&third) {
                    self.kill(third, 0);
                    self.volumes.restore(&copy, &self.machines[third].data_dir);
                }
            }
            Mistake::Swap | Mistake::Move => {
                [one, other].into_iter().for_each(|machine| self.stop_for_a_while(machine));
                let spare = self.root.path().join("spare");
                for (from, to) in [(&one_dir, &spare), (&other_dir, &one_dir), (&spare, &other_dir)] {
                    fs::rename(from, to).unwrap();
                }
                if matches!(mistake, Mistake::Move) {
                    clear(&other_dir);
                }
            }
            Mistake::Delete => {
                for &machine in some {
                    self.stop_for_a_while(machine);
                    clear(&self.machines[machine].data_dir);
                }
            }
            Mistake::DeleteDatabase => {
                self.stop_for_a_while(one);
                if let Some(volume) = volume_in(&one_dir) {
                    self.volumes.0[volume].disk.fake.remove_files(|name| name == DATABASE);
                }
            }
            Mistake::Force => {
                self.machines[one].isolated_until = self.world.now + 3 * ELECTION;
                self.run_for(3 * ELECTION);
                some[1..].iter().for_each(|machine| self.stop_for_a_while(*machine));
                self.force(one);
            }
        }
        self.forget_deleted_writes();
    }

    fn stop_for_a_while(&mut self, machine: usize) {
        let down = self.world.rng.random_range(0..3 * ELECTION);
        self.kill(machine, down);
    }

    /// Restarts the machine with `--force-new-cluster`, if it has a directory of its own. Returns whether it has.
    fn force(&mut self, machine: usize) -> bool {
        let volume = volume_in(&self.machines[machine].data_dir).map(|volume| &self.volumes.0[volume]);
        let is_own = volume.is_some_and(|volume| self.homes[&volume.member_id] == machine);
        if is_own {
            self.kill(machine, 0);
            self.machines[machine].host.is_forced = true;
            self.start(machine);
            self.machines[machine].host.is_forced = false;
        }
        is_own
    }

    /// Follows the manual: forces a cluster that has no leader, or else moves the refused directories away.
    fn intervene(&mut self) {
        if !self.machines.iter().filter_map(|own| own.host.status()).any(|status| status.is_leader()) {
            self.world.trace_line(format_args!("no leader"));
            let first = self.world.rng.random_range(0..MACHINES);
            (first..first + MACHINES).any(|machine| self.force(machine % MACHINES));
        }
        for (machine, own) in self.machines.iter_mut().enumerate().filter(|(_, own)| own.is_refused) {
            own.is_refused = false;
            let kept = self.root.path().join(format!("kept-{machine}-{}", self.world.now));
            fs::rename(&own.data_dir, kept).and_then(|()| fs::create_dir(&own.data_dir)).unwrap();
        }
        self.run_for(3 * ELECTION);
    }
}

#[test]
fn the_copy_of_a_sole_member_is_another_cluster() {
    let mut site = Site::new(1);
    site.run_for(4 * ELECTION);
    (1..MACHINES).for_each(|machine| site.kill(machine, 100 * ELECTION));
    assert!(site.force(0));
    site.forget_deleted_writes();
    site.run_for(4 * ELECTION);

    site.kill(1, 0);
    let copy = site.volumes.back_up(&site.machines[0].data_dir, 1);
    site.volumes.restore(&copy, &site.machines[1].data_dir);
    site.forget_deleted_writes();
    site.start(1);
    site.run_for(4 * ELECTION);
    site.read(1);
    site.settle();
    assert!(site.world.counts.contains_key("reads at a sole member's copy"), "{:?}", site.world.counts);
}
