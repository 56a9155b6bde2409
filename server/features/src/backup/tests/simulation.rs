//! Seeded histories of three members and a bucket, with clock jumps, reboots, old copies of the data directories, mass
//! deletions, leader changes, outages, throttling and slow links. Every restore must equal the recorded state of its
//! moment, or be rejected for a known reason.

use std::collections::BTreeMap;

use base::mutants::{BackupFault, plant_fault};
use harness::test_size::sized;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use super::*;

const STEPS: usize = 50;
/// A store's clock gives whole seconds, so a time may be off by this much after a change of machines.
const PRECISION_MICROS: i64 = 3_000_000;
const FAULTS: [Fault; 6] = [
    Fault::Status(503),
    Fault::Status(429),
    Fault::Refused,
    Fault::LostResponse,
    Fault::Silence,
    Fault::SilentBody,
];
const REASONS: [&str; 4] =
    ["there is a gap after", "the backup ends before it", "the backup begins after it", "were lost"];
const CLOCK_REASONS: [&str; 3] = ["jumped", "differed from the store's", "cannot be ruled out"];

/// The states of one line of descent, each with the true time at which it began.
type Line = Vec<(Time, Arc<Contents>)>;

struct Simulation {
    rng: ChaCha8Rng,
    site: Site,
    machines: [Arc<Machine>; 3],
    members: Vec<Running>,
    leader: usize,
    has_clock_jumps: bool,
    lines: Vec<Line>,
    /// For each history, the last line that wrote it.
    histories: BTreeMap<String, usize>,
    copy: Option<(Vec<Data>, Line)>,
    /// States before a mass deletion that must be restorable, with their histories.
    promised: Vec<(String, Arc<Contents>)>,
}

#[test]
fn every_restore_is_the_recorded_state_or_is_rejected_with_its_reason() {
    let (mut restored, mut asked) = (0, 0);
    for seed in harness::test_size::seeds(sized(5..6, 0..9)) {
        let results = simulate(seed, None).unwrap();
        (restored, asked) = (restored + results.iter().flatten().count(), asked + results.len());
    }
    println!("{restored} of {asked} targets restored");
    assert!(2 * restored > asked);
}

/// The test above passes with these seeds; at the quick size it runs the first.
#[test]
fn detects_every_planted_fault() {
    for (fault, seeds) in
        [(BackupFault::AssumesDescent, [5, 3, 7]), (BackupFault::TrustsWrongClock, [5, 1, 7])]
    {
        let restores_wrong_state = |seed| {
            let message = simulate(seed, Some(fault)).err().and_then(|panic| panic.downcast::<String>().ok());
            message.is_some_and(|message| message.contains(" gave revision "))
        };
        assert!(seeds.into_iter().any(restores_wrong_state), "{fault:?} is not found");
    }
}

/// Each thread's simulated time starts anew, so a seed does not depend on those before it.
fn simulate(seed: u64, fault: Option<BackupFault>) -> std::thread::Result<Vec<Option<()>>> {
    println!("seed {seed}");
    let simulate = move || {
        plant_fault(fault.map(Into::into));
        let mut simulation = Simulation::new(seed);
        (0..STEPS).for_each(|_| simulation.step());
        simulation.check()
    };
    std::thread::spawn(simulate).join()
}

impl Simulation {
    fn new(seed: u64) -> Simulation {
        let (max_lag, checkpoint_interval, doubt) = (4 * SECOND, 120 * SECOND, 5 * SECOND);
        let site =
            Site { buffer_bytes: 16 << 10, max_lag, checkpoint_interval, doubt, ..Site::with_bucket() };
        site.bucket().page_size = 50;
        let mut simulation = Simulation {
            rng: ChaCha8Rng::seed_from_u64(seed),
            site,
            machines: [(); 3].map(|()| Machine::new()),
            members: Vec::new(),
            leader: 0,
            has_clock_jumps: !seed.is_multiple_of(3),
            lines: vec![Line::new()],
            histories: BTreeMap::new(),
            copy: None,
            promised: Vec::new(),
        };
        simulation.start([(); 3].map(|()| Data::new()).into());
        simulation
    }

    fn step(&mut self) {
        let member = self.rng.random_range(0..3);
        match self.rng.random_range(0..20) {
            0..=6 => (0..self.rng.random_range(1..4)).for_each(|_| self.apply(|data| data.work(1))),
            7 => self.apply(|data| {
                if data.store.revision() > data.store.compact_revision() {
                    data.compact(data.store.revision());
                }
            }),
            8 => self.delete_many(),
            9 => self.elect(member),
            10 | 11 => self.restart(member),
            12..=14 if self.has_clock_jumps => {
                let error = *[0, 0, 0, 40, -40, 3600, -3600, 30 * 86_400].choose(&mut self.rng).unwrap();
                self.machines[*[member, self.leader].choose(&mut self.rng).unwrap()].set_error(error);
            }
            15 => {
                let until = true_time().plus(self.rng.random_range(1..100) * 1_000_000);
                self.site.bucket().outage = Some((*FAULTS.choose(&mut self.rng).unwrap(), until));
            }
            16 => self.add_faults(),
            17 => {
                self.site.bucket().bytes_per_second =
                    *[None, None, Some(4000.0)].choose(&mut self.rng).unwrap()
            }
            18 => self.take_or_use_copy(),
            _ => {}
        }
        let seconds = self.rng.random_range(0..20);
        self.run(seconds * SECOND);
    }

    fn add_faults(&mut self) {
        let fault = |_| FAULTS.choose(&mut self.rng).copied().filter(|_| self.rng.random_ratio(1, 3));
        self.site.bucket().faults = (0..30).map(fault).collect();
    }

    fn start(&mut self, data: Vec<Data>) {
        let start = |(number, data): (usize, Data)| {
            self.site.start_on(&self.machines[number], number as u64 + 1, data)
        };
        self.members = data.into_iter().enumerate().map(start).collect();
        self.elect(self.leader);
    }

    fn elect(&mut self, leader: usize) {
        self.leader = leader;
        self.members.iter_mut().for_each(|member| member.elected(leader as u64 + 1));
        self.record();
    }

    fn apply(&mut self, change: impl Fn(&mut Data)) {
        self.members.iter_mut().for_each(|member| change(&mut member.data));
        self.record();
    }

    fn record(&mut self) {
        self.lines.last_mut().unwrap().push((true_time(), Arc::new(self.members[0].data.contents())));
    }

    fn run(&mut self, duration: Duration) {
        let end = true_time().plus(micros(duration));
        while true_time() < end {
            run(&mut self.members, SECOND, SECOND);
            let sessions = self.members.iter().filter_map(|member| member.shared.session());
            self.histories.extend(sessions.map(|session| (session.history, self.lines.len() - 1)));
        }
    }

    /// Ends the store's faults, and waits until the backup has everything.
    fn settle(&mut self) {
        let mut bucket = self.site.bucket();
        (bucket.outage, bucket.faults, bucket.bytes_per_second) = Default::default();
        drop(bucket);
        let index = self.members[0].data.store.applied().index;
        let is_settled = (0..100).any(|_| {
            self.run(SECOND);
            let health = self.members[self.leader].shared.health();
            health.is_healthy
                && health.is_writer
                && health.restorable.is_some_and(|point| point.index == index)
        });
        let leader = &self.members[self.leader].shared;
        assert!(is_settled, "no recovery at index {index}: {:?}, {:?}", leader.health(), leader.session());
    }

    fn delete_many(&mut self) {
        let keys = self.rng.random_range(12..24);
        (0..keys).for_each(|_| self.apply(|data| data.fill(1)));
        self.settle();
        self.apply(|data| data.work(1));
        let (_, before) = self.lines.last().unwrap().last().unwrap().clone();
        self.promised.push((self.members[self.leader].history(), before));
        self.apply(|data| data.entry(|store| delete_filled(store, keys)));
        self.add_faults();
        self.run(10 * SECOND);
        self.settle();
    }

    fn restart(&mut self, number: usize) {
        let mut member = self.members.remove(number);
        if self.rng.random() {
            let _ = member.shipper.finish();
        }
        if self.rng.random() {
            self.machines[number].reboot();
        }
        self.members
            .insert(number, self.site.start_on(&self.machines[number], number as u64 + 1, member.data));
        let leader = self.rng.random_range(0..3);
        self.elect(leader);
    }

    /// An old copy first runs without a backup.
    fn take_or_use_copy(&mut self) {
        let Some((mut copies, line)) = self.copy.take() else {
            let copies = self.members.iter_mut().map(|member| member.data.copy()).collect();
            self.copy = Some((copies, self.lines.last().unwrap().clone()));
            return;
        };
        self.apply(|data| data.put("abandoned", b"", 0));
        self.settle();
        self.lines.push(line);
        for _ in 0..self.rng.random_range(0..30) {
            copies.iter_mut().for_each(|data| data.put("wanted", b"", 0));
        }
        self.start(copies);
    }

    /// Returns the result of each random restore.
    fn check(mut self) -> Vec<Option<()>> {
        self.settle();
        let history = self.members[self.leader].history();
        let (newest, _) = self.site.restore(Some(&history), Target::Newest).unwrap();
        assert_eq!(newest.contents(), self.members[0].data.contents());
        for (history, before) in &self.promised {
            let (restored, _) = self.site.restore(Some(history), Target::Revision(before.revision)).unwrap();
            assert_eq!(restored.contents(), **before);
        }
        // The restore runs on a new machine, or on the last leader's after its clock is corrected.
        if self.rng.random() {
            self.machines[self.leader].set_error(0);
            self.site.machine = Arc::clone(&self.machines[self.leader]);
        }
        let mut results = Vec::new();
        for (history, line) in self.histories.clone() {
            self.add_faults();
            // A store that has never responded is given up early.
            self.site.bucket().faults.push_front(None);
            let (archive, line) = (self.site.archive(Some(&history)), &self.lines[line]);
            let revisions = archive.ranges().first().map_or(0, |range| range.from.revision);
            let states: Vec<_> = line.iter().filter(|(_, state)| state.revision >= revisions).collect();
            for _ in 0..8 {
                let (time, state) = states.choose(&mut self.rng).unwrap();
                let time = time.plus(self.rng.random_range(0..10_000_000));
                let targets = [Target::Revision(state.revision), Target::Time(time)];
                results.extend(targets.map(|target| self.check_restore(&archive, line, target)));
            }
        }
        results
    }

    fn check_restore(&self, archive: &Archive, line: &Line, target: Target) -> Option<()> {
        let mut data = Data::new();
        let restored =
            match archive.plan(target).and_then(|plan| plan.restore(&mut data.store, Compacted::AsSaved)) {
                Ok(restored) => restored,
                Err(error) => {
                    // A store that is too slow to read its clock leaves a change of machines unmeasured.
                    let clock_reasons =
                        if self.has_clock_jumps { &CLOCK_REASONS[..] } else { &CLOCK_REASONS[2..] };
                    let is_known =
                        REASONS.iter().chain(clock_reasons).any(|reason| error.to_string().contains(reason));
                    assert!(matches!(error, Error::NotCovered(_)) && is_known, "{error}");
                    return None;
                }
            };
        let (found, ends) =
            (data.contents(), line.iter().skip(1).map(|(time, _)| *time).chain([Time(i64::MAX)]));
        let mut candidates = line.iter().zip(ends).filter(|((from, state), until)| match target {
            Target::Time(time) => {
                from.minus(time) <= PRECISION_MICROS && time.minus(*until) <= PRECISION_MICROS
            }
            _ => target == Target::Revision(state.revision),
        });
        let is_equal = |state: &Contents| match restored.only_keys_after {
            Some(_) => (state.revision, &state.keys) == (found.revision, &found.keys),
            None => *state == found,
        };
        assert!(
            candidates.any(|((_, state), _)| is_equal(state)),
            "{target} gave revision {}",
            found.revision
        );
        Some(())
    }
}
