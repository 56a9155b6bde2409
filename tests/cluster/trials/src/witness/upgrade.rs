//! A witness and a release that has none: the way up member by member, and the way back.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use cluster_tests::{Cluster, Plan, eventually};
use tests::dir_contents;

use crate::hub::Hub;
use crate::program::{REPAIRED, close_checked};

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The last Graven binary without witnesses
    old: PathBuf,
    /// The binary under test, with gravenctl beside it
    new: PathBuf,
}

pub(crate) async fn run(Options { old, new }: &Options) -> anyhow::Result<()> {
    let mut cluster = Plan::mix(&[new.as_path(), old.as_path()]).start().await?;
    let mut hub = Hub::prepare(&cluster)?;
    hub.start().await?;
    for leader in [0, 1] {
        cluster.move_leader(leader).await?;
        let result = cluster[0].ctl(&["witness", "add", &hub.next_url()]).await;
        let reason = result.err().context("a witness was added beside the older release")?.to_string();
        ensure!(reason.contains("m1") && reason.contains("older"), "the reason is {reason:?}");
        ensure!(hub.record().await.is_err(), "the refusal has left a record");
    }
    println!("a witness is refused beside the older release");

    cluster[1].terminate().await?;
    cluster[1].program.clone_from(new);
    cluster.start().await?;
    hub.add_to(&cluster).await?;
    for n in [0, 1] {
        // The member has no chance to prepare its directory, and the other one writes meanwhile.
        cluster[n].kill()?;
        cluster.put("key", "alone").await?;
        expect_rejection(&mut cluster, n, old).await?;
        cluster.start().await?;
        hub.wait_until_together(&cluster).await?;
    }
    println!("the older release rejects a directory with a witness, and changes nothing");

    cluster[0].ctl(&["witness", "remove"]).await?;
    cluster.put("key", "removed").await?;
    for n in [0, 1] {
        cluster.converged().await?;
        cluster[n].terminate().await?;
        cluster[n].program.clone_from(old);
        cluster.start().await?;
        let value = eventually("a read", async || Ok(cluster[n].client().get("key").await?)).await?;
        ensure!(value.as_deref() == Some("removed"), "m{n} has {value:?}");
        ensure!(!cluster[n].log().contains(REPAIRED), "m{n} has discarded its files as corrupt");
    }
    cluster.put("key", "back").await?;
    cluster.converged().await?;
    println!("the older release opens both directories after `witness remove`");
    hub.stop_checked()?;
    hub.close();
    close_checked(cluster)
}

async fn expect_rejection(cluster: &mut Cluster, n: usize, old: &Path) -> anyhow::Result<()> {
    let member = &mut cluster[n];
    let (files, logged) = (dir_contents(&member.data_dir()), member.log().len());
    let new = std::mem::replace(&mut member.program, old.to_owned());
    member.start()?;
    let (status, log) = (member.exited().await?, member.log().split_off(logged));
    ensure!(!status.success() && log.contains("has format"), "the older release ended with {status}: {log}");
    ensure!(dir_contents(&member.data_dir()) == files, "the older release has changed the directory");
    member.program = new;
    Ok(())
}
