//! Overlapping faults: each begins while the previous one is still active, so the quorum is lost and regained.

use std::time::Duration;

use anyhow::ensure;
use clap::ValueEnum;
use cluster_tests::{Cluster, Member, Role, WITNESS};
use tests::SeededRng;
use tokio::time::{Instant, sleep, timeout};

use crate::audit;
use crate::disks::Disks;
use crate::history::History;
use crate::hub::Hub;
use crate::layers::Layers;
use crate::program::{Members, Program, check_exits};
use crate::traffic::Traffic;

/// In each member's directory.
const AUDIT_LOG: &str = "audit";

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
    /// Gives each member a disk whose power can be cut. Needs root, /dev/fuse and graven-layer beside the binary
    #[arg(long, conflicts_with = "full_disks")]
    power_cuts: bool,
    /// Runs two members with a witness instead, which is a key in a third process. Needs gravenctl beside the binary
    #[arg(long)]
    witness: bool,
    /// Adds a replica with this binary, which gets clients and faults too. May be repeated. Needs Graven, or etcd 3.6
    /// or later, as voters
    #[arg(long = "replica", conflicts_with = "witness")]
    replicas: Vec<Program>,
    /// Gives each member an audit log, which must account for the history. Needs Graven as every member
    #[arg(long, conflicts_with_all = ["full_disks", "power_cuts"])]
    audit_log: bool,
    /// In milliseconds; the heartbeat interval and the length of each fault are in proportion
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(100..))]
    election_timeout: u32,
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
    /// A member falls silent, and its disk loses what was not synced
    PowerCut,
    /// The members and the witness lose power at once, and start again
    Blackout,
    /// A member's disk stops responding
    Stall,
    /// The store of the witness is killed, or loses power
    WitnessDown,
}

/// An active fault. A member is the victim of at most one.
struct Fault {
    kind: Kind,
    victim: usize,
    cuts: Vec<(usize, usize)>,
}

struct Run<'r> {
    options: &'r Options,
    /// With the binaries of the replicas.
    members: &'r Members,
    rng: &'r mut SeededRng,
    began: Instant,
    traffic: Traffic,
    disks: Disks,
    layers: Layers,
    hub: Option<Hub>,
    cluster: Cluster,
    /// The current members of the cluster.
    current: Vec<usize>,
    /// Oldest first.
    faults: Vec<Fault>,
}

pub(crate) async fn run(options: &Options, rng: &mut SeededRng) -> anyhow::Result<()> {
    let kinds = schedule(options, rng)?;
    let (members, election_ms) = (&options.members, options.election_timeout);
    let mut plan = if options.witness { members.plan_of(2) } else { members.plan()? };
    if !options.replicas.is_empty() {
        // The replacement of a voter begins as one more learner.
        plan = plan.flags(&[&format!("--max-learners={}", options.replicas.len() + 1)]);
    }
    if options.audit_log {
        plan = plan.file_variable("ETCD_AUDIT_LOG_PATH", AUDIT_LOG);
    }
    let programs = [&members.programs[..], &options.replicas[..]].concat();
    let members = &Members { programs, peer_tls: members.peer_tls };
    let flags =
        [format!("--election-timeout={election_ms}"), format!("--heartbeat-interval={}", election_ms / 10)];
    let mut cluster = members.prepare_from(plan.tiny_base().flags(&[&flags[0], &flags[1]]))?;
    let mut hub = options.witness.then(|| Hub::prepare(&cluster)).transpose()?;
    let (mut disks, mut layers) = (Disks::default(), Layers::default());
    if options.full_disks {
        cluster.iter().try_for_each(|member| disks.mount(member))?;
    }
    if options.power_cuts {
        cluster.iter().chain(hub.as_ref().map(Hub::member)).try_for_each(|member| layers.mount(member))?;
    }
    cluster.start().await?;
    if let Some(hub) = &mut hub {
        hub.start().await?;
        hub.add_to(&cluster).await?;
    }
    let (traffic, current) = (Traffic::start(&cluster, &members.programs, rng, options.rate), cluster.up());
    let (voters, began, faults) = (current.len(), Instant::now(), Vec::new());
    let mut run = Run { options, members, rng, began, traffic, disks, layers, hub, cluster, current, faults };
    for program in &options.replicas {
        run.join(program, Role::Replica).await?;
    }
    run.traffic.wait_for_writes().await?;
    for kind in kinds {
        run.prepare_for(kind).await?;
        run.begin(kind).await?;
        run.wait(200, 1500).await;
        if run.faults.len() > voters / 2 {
            run.end_one().await?;
        }
        run.wait(1500, 4000).await;
        // Otherwise one of two members would nearly always be away, and the leader would rarely stop writing alone.
        if options.witness && run.rng.one_in(2) {
            run.recover().await?;
        }
    }
    run.end_all().await?;
    for member in &run.current {
        run.cluster[*member].ready().await?;
    }
    if !options.replicas.is_empty() {
        let replicas = (0..run.cluster.len()).filter(|n| run.cluster[*n].has_replica_flag());
        let writes: usize = replicas.map(|n| run.traffic.writes_at(n)).sum();
        println!("{} faults, {writes} writes through replicas", options.faults);
        ensure!(writes > 0, "no replica has acknowledged a write");
    }
    let (history, _) = run.traffic.finish(&run.cluster).await?;
    if let Some(hub) = &run.hub {
        hub.wait_until_together(&run.cluster).await?;
        println!("{} faults, {} writes to the witness", options.faults, hub.revision().await? - 1);
    }
    check_exits(&run.cluster)?;
    run.cluster.iter_mut().try_for_each(Member::kill)?;
    if options.audit_log {
        check_audit_logs(&history, &run.cluster)?;
    }
    run.hub.as_mut().map(Hub::stop_checked).transpose()?;
    drop(run.layers);
    run.hub.into_iter().for_each(Hub::close);
    run.disks.close_checked(run.cluster)
}

fn check_audit_logs(history: &History, cluster: &Cluster) -> anyhow::Result<()> {
    let read = |member: &Member| std::fs::read_to_string(member.dir().join(AUDIT_LOG));
    let logs = cluster.iter().map(read).collect::<Result<Vec<_>, _>>()?;
    println!("{}", audit::check::writes(history, &logs)?);
    let member_logs: Vec<_> = cluster.iter().map(Member::log).collect();
    audit::check::secrets(history, &[], logs.iter().chain(&member_logs))
}

fn schedule(options: &Options, rng: &mut SeededRng) -> anyhow::Result<Vec<Kind>> {
    let mut kinds = Kind::value_variants().to_vec();
    kinds.retain(|kind| !options.without.contains(kind) && kind.is_possible(options));
    ensure!(!kinds.is_empty(), "--without leaves no kind of fault");
    let shuffled = std::iter::repeat_with(|| {
        kinds.sort_by_cached_key(|_| rng.next_u64());
        kinds.clone()
    });
    Ok(shuffled.flatten().take(options.faults).collect())
}

fn name(victim: usize) -> String {
    if victim == WITNESS { "the witness".to_owned() } else { format!("m{victim}") }
}

impl Kind {
    fn loses_member(self) -> bool {
        matches!(self, Self::Replace | Self::Wipe)
    }

    fn is_possible(self, options: &Options) -> bool {
        match self {
            Self::FullDisk => options.full_disks,
            Self::PowerCut | Self::Blackout | Self::Stall => options.power_cuts,
            Self::WitnessDown => options.witness,
            _ => true,
        }
    }
}

impl Run<'_> {
    /// The bounds are for an election timeout of a second.
    async fn wait(&mut self, min_ms: i64, max_ms: i64) {
        let time = Duration::from_millis(self.rng.between(min_ms, max_ms).unsigned_abs());
        sleep(time * self.options.election_timeout / 1000).await;
    }

    /// Ends the faults that this kind must not overlap.
    async fn prepare_for(&mut self, kind: Kind) -> anyhow::Result<()> {
        let conflicts = |fault: &Fault| {
            (kind.loses_member() && (self.options.witness || fault.kind.loses_member()))
                || (kind == Kind::WitnessDown && fault.kind == kind)
        };
        if self.faults.iter().any(conflicts) {
            self.end_all().await?;
        }
        match &self.hub {
            // Writes that were made alone have one copy.
            Some(hub) if kind.loses_member() => hub.wait_until_together(&self.cluster).await,
            _ => Ok(()),
        }
    }

    /// Ends all faults. The next one comes while the members recover, or after they have.
    async fn recover(&mut self) -> anyhow::Result<()> {
        self.end_all().await?;
        match &self.hub {
            Some(hub) if self.rng.one_in(2) => hub.wait_until_together(&self.cluster).await?,
            _ => self.wait(0, 3000).await,
        }
        Ok(())
    }

    /// A member, or the hub for [`WITNESS`].
    fn process(&mut self, n: usize) -> &mut Member {
        match &mut self.hub {
            Some(hub) if n == WITNESS => hub.member_mut(),
            _ => &mut self.cluster[n],
        }
    }

    /// The processes stay paused, so that their connections are not closed.
    fn cut_power(&mut self, victims: &[usize]) -> anyhow::Result<()> {
        victims.iter().try_for_each(|n| self.process(*n).pause())?;
        for n in victims {
            let dir = self.process(*n).dir();
            self.layers.cut_power(&dir, self.rng)?;
        }
        Ok(())
    }

    fn restore_power(&mut self, n: usize) -> anyhow::Result<()> {
        self.process(n).kill()?;
        let dir = self.process(n).dir();
        self.layers.remount(&dir)?;
        self.process(n).start()
    }

    /// The members without an active fault. Fails if one of them is not running.
    fn healthy_members(&self) -> anyhow::Result<Vec<usize>> {
        let mut healthy_members = self.current.clone();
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
        let victim = match kind {
            Kind::WitnessDown => WITNESS,
            // The leader may begin to write alone at any moment.
            _ if kind.loses_member() && self.options.witness => self.cluster.follower().await?,
            _ => victim,
        };
        let role = match self.cluster.get(victim) {
            _ if leader == Some(victim) => ", the leader",
            Some(member) if member.has_replica_flag() => ", a replica",
            _ => "",
        };
        println!("{:>8.1?} {kind:?} of {}{role}", self.began.elapsed(), name(victim));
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
            Kind::WitnessDown if !self.options.power_cuts => self.process(victim).kill()?,
            Kind::PowerCut | Kind::WitnessDown => self.cut_power(&[victim])?,
            Kind::Blackout => self.blackout(healthy_members)?,
            Kind::Stall => {
                let length = Duration::from_millis(self.options.election_timeout.into()) * 4;
                self.layers.stall(&self.cluster[victim].dir(), Some(length))?;
            }
        }
        self.faults.push(Fault { kind, victim, cuts });
        Ok(())
    }

    fn cuts(&mut self, kind: Kind, victim: usize) -> Vec<(usize, usize)> {
        let witness = self.options.witness.then_some(WITNESS);
        let others: Vec<_> = self.current.iter().copied().chain(witness).filter(|n| *n != victim).collect();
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

    fn blackout(&mut self, mut victims: Vec<usize>) -> anyhow::Result<()> {
        victims.extend(self.hub.as_ref().filter(|hub| hub.member().is_up()).map(|_| WITNESS));
        self.cut_power(&victims)?;
        victims.into_iter().try_for_each(|n| self.restore_power(n))
    }

    fn wipe(&mut self, victim: usize) -> anyhow::Result<()> {
        let member = &mut self.cluster[victim];
        member.wipe()?;
        // etcd would vote as if it had never acknowledged any entry.
        if self.members.program_of(member).is_graven() {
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
        println!("{:>8.1?} {kind:?} of {} ends", self.began.elapsed(), name(victim));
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
            Kind::Storm | Kind::Blackout => {}
            Kind::WitnessDown if !self.options.power_cuts => self.process(victim).start()?,
            Kind::PowerCut | Kind::WitnessDown => self.restore_power(victim)?,
            Kind::Stall => self.layers.stall(&self.cluster[victim].dir(), None)?,
            Kind::Replace | Kind::Wipe => self.replace(victim).await?,
            Kind::FullDisk => {
                self.disks.free(&self.cluster[victim])?;
                // A member may exit for lack of space, and may be just about to.
                sleep(Duration::from_secs(1)).await;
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
        self.layers.unmount(&self.cluster[old].dir());
        self.current.retain(|member| *member != old);
        let role = if self.cluster[old].has_replica_flag() { Role::Replica } else { Role::Learner };
        let members = self.members;
        self.join(members.program_of(&self.cluster[old]), role).await
    }

    /// Adds a member for the clients. A plain learner is promoted first.
    async fn join(&mut self, program: &Program, role: Role) -> anyhow::Result<()> {
        let new = program.add_as(role, &mut self.cluster, &self.members.programs).await?;
        if self.options.full_disks {
            self.disks.mount(&self.cluster[new])?;
        }
        if self.options.power_cuts {
            self.layers.mount(&self.cluster[new])?;
        }
        self.cluster[new].start()?;
        self.cluster[new].ready().await?;
        if role == Role::Learner {
            self.cluster.promote(new).await?;
        }
        self.traffic.include(&self.cluster, new);
        self.current.push(new);
        Ok(())
    }
}
