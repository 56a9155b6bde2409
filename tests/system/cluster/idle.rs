//! What an idle member costs: threads, wake-ups and writes.

mod timed {
    use std::collections::BTreeMap;
    use std::fs;
    use std::path::{Path, PathBuf};
    use std::time::{Duration, Instant, SystemTime};

    use anyhow::{Context, Result, ensure};
    use api::etcdserverpb::{LeaseGrantRequest, LeaseTimeToLiveRequest};
    use cluster_tests::{Member, Plan, eventually};

    use crate::cluster::thread_limits::REQUIRED_THREADS;

    /// The longest interval of an idle member's polls. A measurement is repeated until the member has become idle.
    const WINDOW: Duration = Duration::from_secs(10);

    /// The name and the wake-ups of each thread, by its id. Preemptions depend on the other programs of the machine.
    fn threads(member: &Member) -> Result<BTreeMap<PathBuf, (String, u64)>> {
        let read = |task: std::io::Result<fs::DirEntry>| -> Result<_> {
            let path = task?.path();
            let status = fs::read_to_string(path.join("status"))?;
            let switches = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"));
            let switches = switches.context("no count of context switches")?.trim().parse()?;
            let name = fs::read_to_string(path.join("comm"))?.trim().to_owned();
            Ok((path, (name, switches)))
        };
        fs::read_dir(format!("/proc/{}/task", member.pid().expect("it runs")))?.map(read).collect()
    }

    fn last_write(path: &Path) -> Result<SystemTime> {
        let own = fs::metadata(path)?.modified()?;
        if !path.is_dir() {
            return Ok(own);
        }
        fs::read_dir(path)?.try_fold(own, |last, entry| Ok(last.max(last_write(&entry?.path())?)))
    }

    async fn measure(member: &Member, max_threads: usize, max_wake_ups: f64) -> Result<()> {
        let (written, before, started) = (last_write(&member.data_dir())?, threads(member)?, Instant::now());
        tokio::time::sleep(WINDOW).await;
        let after = threads(member)?;
        ensure!(before.keys().eq(after.keys()), "threads have started or ended: {before:?}, then {after:?}");
        let switches: Vec<_> =
            after.iter().map(|(id, (name, count))| (name.as_str(), count - before[id].1)).collect();
        let rate =
            switches.iter().map(|(_, count)| count).sum::<u64>() as f64 / started.elapsed().as_secs_f64();
        // The kernel keeps a worker of its own for a thread that has used io_uring.
        let started = switches.iter().filter(|(name, _)| !name.starts_with("iou-wrk")).count();
        ensure!(started <= max_threads && rate <= max_wake_ups, "in {WINDOW:?}: {switches:?}");
        ensure!(last_write(&member.data_dir())? == written, "it has written to its directory");
        Ok(())
    }

    #[tokio::test]
    #[ignore = "timed: run by .ci/run timed"]
    async fn an_idle_sole_member_sleeps_and_wakes_for_a_short_lease() -> Result<()> {
        let cluster = Plan::of(1).real_timers().flags(&["--loops=16"]).start().await?;
        let client = cluster[0].client();
        client.put("key", "value").await?;
        client.lease().lease_grant(LeaseGrantRequest { id: 0, ttl: 86_400 }).await?;
        // With `--loops`, the client's connection may keep a loop of its own.
        eventually("an idle member", async || measure(&cluster[0], REQUIRED_THREADS + 1, 2.0).await).await?;

        // Only time passes until the expiry, because any request would keep the member active.
        let id = client.lease().lease_grant(LeaseGrantRequest { id: 0, ttl: 3 }).await?.into_inner().id;
        tokio::time::sleep(Duration::from_secs(5)).await;
        let request = LeaseTimeToLiveRequest { id, keys: false };
        assert_eq!(client.lease().lease_time_to_live(request).await?.into_inner().granted_ttl, 0);
        Ok(())
    }

    #[tokio::test]
    #[ignore = "timed: run by .ci/run timed"]
    async fn an_idle_leader_wakes_for_little_more_than_heartbeats() -> Result<()> {
        let cluster = Plan::of(3).real_timers().start().await?;
        cluster.put("key", "value").await?;
        let leader = cluster.leader().await?;
        eventually("an idle leader", async || measure(&cluster[leader], usize::MAX, 50.0).await).await
    }
}
