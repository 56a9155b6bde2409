//! Migrates a cluster from etcd to Graven and back while its clients keep working.

use anyhow::bail;
use tests::Dice;

use crate::program::{Members, Program, conclude};
use crate::traffic::Traffic;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The binary at the beginning and at the end
    from: Program,
    /// The binary in between
    to: Program,
    /// Offered calls per second
    #[arg(long, default_value_t = 500)]
    rate: u32,
}

pub(crate) async fn run(options: &Options, dice: &mut Dice) -> anyhow::Result<()> {
    let mut cluster = Members::of(&options.from).start().await?;
    let programs = [options.to.clone(), options.from.clone()];
    let traffic = Traffic::start(&cluster, &programs, dice, options.rate);
    for program in &programs {
        for old in cluster.up() {
            traffic.flows().await?;
            let new = program.add_to(&mut cluster, &programs).await?;
            println!("m{new} ({}) replaces m{old}", program.path.display());
            cluster[new].start()?;
            cluster[new].ready().await?;
            cluster.promote(new).await?;
            traffic.include(&cluster, new);
            traffic.exclude(old);
            if dice.once_in(2) {
                cluster.move_leader(new).await?;
            }
            cluster.remove(old).await?;
            cluster[old].ended().await?;
            cluster[old].wipe()?;
        }
    }
    if let Some(error) = traffic.judge(&cluster).await?.unusual {
        bail!("a rolling restart of etcd does not give this error: {error}");
    }
    conclude(cluster)
}
