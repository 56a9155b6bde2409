//! The two ways in which the replica becomes the only voter: a planned move, and forcing.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use api::etcdserverpb::LeaseGrantRequest;
use harness::test_support::{TestCommand, eventually, until};

use super::Sites;
use super::events::{Events, LAST_KEY};
use crate::clients::Clients;

const MAX_PAUSE: Duration = Duration::from_secs(1);
/// Three election timeouts.
const MAX_DETECTION: Duration = Duration::from_secs(3);
const MAX_FORCING: Duration = Duration::from_secs(5);
const WRITES_BETWEEN_STEPS: usize = 30;

/// The replica's clients write, read, renew a lease and watch throughout, without a retry.
pub(super) async fn planned(sites: &mut Sites<'_>) -> anyhow::Result<bool> {
    let (events, clients) = (Events::watch(sites.replica()).await?, Clients::start(sites.replica()).await?);
    let wait_for_writes = async || {
        let goal = clients.writes() + WRITES_BETWEEN_STEPS;
        until("the clients write", async || Ok(clients.writes() >= goal)).await
    };
    let (cluster, far) = (&mut sites.cluster, sites.far);
    wait_for_writes().await?;
    cluster.promote(far).await?;
    wait_for_writes().await?;
    cluster.move_leader(far).await?;
    for voter in 0..far {
        wait_for_writes().await?;
        cluster.remove(voter).await?;
        cluster[voter].kill()?;
    }
    wait_for_writes().await?;
    let observed = clients.finish().await?;
    cluster.put(LAST_KEY, "").await?;
    let (revisions, writes) = (events.arrivals().await?.len() - 1, observed.writes.len());
    let pause = observed.writes.windows(2).map(|pair| pair[1] - pair[0]).max().context("no writes")?;
    println!(
        "Move: writes pause for {pause:.0?} (goal {MAX_PAUSE:?}); {writes} writes, {revisions} consecutive revisions \
         on one watch; failed requests and renewals: {:?}",
        observed.errors
    );
    Ok(pause <= MAX_PAUSE && observed.errors.is_empty() && revisions == writes)
}

/// The voters acknowledge a write that the replica lacks, and then drop all packets, which is the slowest case.
pub(super) async fn forced(sites: &Sites<'_>) -> anyhow::Result<bool> {
    sites.load(sites.options.seconds).await?;
    let client = sites.replica().client();
    let lease = client.lease().lease_grant(LeaseGrantRequest { ttl: 1000, id: 0 }).await?.into_inner().id;
    client.put("probe", "kept").await?;
    sites.cluster.network().isolate(&[sites.far]);
    let lost_at = Instant::now();
    let lost = sites.cluster.put("probe", "lost").await?;
    until("the replica has no leader", async || Ok(client.status().await?.leader == 0)).await?;
    let (detection, began) = (lost_at.elapsed(), Instant::now());

    let mut command = Command::for_test(sites.options.graven.with_file_name("gravenutl"));
    command.args(["force", "--data-dir"]).arg(sites.replica().data_dir());
    let output = tokio::task::spawn_blocking(move || command.output()).await?.context("gravenutl")?;
    ensure!(output.status.success(), "{output:?}");
    let revision = eventually("the replica serves", async || Ok(client.put("new", "value").await?)).await?;
    let forcing = began.elapsed();
    println!(
        "Force: the loss shows after {detection:.1?} (goal {MAX_DETECTION:?}); a put succeeds {forcing:.1?} after the \
         command begins (goal {MAX_FORCING:?}); revision {revision} follows the lost {lost}"
    );
    ensure!(revision > lost, "VIOLATION: a revision is reused");
    ensure!(
        client.get("probe").await?.as_deref() == Some("kept"),
        "VIOLATION: its last write is not current"
    );
    ensure!(client.keep_alive(lease).await? > 0, "VIOLATION: a lease has ended");
    Ok(detection <= MAX_DETECTION && forcing <= MAX_FORCING)
}
