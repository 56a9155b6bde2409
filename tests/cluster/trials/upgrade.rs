//! Upgrades a cluster from one version of Graven to another, member by member, while its clients keep working.

use anyhow::{bail, ensure};
use cluster_tests::{Cluster, Member, eventually};
use tests::SeededRng;

use crate::program::{Members, Program, REPAIRED, close_checked};
use crate::traffic::Traffic;

/// More than in other trials, so that a quick restart needs no snapshot, which would replace the old version's data.
const CATCH_UP_ENTRIES: u64 = 1000;
/// On a busy machine an election can end a leader's term at any time.
const LEAD_ATTEMPTS: usize = 5;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The Graven binary at the beginning
    old: Program,
    /// The Graven binary at the end
    new: Program,
    /// Offered calls per second
    #[arg(long, default_value_t = 500)]
    rate: u32,
}

pub(crate) async fn run(options: &Options, rng: &mut SeededRng) -> anyhow::Result<()> {
    let Options { old, new, rate } = options;
    ensure!(old.is_graven() && new.is_graven(), "both binaries must be Graven; for etcd, use `migration`");
    let mut cluster = Members::of(old).prepare()?;
    let flag = format!("--snapshot-catchup-entries={CATCH_UP_ENTRIES}");
    cluster.iter_mut().for_each(|member| member.set_flag(&flag));
    cluster.start().await?;
    let traffic = Traffic::start(&cluster, &[old.clone(), new.clone()], rng, *rate);
    let mut order = cluster.up();
    order.sort_by_cached_key(|_| rng.next_u64());
    let killed = *rng.pick(&order);
    for (step, &n) in order.iter().enumerate() {
        traffic.wait_for_writes().await?;
        if rng.one_in(2) {
            cluster.move_leader(n).await?;
        }
        upgrade(&mut cluster, n, new, n == killed).await?;
        let (upgraded, remaining) = order.split_at(step + 1);
        if let Some(&next) = remaining.first() {
            lead(&cluster, &traffic, n).await?;
            lead(&cluster, &traffic, next).await?;
            // Only this member runs its version, so its snapshot comes from the other version.
            let alone = if upgraded.len() == 1 { n } else { next };
            catch_up_by_snapshot(&mut cluster, &traffic, alone).await?;
        }
    }
    if let Some(error) = traffic.finish_and_check(&cluster).await?.unexpected {
        bail!("a rolling restart of etcd does not give this error: {error}");
    }
    // A member that rejects its files gets the data from its peers, and clients notice nothing.
    for member in cluster.iter() {
        ensure!(!member.log().contains(REPAIRED), "{} has discarded its files as corrupt", member.name());
    }
    close_checked(cluster)
}

/// Stops a member and starts `new` with the same flags and directory.
async fn upgrade(cluster: &mut Cluster, n: usize, new: &Program, kill: bool) -> anyhow::Result<()> {
    let role = if cluster.leader().await? == n { "the leader" } else { "a follower" };
    let member = &mut cluster[n];
    ensure!(member.is_running(), "m{n} has ended by itself");
    println!("m{n}, {role}, is upgraded after {}", if kill { "kill -9" } else { "SIGTERM" });
    if kill {
        member.kill()?;
    } else {
        member.terminate().await?;
    }
    member.program.clone_from(&new.path);
    let before = installed_snapshots(member);
    rejoin(member).await?;
    let source = if installed_snapshots(member) > before { "a snapshot" } else { "the log" };
    println!("m{n} has caught up from {source}");
    Ok(())
}

/// Makes a member the leader, and waits until clients have written under it.
async fn lead(cluster: &Cluster, traffic: &Traffic, n: usize) -> anyhow::Result<()> {
    for _ in 0..LEAD_ATTEMPTS {
        cluster.move_leader(n).await?;
        let term = cluster[n].client().status().await?.raft_term;
        traffic.wait_for_writes().await?;
        if cluster.leader().await? == n && cluster[n].client().status().await?.raft_term == term {
            println!("m{n} ({}) has led", cluster[n].program.display());
            return Ok(());
        }
    }
    bail!("m{n} has lost the leadership {LEAD_ATTEMPTS} times")
}

/// Keeps a member down until the others no longer have the entries that it needs.
async fn catch_up_by_snapshot(cluster: &mut Cluster, traffic: &Traffic, n: usize) -> anyhow::Result<()> {
    ensure!(cluster[n].is_running(), "m{n} has ended by itself");
    cluster[n].terminate().await?;
    let other = cluster[cluster.leader().await?].client();
    let enough = other.status().await?.raft_index + 2 * CATCH_UP_ENTRIES;
    while other.status().await?.raft_index < enough {
        traffic.wait_for_writes().await?;
    }
    let before = installed_snapshots(&cluster[n]);
    rejoin(&mut cluster[n]).await?;
    eventually(&format!("m{n} installs a snapshot"), async || {
        ensure!(installed_snapshots(&cluster[n]) > before, "it has logged none");
        Ok(())
    })
    .await?;
    println!("m{n} ({}) has installed a snapshot of the other version", cluster[n].program.display());
    Ok(())
}

/// Starts a member and waits until it has caught up.
async fn rejoin(member: &mut Member) -> anyhow::Result<()> {
    member.start()?;
    member.ready().await?;
    let client = member.client();
    let what = format!("{} serves a linearizable read", member.name());
    eventually(&what, async || Ok(client.get("nothing").await?)).await?;
    Ok(())
}

fn installed_snapshots(member: &Member) -> usize {
    member.log().matches("installed snapshot").count()
}
