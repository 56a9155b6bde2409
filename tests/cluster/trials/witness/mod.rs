//! Measures two members with a witness, and fails if a goal is missed. The witness is 10 ms away, every sync takes 2 ms,
//! and the timeouts are the defaults. `faults --witness` checks their histories.

mod costs;
mod failures;
pub(crate) mod upgrade;

use std::path::{Path, PathBuf};

use anyhow::ensure;
use clap::ValueEnum;
use cluster_tests::{Cluster, Member, Plan};
use failures::Failure;
use tests::SeededRng;

use crate::hub::Hub;
use crate::layers::Layers;
use crate::program::check_exits;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The binary, with gravenctl, graven-bench and graven-layer beside it. Needs root and /dev/fuse
    graven: PathBuf,
    /// The measurements to make, by default all
    #[arg(long, value_delimiter = ',')]
    only: Vec<Measurement>,
    /// Failures of each kind
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    failures: u32,
    /// Turns of puts with and without a witness
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(2..))]
    turns: u32,
    /// How long writes to the witness are counted without a failure
    #[arg(long, default_value_t = 1)]
    minutes: u32,
    /// Other sites that use the hub in `sites`
    #[arg(long, default_value_t = 1000)]
    sites: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
enum Measurement {
    /// kill -9 of the leader
    KillLeader,
    /// kill -9 of the follower
    KillFollower,
    /// SIGSTOP of the leader
    FreezeLeader,
    /// SIGSTOP of the follower
    FreezeFollower,
    /// The link between the members drops everything
    CutLink,
    /// The leader reaches neither its peer nor the witness
    IsolateLeader,
    /// The leader's disk stops responding
    StallLeader,
    /// The follower's disk stops responding
    StallFollower,
    /// The rate of puts with and without a witness
    Puts,
    /// Writes to the witness without a failure
    NoFailure,
    /// Kills of the leader while many other sites use the hub
    Sites,
}

/// Two members and their hub. The layers are dropped first, so that the directories can be removed.
struct Site {
    layers: Layers,
    hub: Hub,
    cluster: Cluster,
}

pub(crate) async fn run(options: &Options, rng: &mut SeededRng) -> anyhow::Result<()> {
    let mut missed = Vec::new();
    let all = Measurement::value_variants();
    for &measurement in if options.only.is_empty() { all } else { &options.only[..] } {
        // A proxy would accept connections for a member whose process has ended.
        let plan = Plan::mix(&[options.graven.as_path(); 2]).real_timers().on_disk();
        let cuts_links = matches!(measurement, Measurement::CutLink | Measurement::IsolateLeader);
        let plan = if cuts_links { plan.proxied() } else { plan };
        let mut site = Site::start(plan).await?;
        let mut repeat = async |failure| failures::measure(&mut site, failure, options.failures, rng).await;
        let meets_goal = match measurement {
            Measurement::KillLeader => repeat(Failure::KillLeader).await?,
            Measurement::KillFollower => repeat(Failure::KillFollower).await?,
            Measurement::FreezeLeader => repeat(Failure::FreezeLeader).await?,
            Measurement::FreezeFollower => repeat(Failure::FreezeFollower).await?,
            Measurement::CutLink => repeat(Failure::CutLink).await?,
            Measurement::IsolateLeader => repeat(Failure::IsolateLeader).await?,
            Measurement::StallLeader => repeat(Failure::StallLeader).await?,
            Measurement::StallFollower => repeat(Failure::StallFollower).await?,
            Measurement::Puts => {
                costs::compare_puts(&mut site, &bench(&options.graven), options.turns).await?
            }
            Measurement::NoFailure => costs::count_writes(&site, options.minutes).await?,
            Measurement::Sites => {
                let others = costs::OtherSites::start(&site.hub, options.sites).await?;
                let meets_goal =
                    failures::measure(&mut site, Failure::KillLeader, options.failures, rng).await?;
                others.finish(&site.hub).await?;
                meets_goal
            }
        };
        missed.extend((!meets_goal).then_some(measurement));
        site.close_checked()?;
    }
    ensure!(missed.is_empty(), "these miss their goals: {missed:?}");
    Ok(())
}

fn bench(graven: &Path) -> PathBuf {
    graven.with_file_name("graven-bench")
}

impl Site {
    async fn start(plan: Plan) -> anyhow::Result<Self> {
        let cluster = plan.prepare()?;
        let mut site = Self { layers: Layers::default(), hub: Hub::prepare(&cluster)?, cluster };
        site.cluster.iter().chain([site.hub.member()]).try_for_each(|member| site.layers.mount(member))?;
        site.hub.start().await?;
        site.cluster.start().await?;
        site.hub.add_to(&site.cluster).await?;
        Ok(site)
    }

    fn close_checked(mut self) -> anyhow::Result<()> {
        check_exits(&self.cluster)?;
        self.cluster.iter_mut().try_for_each(Member::kill)?;
        self.hub.stop_checked()?;
        drop(self.layers);
        self.hub.close();
        self.cluster.close();
        Ok(())
    }
}
