//! Seeded histories in which the disks of all members are restored, one of them from a later moment.
//!
//! Two clusters are equal up to the earlier moment, because a scenario does the same in every run. Each then has its
//! own writes and elections, and a member of the second gets its disk from the first.

use std::sync::mpsc::channel;

use harness::test_size::sized;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use replication::ReadGate;

use super::Result;
use crate::simulation::plan::ELECTION;
use crate::simulation::scenario::{Scenario, seeded_cluster};

const SEEDS: u64 = 8;

fn at_the_earlier_moment() -> Result<Scenario> {
    // The seeds of this test decide only what follows this moment.
    let mut cluster = seeded_cluster(0, 3, |settings| settings.catch_up_entries = 5000);
    cluster.put(1, "key", "early")?;
    Ok(cluster)
}

/// Makes a few writes, after an election if `elects`.
fn advance(cluster: &mut Scenario, elects: bool, value: &str, rng: &mut ChaCha8Rng) -> Result {
    if elects {
        let running = cluster.world.running();
        cluster.restart(&running);
        cluster.run_until_idle();
    }
    (0..rng.random_range(1..6)).try_for_each(|_| cluster.put(cluster.leader(), "key", value).map(drop))
}

fn restore_from_different_moments(seed: u64) -> Result {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let (mut lost, mut restored) = (at_the_earlier_moment()?, at_the_earlier_moment()?);
    let late = rng.random_range(1..=3);
    // Its term is below, equal to or above that of the others.
    let (elections, writes_first) = (seed % 4, seed % 8 < 4);
    if writes_first || elections == 0 {
        advance(&mut lost, false, "lost", &mut rng)?;
    }
    (0..elections).try_for_each(|_| advance(&mut lost, true, "lost", &mut rng))?;
    lost.run_until_idle();

    restored.kill(late);
    // Request IDs contain the time.
    restored.run_for(lost.world.now - restored.world.now);
    for _ in 0..rng.random_range(1..=2) {
        advance(&mut restored, true, "new", &mut rng)?;
    }
    let term = restored.status(restored.leader()).term();
    restored.replace_disk(late, lost.copy_disk(late));
    let host = restored.world.host(late);
    host.missing_index = Some(u64::MAX);
    host.divergence_stops = Some(0);
    host.busy_until = 0;

    let (sender, reads) = channel();
    restored.run_until("a stop, and a refused start", |cluster| {
        let host = cluster.world.host(late);
        if let Some(ReadGate::Wait(read)) =
            host.process.as_ref().map(|process| process.stepper.reads.read_index())
        {
            let sender = sender.clone();
            read.then(move |index| _ = sender.send(index));
        }
        host.divergence_stops > Some(1)
    });
    assert_eq!(reads.try_iter().flatten().count(), 0, "it has served a linearizable read");
    restored.run_for(3 * ELECTION);
    assert_eq!(restored.status(restored.leader()).term(), term, "it has caused an election");
    assert_eq!(restored.get(restored.leader(), "key")?.as_deref(), Some("new"));
    Ok(())
}

#[test]
fn the_member_with_the_later_disk_stops_and_the_others_serve() -> Result {
    for seed in harness::test_size::seeds(0..sized(2, SEEDS)) {
        println!("seed {seed}");
        restore_from_different_moments(seed)?;
    }
    Ok(())
}
