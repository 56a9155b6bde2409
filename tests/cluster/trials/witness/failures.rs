//! The time without a write after one member or the link fails, and the requests that fail at the member that carries on.
//!
//! That time is the longest interval between two acknowledgments, from the last one before the failure. The clients go
//! on until the other member has returned and caught up, so their errors include those of the return. The
//! clients of the member that does not carry on are not checked.

use std::time::{Duration, Instant};

use anyhow::Context;
use cluster_tests::eventually;
use tests::SeededRng;
use tokio::time::sleep;

use super::Site;
use crate::clients::Clients;
use crate::traffic::TTL;

/// Far more than can be in flight at the failure.
const WRITES: usize = 50;
/// The first failure of each kind lasts this much longer, so that it outlasts a lease and the peers' connections.
const LONG_OUTAGE: Duration = Duration::from_secs(TTL.unsigned_abs() + 2);
/// Longer than a request may take.
const STALL: Duration = Duration::from_secs(8);

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Failure {
    KillLeader,
    KillFollower,
    FreezeLeader,
    FreezeFollower,
    CutLink,
    IsolateLeader,
    StallLeader,
    StallFollower,
}

impl Failure {
    /// The longest time without a write. For a stalled disk, the only goal is that no request fails.
    fn goal(self) -> Option<Duration> {
        match self {
            Self::KillLeader | Self::KillFollower => Some(Duration::from_millis(200)),
            Self::StallLeader | Self::StallFollower => None,
            _ => Some(Duration::from_millis(1300)),
        }
    }
}

/// The result of one failure.
struct Outage {
    gap: Duration,
    gap_at_return: Duration,
    errors: usize,
}

/// Prints the results, and returns whether they meet the goals.
pub(super) async fn measure(
    site: &mut Site,
    failure: Failure,
    count: u32,
    rng: &mut SeededRng,
) -> anyhow::Result<bool> {
    let (mut outages, before) = (Vec::new(), site.hub.generation().await?);
    for number in 0..count {
        let extension = if number == 0 { LONG_OUTAGE } else { Duration::ZERO };
        outages.push(fail_once(site, failure, extension, rng).await.with_context(|| format!("{failure:?}"))?);
    }
    outages.sort_by_key(|outage| outage.gap);
    let [shortest, p50, longest] = [0, outages.len() / 2, outages.len() - 1].map(|n| outages[n].gap);
    let at_return = outages.iter().map(|outage| outage.gap_at_return).max().unwrap_or_default();
    let errors: usize = outages.iter().map(|outage| outage.errors).sum();
    let goal = failure.goal().map(|goal| format!(" (goal {goal:?})")).unwrap_or_default();
    let [from, median, to] = [shortest, p50, longest].map(|gap| gap.as_millis());
    println!(
        "{failure:?}, {count} times: no write for {from} to {to} ms, p50 {median} ms{goal}; \
         at the return for up to {at_return:.0?}; {errors} failed requests (goal 0); {} writes to the witness",
        site.hub.generation().await? - before
    );
    Ok(failure.goal().is_none_or(|goal| longest <= goal) && errors == 0)
}

async fn fail_once(
    site: &mut Site,
    failure: Failure,
    extension: Duration,
    rng: &mut SeededRng,
) -> anyhow::Result<Outage> {
    let Site { cluster, hub, layers } = site;
    let leader = cluster.leader().await?;
    let victim = match failure {
        Failure::KillLeader | Failure::FreezeLeader | Failure::IsolateLeader | Failure::StallLeader => leader,
        _ => 1 - leader,
    };
    let mut candidates = vec![Clients::start(&cluster[1 - victim]).await?];
    if failure == Failure::CutLink {
        candidates.push(Clients::start(&cluster[victim]).await?);
    }
    first_to_write(&candidates).await?;
    // The failure comes at any point between two heartbeats.
    sleep(Duration::from_millis(rng.between(100, 300).unsigned_abs())).await;
    let before: Vec<_> = candidates.iter().map(Clients::writes).collect();
    match failure {
        Failure::KillLeader | Failure::KillFollower => cluster[victim].kill()?,
        Failure::FreezeLeader | Failure::FreezeFollower => cluster[victim].pause()?,
        Failure::CutLink => {
            [(0, 1), (1, 0)].into_iter().for_each(|(from, to)| cluster.network().cut(from, to))
        }
        Failure::IsolateLeader => cluster.network().isolate(&[victim]),
        Failure::StallLeader | Failure::StallFollower => layers.stall(&cluster[victim].dir(), Some(STALL))?,
    }
    let survivor = first_to_write(&candidates).await?;
    let (clients, last_before) = (candidates.swap_remove(survivor), before[survivor].saturating_sub(1));
    drop(candidates);
    sleep(extension).await;
    let last_alone = clients.writes() - 1;
    match failure {
        Failure::KillLeader | Failure::KillFollower => cluster[victim].start()?,
        Failure::FreezeLeader | Failure::FreezeFollower => cluster[victim].resume()?,
        Failure::CutLink | Failure::IsolateLeader => cluster.network().heal(),
        Failure::StallLeader | Failure::StallFollower => layers.stall(&cluster[victim].dir(), None)?,
    }
    hub.wait_until_together(cluster).await?;
    let observed = clients.finish().await?;
    observed.errors.iter().take(3).for_each(|error| println!("{failure:?}: {error}"));
    Ok(Outage {
        gap: longest_interval(&observed.writes[last_before..=last_alone]),
        gap_at_return: longest_interval(&observed.writes[last_alone..]),
        errors: observed.errors.len(),
    })
}

/// Waits until the clients of one member have made [`WRITES`] more writes, and returns their position.
async fn first_to_write(candidates: &[Clients]) -> anyhow::Result<usize> {
    let before: Vec<_> = candidates.iter().map(Clients::writes).collect();
    eventually("a member acknowledges writes", async || {
        let mut counts = candidates.iter().zip(&before);
        counts.position(|(clients, before)| clients.writes() >= before + WRITES).context("none does")
    })
    .await
}

fn longest_interval(times: &[Instant]) -> Duration {
    times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
}
