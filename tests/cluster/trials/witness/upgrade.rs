//! A witness and earlier releases: the upgrade member by member, and their rejection by a release without witnesses.

use std::path::{Path, PathBuf};

use anyhow::ensure;
use cluster_tests::{Cluster, Plan};
use tests::dir_contents;

use crate::hub::Hub;
use crate::program::close_checked;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// An older Graven binary: without witnesses for witness-rollback, the previous release for pair-upgrade
    old: PathBuf,
    /// The binary under test, with gravenctl beside it
    new: PathBuf,
}

pub(crate) async fn run(Options { old, new }: &Options) -> anyhow::Result<()> {
    let mut cluster = Plan::mix(&[new.as_path(), new.as_path()]).start().await?;
    let mut hub = Hub::prepare(&cluster)?;
    hub.start().await?;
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
    cluster.converged().await?;
    for n in [0, 1] {
        cluster[n].terminate().await?;
        expect_rejection(&mut cluster, n, old).await?;
    }
    println!("after `witness remove` it still rejects them, because they have a sorted base");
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

/// How the older release leaves the pair.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Before {
    Together,
    /// Member 0 has written alone, and member 1 is down.
    Alone,
}

pub(crate) async fn run_with_record(options: &Options) -> anyhow::Result<()> {
    for before in [Before::Together, Before::Alone] {
        for first in [0, 1] {
            upgrade_pair(options, before, first).await?;
            println!(
                "{before:?}, m{first} first: every write is kept, and either member may fail at each stage"
            );
        }
    }
    Ok(())
}

async fn upgrade_pair(Options { old, new }: &Options, before: Before, first: usize) -> anyhow::Result<()> {
    let mut pair = Plan::mix(&[old.as_path(), old.as_path()]).real_timers().start().await?;
    let mut hub = Hub::prepare(&pair)?;
    hub.start().await?;
    // The older server has no gravenctl beside it.
    pair.iter_mut().for_each(|member| member.program.clone_from(new));
    hub.add_to(&pair).await?;
    pair.iter_mut().for_each(|member| member.program.clone_from(old));
    pair.move_leader(0).await?;
    if before == Before::Alone {
        pair[1].kill()?;
    }
    let mut writes = 0;
    let mut write = async |pair: &Cluster| {
        writes += 1;
        pair.put(&format!("key {writes}"), "kept").await
    };
    write(&pair).await?;
    for n in [first, 1 - first] {
        if pair[n].is_running() {
            pair[n].terminate().await?;
        }
        pair[n].program.clone_from(new);
        pair[n].start()?;
        pair[n].ready().await?;
        write(&pair).await?;
        pair.start().await?;
        for victim in [0, 1] {
            hub.wait_until_together(&pair).await?;
            pair[victim].kill()?;
            write(&pair).await?;
            pair.start().await?;
        }
        hub.wait_until_together(&pair).await?;
    }
    pair.converged().await?;
    for number in 1..=writes {
        ensure!(
            pair[0].client().get_local(&format!("key {number}")).await?.is_some(),
            "write {number} is lost"
        );
    }
    hub.stop_checked()?;
    hub.close();
    close_checked(pair)
}
