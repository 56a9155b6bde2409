//! Seeded histories of real etcd clusters, each followed by a takeover and the way back.
//!
//! `events` changes a running cluster, and `endings` stops it and leaves one member's directory in some state. etcd
//! then runs on a copy of all directories. If it starts there, Graven must take that member over with the same
//! `contents`. Otherwise Graven may also reject the directory, and must not change it.

mod contents;
mod endings;
mod events;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};
use cluster_tests::{Client, Cluster};
use tests::{SeededRng, dir_contents};

use self::contents::Contents;
use super::round_trips::{grant_lease, renews_whole_ttl, wait_for_checkpoint};
use super::{Programs, TOOK_OVER, serving};
use crate::program::{Program, close_checked};

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Graven. gravenutl must be in the same directory
    graven: Program,
    /// etcd in consecutive minor versions, the oldest first
    #[arg(required = true)]
    etcds: Vec<Program>,
    /// Restores snapshots for etcd 3.6 and later
    #[arg(long)]
    etcdutl: PathBuf,
    /// An etcdctl 3.5, which restores snapshots for etcd 3.5
    #[arg(long)]
    old_etcdctl: PathBuf,
}

struct History<'h> {
    options: &'h Options,
    cluster: Cluster,
    rng: &'h mut SeededRng,
    /// The numbers of the members that are not removed.
    current: Vec<usize>,
    /// The position in `Options::etcds` of the cluster's version.
    version: usize,
    has_v2_key: bool,
}

pub(crate) async fn run(options: &Options, rng: &mut SeededRng) -> anyhow::Result<()> {
    let mut history = History::begin(options, rng).await?;
    for _ in 0..history.rng.below(8) {
        history.random_event().await?;
    }
    let (subject, revision) = history.end().await?;
    let etcd = history.cluster[subject].program.clone();
    match history.try_etcd_on_a_copy(subject, revision).await? {
        Some(expected) => {
            history.take_over(subject, revision, &expected).await.context("the takeover")?;
            history.go_back(subject, &etcd).await.context("the way back")?;
        }
        None => history.is_taken_over_or_unchanged(subject).await?,
    }
    close_checked(history.cluster)
}

impl<'h> History<'h> {
    async fn begin(options: &'h Options, rng: &'h mut SeededRng) -> anyhow::Result<Self> {
        // Older versions have more upgrades before them.
        let version = rng.below(options.etcds.len() + 1).saturating_sub(1);
        let (etcd, size) = (options.etcds[version].clone(), *rng.pick(&[1, 1, 3]));
        let snapshots = *rng.pick(&["--snapshot-count=3", "--snapshot-count=20", "--snapshot-count=10000"]);
        println!("{size} of etcd {}, {snapshots}", etcd.version().context("name Graven first")?);
        let flags = [
            snapshots,
            "--heartbeat-interval=50",
            "--election-timeout=500",
            "--strict-reconfig-check=false",
            "--bcrypt-cost=4",
        ];
        // The client's certificate names root, so it needs no login while auth is enabled.
        let programs = Programs { etcd, graven: options.graven.clone() };
        let cluster = programs.prepare(size, |plan| plan.client_tls().flags(&flags))?;
        let mut history =
            Self { options, cluster, rng, current: (0..size).collect(), version, has_v2_key: false };
        history.start_all().await?;
        grant_lease(&history.cluster[0]).await?;
        Ok(history)
    }

    fn etcd(&self) -> &'h Program {
        &self.options.etcds[self.version]
    }

    fn client(&self) -> Client {
        self.cluster[self.current[0]].client()
    }

    fn any_member(&mut self) -> usize {
        *self.rng.pick(&self.current)
    }

    fn spawn_all(&mut self) -> anyhow::Result<()> {
        for n in &self.current {
            if !self.cluster[*n].is_running() {
                self.cluster[*n].start()?;
            }
        }
        Ok(())
    }

    async fn start_all(&mut self) -> anyhow::Result<()> {
        self.start_all_after(self.current[0]).await
    }

    /// Fails at once if `first` exits. The others may have no quorum without it.
    async fn start_all_after(&mut self, first: usize) -> anyhow::Result<()> {
        self.spawn_all()?;
        self.cluster[first].ready().await?;
        for n in &self.current {
            self.cluster[*n].ready().await?;
        }
        // A learner serves no reads.
        for n in &self.current {
            self.cluster.promote(*n).await?;
            serving(&self.cluster[*n]).await?;
        }
        Ok(())
    }

    fn kill_all(&mut self) -> anyhow::Result<()> {
        self.cluster.iter_mut().try_for_each(cluster_tests::Member::kill)
    }

    /// Stops a member by SIGTERM or SIGKILL.
    async fn stop(&mut self, n: usize) -> anyhow::Result<()> {
        match self.rng.one_in(2) {
            true => self.cluster[n].kill(),
            false => self.cluster[n].terminate().await.map(drop),
        }
    }

    /// `None` if etcd exits. All members are copied, because the others remember what `subject` acknowledges.
    async fn try_etcd_on_a_copy(
        &mut self,
        subject: usize,
        revision: i64,
    ) -> anyhow::Result<Option<Contents>> {
        let dirs: Vec<_> = self.current.iter().map(|n| self.cluster[*n].data_dir()).collect();
        for dir in &dirs {
            fs::rename(dir, dir.with_extension("original"))?;
            succeeds(Command::new("cp").arg("-a").arg(dir.with_extension("original")).arg(dir))?;
        }
        let contents = match self.start_all_after(subject).await {
            Ok(()) => Some(Contents::of(self, subject, revision).await?),
            Err(_) if self.cluster[subject].exit_status().is_some() => None,
            Err(error) => return Err(error.context("etcd on the copy")),
        };
        self.kill_all()?;
        for dir in &dirs {
            fs::remove_dir_all(dir)?;
            fs::rename(dir.with_extension("original"), dir)?;
        }
        Ok(contents)
    }

    async fn take_over(&mut self, subject: usize, revision: i64, expected: &Contents) -> anyhow::Result<()> {
        self.cluster[subject].program.clone_from(&self.options.graven.path);
        self.start_all().await.context("VIOLATION: etcd starts on this directory")?;
        ensure!(self.cluster[subject].log().contains(TOOK_OVER), "nothing was converted");
        let found = Contents::of(self, subject, revision).await?;
        ensure!(found == *expected, "VIOLATION: Graven has {found:#?}, and etcd {expected:#?}");
        self.cluster.converged().await.map(drop)
    }

    async fn go_back(&mut self, subject: usize, etcd: &Path) -> anyhow::Result<()> {
        if self.rng.one_in(2) {
            self.write().await?;
        }
        // Only a cluster without etcd members has lease checkpoints.
        if self.current.len() == 1 && self.rng.one_in(3) {
            self.disarm().await?;
            wait_for_checkpoint(&self.cluster[subject]).await?;
        }
        let revision = self.cluster.converged().await?;
        let expected = Contents::of(self, subject, revision).await?;
        self.stop(subject).await?;
        let programs = Programs { etcd: self.etcd().clone(), graven: self.options.graven.clone() };
        if let Err(error) = programs.export(&self.cluster[subject], &[]).await {
            // Within etcd's limits, each rejection says to stop Graven in order.
            ensure!(error.to_string().contains("stop it with SIGTERM"), "VIOLATION: {error}");
            println!("the export is rejected at first: {error}");
            self.start_all().await?;
            self.cluster[subject].terminate().await?;
            programs.export(&self.cluster[subject], &[]).await?;
        }
        self.cluster[subject].program = etcd.to_owned();
        self.start_all().await.context("VIOLATION: the export has succeeded")?;
        let found = Contents::of(self, subject, revision).await?;
        ensure!(found == expected, "VIOLATION: etcd has {found:#?}, and Graven {expected:#?}");
        self.disarm().await?;
        self.cluster.move_leader(subject).await?;
        self.cluster.put("after", "1").await?;
        renews_whole_ttl(&self.cluster[subject]).await?;
        self.cluster.converged().await?;
        println!("taken over and given back at revision {revision}");
        Ok(())
    }

    async fn is_taken_over_or_unchanged(&mut self, subject: usize) -> anyhow::Result<()> {
        let before = dir_contents(&self.cluster[subject].data_dir());
        self.cluster[subject].program.clone_from(&self.options.graven.path);
        let (started, member) = (self.start_all_after(subject).await, &self.cluster[subject]);
        match member.exit_status() {
            None => {
                started?;
                self.cluster.converged().await?;
                println!("etcd does not start, and Graven takes over");
            }
            Some(status) => {
                let is_unchanged = dir_contents(&member.data_dir()) == before;
                ensure!(status.code() == Some(1) && is_unchanged, "VIOLATION: {status}, or changed files");
                println!("neither starts: {}", member.log().lines().last().unwrap_or_default());
            }
        }
        self.kill_all()
    }
}

fn succeeds(command: &mut Command) -> anyhow::Result<()> {
    let output = command.output().with_context(|| format!("{command:?}"))?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
