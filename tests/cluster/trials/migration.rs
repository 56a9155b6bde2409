//! Migrates a cluster from etcd to Graven and back while its clients keep working.

use anyhow::bail;
use tests::SeededRng;

use crate::program::{Members, Program, close_checked};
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

pub(crate) async fn run(options: &Options, rng: &mut SeededRng) -> anyhow::Result<()> {
    let mut cluster = Members::of(&options.from).start().await?;
    let programs = [options.to.clone(), options.from.clone()];
    let traffic = Traffic::start(&cluster, &programs, rng, options.rate);
    for program in &programs {
        for old in cluster.up() {
            traffic.wait_for_writes().await?;
            let new = program.add_to(&mut cluster, &programs).await?;
            println!("m{new} ({}) replaces m{old}", program.path.display());
            cluster[new].start()?;
            cluster[new].ready().await?;
            cluster.promote(new).await?;
            traffic.include(&cluster, new);
            traffic.exclude(old);
            if rng.one_in(2) {
                cluster.move_leader(new).await?;
            }
            cluster.remove(old).await?;
            cluster[old].exited().await?;
            cluster[old].wipe()?;
        }
    }
    if let Some(error) = traffic.finish_and_check(&cluster).await?.unexpected {
        bail!("a rolling restart of etcd does not give this error: {error}");
    }
    close_checked(cluster)
}
