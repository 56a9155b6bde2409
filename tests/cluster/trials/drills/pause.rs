//! A leader is paused for longer than the TTL of all leases. When it resumes, it believes that it leads and that they
//! have expired.

use std::time::Duration;

use tests::SeededRng;

use crate::program::{Members, close_checked};
use crate::traffic::{TTL, Traffic};

#[derive(clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    members: Members,
    /// Number of pauses
    #[arg(long, default_value_t = 10)]
    pauses: usize,
}

pub(crate) async fn run(options: &Options, rng: &mut SeededRng) -> anyhow::Result<()> {
    let mut cluster = options.members.start().await?;
    let traffic = Traffic::start(&cluster, &options.members.programs, rng, 100);
    for _ in 0..options.pauses {
        traffic.wait_for_writes().await?;
        let leader = cluster.leader().await?;
        cluster[leader].pause()?;
        tokio::time::sleep(Duration::from_secs((TTL + rng.between(1, 3)).unsigned_abs())).await;
        cluster[leader].resume()?;
    }
    traffic.finish_and_check(&cluster).await?;
    close_checked(cluster)
}
