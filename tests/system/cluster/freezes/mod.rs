//! A member waits for no disk, peer, bucket or reader that a request does not need.
//!
//! A case freezes one such resource (`resources.rs`) under one or many writers (`writers.rs`). While it is frozen:
//!
//! 1. Every member responds to all probes (`probes.rs`).
//! 2. Writes go on if they do not need the resource. Where they stop, `/readyz` fails and gives the cause.
//! 3. The probes get their responses again, now that queues are full and timeouts have expired.
//!
//! After the thaw all writers go on, and the members stop in order.

mod probes;
mod resources;
mod writers;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_tests::{Member, eventually};
use mutants::FreezeFault;
use test_support::Signal;
use tokio::time::timeout;

use self::resources::{Effect, Resource, Setup};
use self::writers::Writers;

/// Nothing thaws meanwhile, so any response within it shows that the request does not wait for the resource.
const GENEROUS_TIMEOUT: Duration = Duration::from_secs(20);

const MANY: usize = 8;

#[derive(Clone, Copy, Debug)]
struct Case {
    resource: Resource,
    writers: usize,
    cores: usize,
    fault: Option<FreezeFault>,
}

impl Case {
    fn new(resource: Resource, writers: usize, cores: usize) -> Case {
        Case { resource, writers, cores, fault: None }
    }

    fn all() -> impl Iterator<Item = Case> {
        let loads = [(1, 2), (1, 16), (MANY, 2), (MANY, 16)];
        Resource::all()
            .flat_map(move |resource| loads.map(|(writers, cores)| Case::new(resource, writers, cores)))
    }

    /// Returns the probes that have failed, or have taken longer than `limit`. `None` if this machine cannot run it.
    async fn run(self, limit: Duration) -> Result<Option<Vec<String>>> {
        println!("{self:?}");
        let Some(mut setup) = Setup::start(self).await? else { return Ok(None) };
        let revision = setup.cluster.put(probes::KEY, probes::VALUE).await?;
        setup.cluster.converged().await?;
        let mut writers = Writers::connect(&setup.cluster[setup.writes_at], self.writers).await?;
        if self.writers == 1 && setup.cluster.len() == 1 {
            writers.warm_up_until_inline(&setup.cluster[0]).await?;
        }

        setup.freeze()?;
        writers.start();
        setup.wait_until_reached().await?;
        let failures = probes::run(&setup, &writers, revision, limit).await;
        if !failures.is_empty() {
            return Ok(Some(failures));
        }
        check_writes(&setup, &writers, self.resource.effect()).await?;
        let failures = probes::run(&setup, &writers, revision, limit).await;

        setup.thaw()?;
        writers.wait_for_progress().await?;
        drop(writers);
        setup.cluster.converged().await?;
        stop(&mut setup.cluster[0]).await?;
        setup.close();
        Ok(Some(failures))
    }

    async fn check(self, limit: Duration) -> Result<()> {
        let failures = self.run(limit).await.with_context(|| format!("{self:?}"))?.unwrap_or_default();
        ensure!(failures.is_empty(), "{self:?}: {failures:#?}");
        Ok(())
    }
}

async fn check_writes(setup: &Setup, writers: &Writers, effect: Effect) -> Result<()> {
    match effect {
        Effect::None => writers.wait_for_progress().await,
        Effect::StopsWrites(cause) => {
            let reason =
                eventually("/readyz fails", async || unready_reason(&setup.cluster[0]).await).await?;
            ensure!(reason.contains(cause), "/readyz gives another cause: {reason}");
            Ok(())
        }
        Effect::MayStopWrites => {
            for member in setup.cluster.iter() {
                let what = format!("{} writes, or its /readyz fails", member.name());
                eventually(&what, async || {
                    if let Ok(Ok(_)) = timeout(Duration::from_secs(1), member.client().put("other", "")).await
                    {
                        return Ok(());
                    }
                    unready_reason(member).await.map(drop)
                })
                .await?;
            }
            Ok(())
        }
    }
}

/// Fails if the member is ready.
async fn unready_reason(member: &Member) -> Result<String> {
    let response = probes::get(member.endpoint(), "/readyz").await?;
    let reason = response.body.lines().find_map(|line| line.strip_prefix("[-]linearizable_read failed: "));
    let reason = reason.filter(|_| response.status == 503).with_context(|| format!("{response:?}"))?;
    println!("{} is not ready: {reason}", member.name());
    Ok(reason.to_owned())
}

async fn stop(member: &mut Member) -> Result<()> {
    let status = member.terminate().await?;
    let signal = std::os::unix::process::ExitStatusExt::signal(&status);
    ensure!(signal == Some(Signal::TERM.as_raw()), "it has ended with {status}");
    Ok(())
}

#[tokio::test]
async fn a_frozen_disk_blocks_no_probe_beside_a_single_writer() -> Result<()> {
    Case::new(Resource::WholeDisk, 1, 2).check(GENEROUS_TIMEOUT).await
}

#[tokio::test]
async fn a_frozen_log_blocks_no_probe() -> Result<()> {
    Case::new(Resource::LogDisk, MANY, 16).check(GENEROUS_TIMEOUT).await
}

#[tokio::test]
async fn a_frozen_database_blocks_no_probe() -> Result<()> {
    Case::new(Resource::DatabaseDisk, 1, 16).check(GENEROUS_TIMEOUT).await
}

#[tokio::test]
async fn a_frozen_link_blocks_no_probe() -> Result<()> {
    Case::new(Resource::Link { from: 1, to: 0 }, 1, 2).check(GENEROUS_TIMEOUT).await
}

#[tokio::test]
async fn a_frozen_bucket_blocks_no_request() -> Result<()> {
    Case::new(Resource::BackupBucket, 1, 16).check(GENEROUS_TIMEOUT).await
}

#[tokio::test]
async fn an_unread_output_blocks_no_request() -> Result<()> {
    Case::new(Resource::AuditReader, MANY, 2).check(GENEROUS_TIMEOUT).await?;
    Case::new(Resource::Stderr, 1, 16).check(GENEROUS_TIMEOUT).await
}

#[tokio::test]
async fn planted_faults_are_found() -> Result<()> {
    /// A write that finds the member busy does not run inline, and then no thread is replaced.
    const ATTEMPTS: usize = 5;
    for (fault, resource, probe) in [
        (FreezeFault::ForgetsListeners, Resource::LogDisk, "/metrics at the metrics port"),
        (FreezeFault::KeepsOldRegistration, Resource::LogDisk, "a read on a writer's connection"),
        (FreezeFault::LogsOnCallersThread, Resource::Stderr, "/livez?exclude=unknown"),
        (FreezeFault::LivezNeedsQuorum, Resource::AllLinks, "/livez"),
    ] {
        let case = Case { fault: Some(fault), ..Case::new(resource, 1, 2) };
        let mut is_missed = true;
        for _ in 0..ATTEMPTS {
            let failures = case.run(Duration::from_secs(2)).await?;
            println!("{failures:#?}");
            is_missed = failures.is_some_and(|failures| !failures.iter().any(|one| one.contains(probe)));
            if !is_missed {
                break;
            }
        }
        ensure!(!is_missed, "{fault:?} was not found");
    }
    Ok(())
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "long: run by .ci/run full"]
    async fn no_frozen_resource_blocks_a_probe_under_any_load() -> Result<()> {
        for case in Case::all() {
            case.check(GENEROUS_TIMEOUT).await?;
        }
        Ok(())
    }
}

mod timed {
    use super::*;

    #[tokio::test]
    #[ignore = "timed: run by .ci/run timed"]
    async fn every_probe_takes_less_than_a_second() -> Result<()> {
        for case in Case::all() {
            case.check(Duration::from_secs(1)).await?;
        }
        Ok(())
    }
}
