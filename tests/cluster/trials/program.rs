//! The binaries under test, and the flags that each needs in the trials.

use std::path::PathBuf;
use std::process::Command;
use std::str::FromStr;

use anyhow::{Context, ensure};
use cluster_tests::{Cluster, Member, Plan, Role};
use harness::test_support::TestCommand;

/// Graven logs this when it replaces corrupt files with the data of its peers.
pub(crate) const REPAIRED: &str = "put the damaged files aside";

/// Graven, or etcd 3.5 or later.
#[derive(Clone, Debug)]
pub(crate) struct Program {
    pub(crate) path: PathBuf,
    /// `None` for Graven.
    etcd_version: Option<String>,
}

impl FromStr for Program {
    type Err = anyhow::Error;

    fn from_str(path: &str) -> anyhow::Result<Self> {
        let output = Command::for_test(path).arg("--version").output()?.stdout;
        let output = String::from_utf8_lossy(&output).to_lowercase();
        let version = output.lines().find_map(|line| line.strip_prefix("etcd version: "));
        let etcd_version = match output.contains("graven") {
            true => None,
            false => Some(version.context("it is neither Graven nor etcd")?.to_owned()),
        };
        Ok(Self { path: path.into(), etcd_version })
    }
}

impl Program {
    pub(crate) fn is_graven(&self) -> bool {
        self.etcd_version.is_none()
    }

    /// `None` for Graven.
    pub(crate) fn version(&self) -> Option<&str> {
        self.etcd_version.as_deref()
    }

    /// Whether this is etcd of the given minor release, such as `3.5`.
    pub(crate) fn is_etcd(&self, release: &str) -> bool {
        self.etcd_version
            .as_ref()
            .and_then(|version| version.rsplit_once('.'))
            .is_some_and(|(own, _)| own == release)
    }

    /// Whether Graven joins this etcd only with `--allow-outdated-etcd`.
    pub(crate) fn is_outdated_etcd(&self) -> bool {
        let patch =
            self.etcd_version.as_ref().and_then(|version| version.rsplit('.').next()?.parse::<u32>().ok());
        [("3.5", 36), ("3.6", 14), ("3.7", 1)]
            .iter()
            .any(|(release, first)| self.is_etcd(release) && patch < Some(*first))
    }

    /// Sets a short log, so that a member that was down needs a snapshot, and frequent corruption checks. In a mixed
    /// cluster Graven reports the oldest etcd version.
    fn configure(&self, member: &mut Member, all: &[Program]) {
        let is_old = self.is_etcd("3.5");
        let prefix = if is_old { "--experimental-" } else { "--" };
        for setting in ["snapshot-catchup-entries=100", "corrupt-check-time=3s", "compact-hash-check-time=3s"]
        {
            member.set_flag(&format!("{prefix}{setting}"));
        }
        let checks: &[_] = match is_old {
            true => &["--experimental-initial-corrupt-check", "--experimental-compact-hash-check-enabled"],
            false => &["--feature-gates=InitialCorruptCheck=true,CompactHashCheck=true"],
        };
        checks
            .iter()
            .chain(&["--snapshot-count=200", "--bcrypt-cost=4"])
            .for_each(|flag| member.set_flag(flag));
        if self.is_graven() {
            tests::FREQUENT_CHECKPOINTS.chunks(2).for_each(|flag| member.set_flag(&flag.join("=")));
            if all.iter().any(Program::is_outdated_etcd) {
                member.set_flag("--allow-outdated-etcd=true");
            }
            if let Some(version) = all.iter().filter_map(|other| other.etcd_version.as_ref()).min() {
                member.set_flag(&format!("--reported-version={version}"));
            }
        }
    }

    /// Adds a learner with this binary to a cluster of `all`, without starting it.
    pub(crate) async fn add_to(&self, cluster: &mut Cluster, all: &[Program]) -> anyhow::Result<usize> {
        self.add_as(Role::Learner, cluster, all).await
    }

    /// Like [`Program::add_to`], with any role.
    pub(crate) async fn add_as(
        &self,
        role: Role,
        cluster: &mut Cluster,
        all: &[Program],
    ) -> anyhow::Result<usize> {
        let new = cluster.add(&self.path, role).await?;
        self.configure(&mut cluster[new], all);
        Ok(new)
    }
}

/// The initial members of a trial.
#[derive(clap::Args)]
pub(crate) struct Members {
    /// The binary of each member. A single binary means three members
    #[arg(required = true)]
    pub(crate) programs: Vec<Program>,
    /// Mutual TLS between peers
    #[arg(long)]
    pub(crate) peer_tls: bool,
}

impl Members {
    pub(crate) fn of(program: &Program) -> Self {
        Self { programs: vec![program.clone()], peer_tls: false }
    }

    /// A plan with default settings.
    pub(crate) fn plan(&self) -> anyhow::Result<Plan> {
        ensure!(self.programs.len() != 2, "two members cannot spare one: name one program, or three or more");
        Ok(self.plan_of(self.programs.len().max(3)))
    }

    /// Like [`Members::plan`], with this many members.
    pub(crate) fn plan_of(&self, size: usize) -> Plan {
        let programs = self.programs.iter().cycle().take(size);
        let plan = Plan::mix(&programs.map(|program| program.path.as_path()).collect::<Vec<_>>());
        let plan = plan.real_timers().on_disk();
        if self.peer_tls { plan.peer_tls() } else { plan }
    }

    /// A cluster with the trial settings, behind proxies, not yet started.
    pub(crate) fn prepare(&self) -> anyhow::Result<Cluster> {
        self.prepare_from(self.plan()?)
    }

    /// Like [`Members::prepare`], from this plan.
    pub(crate) fn prepare_from(&self, plan: Plan) -> anyhow::Result<Cluster> {
        let mut cluster = plan.proxied().prepare()?;
        cluster.iter_mut().for_each(|member| self.program_of(member).configure(member, &self.programs));
        Ok(cluster)
    }

    pub(crate) async fn start(&self) -> anyhow::Result<Cluster> {
        let mut cluster = self.prepare()?;
        cluster.start().await?;
        Ok(cluster)
    }

    pub(crate) fn program_of(&self, member: &Member) -> &Program {
        self.programs
            .iter()
            .find(|program| program.path == member.program)
            .expect("members run these programs")
    }
}

/// Stops the cluster after a trial, which must pass [`check_exits`].
pub(crate) fn close_checked(cluster: Cluster) -> anyhow::Result<()> {
    check_exits(&cluster)?;
    cluster.close();
    Ok(())
}

/// Fails if a member has exited on its own or Graven has panicked.
pub(crate) fn check_exits(cluster: &Cluster) -> anyhow::Result<()> {
    for member in cluster.iter() {
        ensure!(member.exit_status().is_none(), "{} has ended by itself", member.name());
        ensure!(!member.log().contains("panicked at"), "{} has panicked", member.name());
    }
    Ok(())
}
