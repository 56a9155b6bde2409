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
use base::mutants::FreezeFault;
use cluster_tests::{Member, eventually};
use harness::test_support::Signal;
use tokio::time::timeout;

use self::resources::{BUCKETS_AND_OUTPUTS, Effect, LINKS, Resource, SOLE_DISKS, Setup};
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

    /// Returns the probes that have failed, or have taken longer than `limit`. `None` if this machine cannot run it.
    async fn run(self, limit: Duration) -> Result<Option<Vec<String>>> {
        println!("{self:?}");
        let Some(mut setup) = Setup::start(self).await? else { return Ok(None) };
        let revision = setup.cluster.put(probes::KEY, probes::VALUE).await?;
        setup.cluster.converged().await?;
        let mut writers = Writers::connect(&setup.cluster[setup.writes_at], self.writers).await?;
        if self.writers == 1 && setup.cluster.len() == 1 {
            // On a busy machine a thread is replaced before the freeze, and a planted fault then blocks this request.
            if self.fault.is_none() {
                writers.wait_for_inline_put(&setup.cluster[0]).await?;
            }
            writers.warm_up().await;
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

async fn check_under_each_load(resources: &[Resource], limit: Duration) -> Result<()> {
    for (writers, cores) in [(1, 2), (MANY, 16), (1, 16), (MANY, 2)] {
        for resource in resources {
            Case::new(*resource, writers, cores).check(limit).await?;
        }
    }
    Ok(())
}

async fn check_writes(setup: &Setup, writers: &Writers, effect: Effect) -> Result<()> {
    match effect {
        Effect::None => writers.wait_for_progress().await,
        Effect::StopsWrites(cause) => {
            let _filling = writers::fill_memory(setup.cluster[0].client());
            let reason =
                eventually("/readyz fails", async || unready_reason(&setup.cluster[0]).await).await?;
            ensure!(reason.contains(cause), "/readyz gives another cause: {reason}");
            Ok(())
        }
        Effect::MayStopWrites => {
            for member in setup.cluster.iter() {
                let what = format!("{} writes, or its /readyz gives a cause", member.name());
                eventually(&what, async || {
                    if let Ok(Ok(_)) = timeout(Duration::from_secs(1), member.client().put("other", "")).await
                    {
                        return Ok(());
                    }
                    let reason = unready_reason(member).await?;
                    ensure!(["leader", "log"].iter().any(|cause| reason.contains(cause)), "{reason}");
                    Ok(())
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
async fn an_unread_output_blocks_no_start() -> Result<()> {
    Case::new(Resource::StderrAtStart, MANY, 2).check(GENEROUS_TIMEOUT).await?;
    Case::new(Resource::Journal, 1, 16).check(GENEROUS_TIMEOUT).await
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
        // Only the first loop has the listeners, and with one core it also has the writer.
        let cores = if fault == FreezeFault::ForgetsListeners { 1 } else { 2 };
        let case = Case { fault: Some(fault), ..Case::new(resource, 1, cores) };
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
    #[ignore = "long: run by .ci/run long"]
    async fn no_disk_of_a_sole_member_blocks_a_probe() -> Result<()> {
        check_under_each_load(&SOLE_DISKS, GENEROUS_TIMEOUT).await
    }

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn no_disk_of_a_leader_blocks_a_probe() -> Result<()> {
        check_under_each_load(&[Resource::LeadersDisk], GENEROUS_TIMEOUT).await
    }

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn no_link_blocks_a_probe() -> Result<()> {
        check_under_each_load(&LINKS, GENEROUS_TIMEOUT).await
    }

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn no_partition_blocks_a_probe() -> Result<()> {
        check_under_each_load(&[Resource::AllLinks], GENEROUS_TIMEOUT).await
    }

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn no_bucket_or_output_blocks_a_request() -> Result<()> {
        check_under_each_load(&BUCKETS_AND_OUTPUTS, GENEROUS_TIMEOUT).await
    }
}

mod timed {
    use super::*;
    use crate::page_cache::evict_all;

    #[tokio::test]
    #[ignore = "timed: run by .ci/run timed"]
    async fn reads_of_uncached_pages_block_no_probe() -> Result<()> {
        for cores in [2, 16] {
            let case = Case::new(Resource::DatabaseDisk, 1, cores);
            let Some(mut setup) = Setup::start(case).await? else { return Ok(()) };
            let revision = setup.cluster.put(probes::KEY, probes::VALUE).await?;
            stop(&mut setup.cluster[0]).await?;
            let logged = setup.cluster[0].log().len();
            setup.cluster.start().await?;
            let member = &setup.cluster[0];
            // The warm-up, scrubbing and the first checkpoint read pages.
            for line in ["into the page cache", "verified everything stored", "saved snapshot to disk"] {
                harness::test_support::wait_until(line, || member.log()[logged..].contains(line));
            }
            // A page counts as cached until its verification expires.
            tokio::time::sleep(2 * engine::VERIFICATION_LIFETIME).await;
            let data_dir = member.flag("--data-dir").context("no data directory")?;
            evict_all(member.pid().context("no process")?, data_dir.as_ref());

            setup.freeze_reads()?;
            let mut requests = probes::start_key_requests(member, revision);
            setup.wait_until_reached().await?;
            for _ in 0..2 {
                let failures = probes::run_without_keys(&setup, Duration::from_secs(1)).await;
                ensure!(failures.is_empty(), "{case:?}: {failures:#?}");
            }
            ensure!(requests.try_join_next().is_none(), "a request has not needed the disk");
            setup.thaw()?;
            requests.join_all().await.into_iter().collect::<Result<()>>()?;
            setup.close();
        }
        Ok(())
    }

    #[tokio::test]
    #[ignore = "timed: run by .ci/run timed"]
    async fn a_stop_waits_for_the_queued_lines() -> Result<()> {
        let setup = Setup::start(Case::new(Resource::StderrAtStart, 1, 2)).await?.context("no pipe")?;
        setup.cluster[0].signal(Signal::TERM)?;
        setup.cluster[0].logs("closed etcd server").await?;
        let text = setup.read_pipe()?;
        ensure!(
            text.contains("starting an etcd server") && text.contains("closed etcd server"),
            "{}",
            text.trim()
        );
        Ok(())
    }

    #[tokio::test]
    #[ignore = "timed: run by .ci/run timed"]
    async fn a_stop_warns_of_audit_lines_that_nobody_reads() -> Result<()> {
        let mut setup = Setup::start(Case::new(Resource::AuditReader, 1, 2)).await?.context("no pipe")?;
        setup.freeze()?;
        stop(&mut setup.cluster[0]).await?;
        ensure!(setup.cluster[0].log().contains("the audit log did not accept its last lines"));
        Ok(())
    }

    #[tokio::test]
    #[ignore = "timed: run by .ci/run timed"]
    async fn every_probe_takes_less_than_a_second() -> Result<()> {
        let others = [Resource::LeadersDisk, Resource::AllLinks];
        let all = [&SOLE_DISKS[..], &LINKS, &BUCKETS_AND_OUTPUTS, &others].concat();
        check_under_each_load(&all, Duration::from_secs(1)).await
    }
}
