//! Overlapping faults: each begins while the previous one is still active, so the quorum is lost and regained.

use std::time::Duration;

use anyhow::ensure;
use clap::ValueEnum;
use cluster_tests::Cluster;
use tests::SeededRng;
use tokio::time::{Instant, sleep, timeout};

use crate::disks::Disks;
use crate::program::Members;
use crate::traffic::Traffic;

#[derive(clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    members: Members,
    /// Faults in a run. Every kind occurs once before any is repeated
    #[arg(long, default_value_t = 10)]
    faults: usize,
    /// Offered calls per second
    #[arg(long, default_value_t = 500)]
    rate: u32,
    /// Kinds of faults to skip
    #[arg(long, value_delimiter = ',')]
    without: Vec<Kind>,
    /// Gives each member a tmpfs that may be filled. Run under `unshare --map-root-user --mount`
    #[arg(long)]
    full_disks: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
enum Kind {
    /// kill -9
    Kill,
    /// SIGTERM
    Terminate,
    /// SIGSTOP
    Pause,
    /// A member is cut off from all others
    Partition,
    /// A member is cut off from one other
    Bridge,
    /// A member cannot receive, or cannot send
    OneWay,
    /// Members are killed and restarted in quick succession, then all at once
    Storm,
    /// A member is killed and replaced by a new one
    Replace,
    /// A member starts on an empty disk under its old name, and is replaced later
    Wipe,
    /// A member's disk has no space left
    FullDisk,
}

/// An active fault. A member is the victim of at most one.
struct Fault {
    kind: Kind,
    victim: usize,
    cuts: Vec<(usize, usize)>,
}

struct Run<'r> {
    options: &'r Options,
    rng: &'r mut SeededRng,
    began: Instant,
    traffic: Traffic,
    disks: Disks,
    cluster: Cluster,
    /// The current members of the cluster.
    voters: Vec<usize>,
    /// Oldest first.
    faults: Vec<Fault>,
}

pub(crate) async fn run(options: &Options, rng: &mut SeededRng) -> anyhow::Result<()> {
    let kinds = schedule(options, rng)?;
    let mut cluster = options.members.prepare()?;
    let mut disks = Disks::default();
    if options.full_disks {
        cluster.iter().try_for_each(|member| disks.mount(member))?;
    }
    cluster.start().await?;
    let (traffic, voters) =
        (Traffic::start(&cluster, &options.members.programs, rng, options.rate), cluster.up());
    let mut run =
        Run { options, rng, began: Instant::now(), traffic, disks, cluster, voters, faults: Vec::new() };
    run.traffic.wait_for_writes().await?;
    for kind in kinds {
        if kind.loses_member() && run.faults.iter().any(|fault| fault.kind.loses_member()) {
            run.end_all().await?;
        }
        run.begin(kind).await?;
        run.wait(200, 1500).await;
        if run.faults.len() > run.voters.len() / 2 {
            run.end_one().await?;
        }
        run.wait(1500, 4000).await;
    }
    run.end_all().await?;
    for voter in &run.voters {
        run.cluster[*voter].ready().await?;
    }
    run.traffic.finish_and_check(&run.cluster).await?;
    run.disks.close_checked(run.cluster)
}

fn schedule(options: &Options, rng: &mut SeededRng) -> anyhow::Result<Vec<Kind>> {
    let mut kinds = Kind::value_variants().to_vec();
    kinds.retain(|kind| !options.without.contains(kind) && (options.full_disks || *kind != Kind::FullDisk));
    ensure!(!kinds.is_empty(), "--without leaves no kind of fault");
    let shuffled = std::iter::repeat_with(|| {
        kinds.sort_by_cached_key(|_| rng.next_u64());
        kinds.clone()
    });
    Ok(shuffled.flatten().take(options.faults).collect())
}

impl Kind {
    fn loses_member(self) -> bool {
        matches!(self, Self::Replace | Self::Wipe)
    }
}

impl Run<'_> {
    async fn wait(&mut self, min_ms: i64, max_ms: i64) {
        sleep(Duration::from_millis(self.rng.between(min_ms, max_ms).unsigned_abs())).await;
    }

    /// The members without an active fault. Fails if one of them is not running.
    fn healthy_members(&self) -> anyhow::Result<Vec<usize>> {
        let mut healthy_members = self.voters.clone();
        healthy_members.retain(|n| self.faults.iter().all(|fault| fault.victim != *n));
        for n in &healthy_members {
            ensure!(self.cluster[*n].is_running(), "m{n} has ended by itself");
        }
        Ok(healthy_members)
    }

    async fn begin(&mut self, kind: Kind) -> anyhow::Result<()> {
        let leader =
            timeout(Duration::from_millis(500), self.cluster.leader()).await.ok().and_then(Result::ok);
        let healthy_members = self.healthy_members()?;
        let (any, at_leader) = (*self.rng.pick(&healthy_members), self.rng.one_in(2));
        let victim = leader.filter(|leader| at_leader && healthy_members.contains(leader)).unwrap_or(any);
        let role = if leader == Some(victim) { ", the leader" } else { "" };
        println!("{:>8.1?} {kind:?} of m{victim}{role}", self.began.elapsed());
        let cuts = self.cuts(kind, victim);
        match kind {
            Kind::Kill | Kind::Replace => self.cluster[victim].kill()?,
            Kind::Terminate => _ = self.cluster[victim].terminate().await?,
            Kind::Pause => self.cluster[victim].pause()?,
            Kind::Partition | Kind::Bridge | Kind::OneWay => {
                cuts.iter().for_each(|(from, to)| self.cluster.network().cut(*from, *to));
            }
            Kind::Storm => self.storm(&healthy_members).await?,
            Kind::Wipe => self.wipe(victim)?,
            Kind::FullDisk => self.disks.fill(&self.cluster[victim]).await?,
        }
        self.faults.push(Fault { kind, victim, cuts });
        Ok(())
    }

    fn cuts(&mut self, kind: Kind, victim: usize) -> Vec<(usize, usize)> {
        let others: Vec<_> = self.voters.iter().copied().filter(|n| *n != victim).collect();
        let both_directions = |other: &usize| [(victim, *other), (*other, victim)];
        match kind {
            Kind::Partition => others.iter().flat_map(both_directions).collect(),
            Kind::Bridge => both_directions(self.rng.pick(&others)).into(),
            Kind::OneWay => {
                let direction = self.rng.below(2);
                others.iter().map(|other| both_directions(other)[direction]).collect()
            }
            _ => Vec::new(),
        }
    }

    async fn storm(&mut self, members: &[usize]) -> anyhow::Result<()> {
        for _ in 0..6 {
            self.healthy_members()?;
            let member = &mut self.cluster[*self.rng.pick(members)];
            member.kill()?;
            member.start()?;
            self.wait(0, 400).await;
        }
        members.iter().try_for_each(|n| self.cluster[*n].kill())?;
        members.iter().try_for_each(|n| self.cluster[*n].start())
    }

    fn wipe(&mut self, victim: usize) -> anyhow::Result<()> {
        let member = &mut self.cluster[victim];
        member.wipe()?;
        // etcd would vote as if it had never acknowledged any entry.
        if self.options.members.program_of(member).is_graven() {
            member.start()?;
        }
        Ok(())
    }

    /// Ends the oldest fault. If that replaces a member, it ends all, because the other members must be healthy for
    /// that.
    async fn end_one(&mut self) -> anyhow::Result<()> {
        if self.faults[0].kind.loses_member() { self.end_all().await } else { self.end_first().await }
    }

    async fn end_all(&mut self) -> anyhow::Result<()> {
        self.faults.sort_by_key(|fault| fault.kind.loses_member());
        while !self.faults.is_empty() {
            self.end_first().await?;
        }
        Ok(())
    }

    async fn end_first(&mut self) -> anyhow::Result<()> {
        let Fault { kind, victim, cuts } = self.faults.remove(0);
        println!("{:>8.1?} {kind:?} of m{victim} ends", self.began.elapsed());
        match kind {
            Kind::Kill | Kind::Terminate => self.cluster[victim].start()?,
            Kind::Pause => self.cluster[victim].resume()?,
            Kind::Partition | Kind::Bridge | Kind::OneWay => {
                let network = self.cluster.network();
                if self.rng.one_in(2) {
                    network.reset();
                }
                let own = cuts.iter().filter(|cut| self.faults.iter().all(|other| !other.cuts.contains(cut)));
                own.for_each(|(from, to)| network.uncut(*from, *to));
            }
            Kind::Storm => {}
            Kind::Replace | Kind::Wipe => self.replace(victim).await?,
            Kind::FullDisk => {
                self.disks.free(&self.cluster[victim])?;
                // A member may exit for lack of space, and may be just about to.
                self.wait(1000, 1000).await;
                if !self.cluster[victim].is_running() {
                    println!("m{victim} has ended on its full disk, and is started again");
                    self.cluster[victim].start()?;
                }
            }
        }
        Ok(())
    }

    async fn replace(&mut self, old: usize) -> anyhow::Result<()> {
        self.traffic.exclude(old);
        // The wiped member keeps running while the others elect a leader.
        self.cluster.leader().await?;
        self.cluster[old].wipe()?;
        self.cluster.remove(old).await?;
        let members = &self.options.members;
        let new = members.program_of(&self.cluster[old]).add_to(&mut self.cluster, &members.programs).await?;
        if self.options.full_disks {
            self.disks.mount(&self.cluster[new])?;
        }
        self.cluster[new].start()?;
        self.cluster[new].ready().await?;
        self.cluster.promote(new).await?;
        self.traffic.include(&self.cluster, new);
        self.voters.retain(|voter| *voter != old);
        self.voters.push(new);
        Ok(())
    }
}
