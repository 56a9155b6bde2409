//! Flips bits in the database of a running member, in pages that it has read.
//!
//! The member may stop and recover from its peers. Its reads may be wrong until its verifications have expired. The oracle
//! checks all else as usual: its later reads, its hashes, the snapshots that it sends, and its state afterward.

use base::mutants::EngineFault;
use engine::VERIFICATION_LIFETIME;
use harness::test_size::sized;
use rand::RngExt as _;
use rand_chacha::ChaCha8Rng;

use super::database::DATABASE;
use super::host::Host;
use super::plan::{Case, FIRST_LIVE_CORRUPTION_SEED, Millis};
use super::planted_faults::{assert_passes_without_the_fault, find};
use super::world::{Event, World};
use super::{command, run, seed_count};

const PAGE_BYTES: usize = 4096;
/// The random bytes that are tried, to find one in a page that is in use.
const ATTEMPTS: usize = 2000;

#[derive(Clone, Copy)]
pub(super) struct Flipped {
    since: Millis,
    /// Maintenance has run after the lifetime of every verification from before the flip.
    has_expired: bool,
}

impl Flipped {
    pub(super) fn ticked(&mut self, now: Millis) {
        self.has_expired |= u128::from(now - self.since) >= VERIFICATION_LIFETIME.as_millis();
    }
}

impl Host {
    pub(super) fn may_read_wrongly(&self) -> bool {
        self.disk.faults().flipped.is_some_and(|flipped| !flipped.has_expired)
    }
}

impl World {
    pub(super) fn flip_live_bit(&mut self, member: u64, lasts: Millis, rng: &mut ChaCha8Rng) {
        let (since, disk) = (self.now, self.host(member).disk.clone());
        let view = self.process(member).stepper.state().view();
        let bytes = disk.fake.bytes(DATABASE);
        let is_in_use = |offset: &usize| {
            disk.fake.flip_bits(DATABASE, *offset, 1);
            let scrubbed = view.scrub_slice(&mut Default::default(), usize::MAX);
            disk.fake.flip_bits(DATABASE, *offset, 1);
            scrubbed.is_err()
        };
        let mask = 1 << rng.random_range(0..8);
        let offsets = (0..ATTEMPTS).map(|_| rng.random_range(0..bytes.len()));
        let Some(offset) =
            offsets.filter(|offset| *offset >= 2 * PAGE_BYTES && bytes[*offset] != 0).find(is_in_use)
        else {
            return;
        };
        assert_eq!(view.audit().unwrap(), [""; 0], "the store of member {member}");
        disk.fake.flip_bits(DATABASE, offset, mask);
        disk.faults().flipped = Some(Flipped { since, has_expired: false });
        self.after(lasts, Event::EndCorruption(member, since));
        self.count("fault LiveBitFlip");
    }

    /// Restarts a member that has not met its corrupt page. If the page is still in use, the start finds it.
    pub(super) fn end_corruption(&mut self, member: u64, since: Millis) {
        let Some(disk) = self.hosts.get(&member).map(|host| host.disk.clone()) else { return };
        if disk.faults().flipped.is_some_and(|flipped| flipped.since == since) {
            self.count("corruption not met");
            self.crash(member, 0);
        }
    }
}

fn cases(offset: u64) -> impl Iterator<Item = Case> {
    // A cluster of one member has no peer to recover from.
    let seeds = (FIRST_LIVE_CORRUPTION_SEED + offset..).filter(|seed| seed % 5 != 1);
    seeds.map(|seed| Case::of(seed, None))
}

#[test]
fn a_flipped_bit_does_not_spread() {
    let (count, mut flips) = (seed_count(sized(1, 4)), 0);
    for case in cases(harness::test_size::seed(0)).take(count as usize) {
        let world = run(case).unwrap_or_else(|why| panic!("{}\nfails {why}", command(case)));
        println!("case {case}: {:?}", world.counts);
        flips += world.counts.get("fault LiveBitFlip").copied().unwrap_or(0);
    }
    assert!(flips >= 5 * count, "{flips} bits were flipped");
}

#[test]
fn a_bit_that_spreads_is_found() {
    let (fault, seeds) = (EngineFault::CopyUnverified, cases(0).take(20).map(|case| case.seed));
    let found =
        find(fault, || base::mutants::plant_fault(Some(fault.into())), FIRST_LIVE_CORRUPTION_SEED, seeds);
    assert_passes_without_the_fault(found.expect("the fault is found"));
}
