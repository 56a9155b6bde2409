//! A member is killed, its database or WAL is corrupted, and it is restarted. It must recover on its own.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::ensure;
use api::etcdserverpb::RangeRequest;
use cluster_tests::{Cluster, Role, eventually};
use tests::SeededRng;

use crate::program::{Members, Program, close_checked};

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The Graven binary
    program: Program,
    /// Size of the store
    #[arg(long, default_value_t = 1024)]
    mib: usize,
}

pub(crate) async fn run(options: &Options, rng: &mut SeededRng) -> anyhow::Result<()> {
    let flags = ["--quota-backend-bytes=8589934592", "--checkpoint-bytes=4194304"];
    let mut cluster = Members::of(&options.program).plan()?.flags(&flags).start().await?;
    super::fill(&cluster, rng, options.mib, 16_000).await?;
    let learner = cluster.join(&options.program.path, Role::Learner).await?;
    for kind in ["db", "wal"] {
        // Each member is corrupted only twice, because it repairs itself at most three times an hour.
        for (role, victim) in [("leader", 0), ("follower", 1), ("learner", learner)] {
            cluster.converged().await?;
            cluster.move_leader(0).await?;
            cluster[victim].kill()?;
            files(&cluster[victim].data_dir().join("member").join(kind))?
                .iter()
                .try_for_each(|file| corrupt(file))?;
            let revision = cluster.put(kind, role).await?;
            let began = Instant::now();
            recover(&mut cluster, victim, revision).await?;
            println!("{kind} of the {role}: serves {} MiB again after {:.1?}", options.mib, began.elapsed());
        }
    }
    // A learner does not serve HashKV.
    cluster.promote(learner).await?;
    cluster.converged().await?;
    close_checked(cluster)
}

fn files(path: &Path) -> anyhow::Result<Vec<PathBuf>> {
    if path.is_file() {
        return Ok(vec![path.to_owned()]);
    }
    fs::read_dir(path)?.map(|entry| Ok(entry?.path())).collect()
}

/// Overwrites a few bytes in every page except the first.
fn corrupt(path: &Path) -> anyhow::Result<()> {
    let file = File::options().write(true).open(path)?;
    for page in 1..file.metadata()?.len() / 4096 {
        file.write_all_at(b"damage", page * 4096 + 40)?;
    }
    Ok(())
}

async fn recover(cluster: &mut Cluster, victim: usize, revision: i64) -> anyhow::Result<()> {
    cluster[victim].start()?;
    let client = cluster[victim].client();
    let all = RangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        revision,
        serializable: true,
        count_only: true,
        ..Default::default()
    };
    eventually("the member serves again", async || {
        ensure!(cluster[victim].is_running(), "it has ended");
        Ok(client.kv().range(all.clone()).await.map(drop)?)
    })
    .await
}
