//! Directories that can't be converted: each is rejected with its cause, and stays as it is.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::os::unix::fs::FileExt as _;
use std::process::Command;

use anyhow::{Context as _, ensure};
use cluster_tests::{Cluster, Member};
use tests::{SeededRng, dir_contents};

use super::kills::state_of;
use super::{Programs, QUICK_ELECTION, fill, serving, set_variable};
use crate::disks::Disks;

/// Starts Graven, which must exit with this text in its log.
async fn is_rejected(programs: &Programs, member: &mut Member, cause: &str) -> anyhow::Result<()> {
    let logged = member.log().len();
    programs.start_graven(member)?;
    let (status, log) = (member.exited().await?, member.log());
    ensure!(status.code() == Some(1) && log[logged..].contains(cause), "{status} without {cause:?}");
    member.kill()
}

async fn is_rejected_unchanged(programs: &Programs, member: &mut Member, cause: &str) -> anyhow::Result<()> {
    let before = dir_contents(&member.data_dir());
    is_rejected(programs, member, cause).await?;
    ensure!(dir_contents(&member.data_dir()) == before, "the rejection with {cause:?} has changed files");
    Ok(())
}

/// `peer_url` is that of a stopped member. A mock responds there as etcd 3.5.1.
pub(super) async fn outdated_peer(
    programs: &Programs,
    member: &mut Member,
    peer_url: &str,
) -> anyhow::Result<()> {
    let listener = TcpListener::bind(peer_url.trim_start_matches("http://"))?;
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept()?;
        drop(listener);
        BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
        let body = r#"{"etcdserver":"3.5.1","etcdcluster":"3.5.0"}"#;
        write!(stream, "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len())
    });
    is_rejected_unchanged(programs, member, "runs etcd 3.5.1 and needs 3.5.36").await?;
    println!("an outdated peer is rejected");
    Ok(())
}

async fn export_is_rejected(programs: &Programs, member: &Member, cause: &str) -> anyhow::Result<()> {
    let error =
        programs.export(member, &[]).await.err().with_context(|| format!("no rejection with {cause:?}"))?;
    ensure!(error.to_string().contains(cause), "{error}");
    Ok(())
}

async fn filled(
    programs: &Programs,
    cluster: &mut Cluster,
    rng: &mut SeededRng,
) -> anyhow::Result<(u64, i64, u32)> {
    programs.start_etcd(&mut cluster[0])?;
    fill(&cluster[0], 6 << 20, rng).await?;
    state_of(&cluster[0]).await
}

pub(super) async fn bad_directories(programs: &Programs, rng: &mut SeededRng) -> anyhow::Result<()> {
    let mut cluster = programs.prepare(1, |plan| plan.flags(&QUICK_ELECTION))?;
    let state = filled(programs, &mut cluster, rng).await?;
    let (dir, second) = (cluster[0].data_dir(), cluster.prepare_member(&programs.graven.path)?);
    set_variable(&mut cluster[second]);
    cluster[second].set_flag(&format!("--data-dir={}", dir.display()));
    cluster[second].set_flag("--initial-cluster-state=existing");
    is_rejected(programs, &mut cluster[second], "stop the etcd that runs on it first").await?;
    let member = &mut cluster[0];
    export_is_rejected(programs, member, "stop the etcd that runs on it first").await?;
    member.terminate().await?;

    // The flag overrides the image's variable.
    member.set_flag("--adopt-etcd-data=false");
    is_rejected_unchanged(programs, member, "start with --adopt-etcd-data").await?;
    member.unset_flag("--adopt-etcd-data");
    for (file, offset, length, cause) in [
        ("member/wal/0000000000000000-0000000000000000.wal", 100_000, 1, "is corrupt at byte"),
        // Pages of history, which are read only after the new files have been created.
        ("member/snap/db", 3 << 20, 1 << 20, "corrupt"),
    ] {
        let (file, mut bytes) =
            (File::options().read(true).write(true).open(dir.join(file))?, vec![0; length]);
        file.read_exact_at(&mut bytes, offset)?;
        file.write_all_at(&bytes.iter().map(|byte| !byte).collect::<Vec<_>>(), offset)?;
        is_rejected_unchanged(programs, member, cause).await?;
        file.write_all_at(&bytes, offset)?;
    }

    programs.start_graven(member)?;
    serving(member).await?;
    ensure!(state_of(member).await? == state, "VIOLATION: the data differs from etcd's");
    ensure!(member.log().contains("converting etcd's database"), "no progress was logged");
    export_is_rejected(programs, member, "stop the member first").await?;
    member.terminate().await?;
    let before = dir_contents(&dir);
    programs.start_etcd(member)?;
    ensure!(
        !member.exited().await?.success() && dir_contents(&dir) == before,
        "etcd has run on Graven's files"
    );
    println!("a running or corrupt etcd's directory is rejected, and etcd fails on a converted one");
    cluster.close();
    Ok(())
}

/// The data directory is a mount point, with room for one program's files only.
pub(super) async fn small_mount(programs: &Programs, rng: &mut SeededRng) -> anyhow::Result<()> {
    let (mut cluster, mut disks) =
        (programs.prepare(1, |plan| plan.flags(&QUICK_ELECTION))?, Disks::default());
    disks.mount(&cluster[0])?;
    let dir = cluster[0].data_dir();
    fs::create_dir(&dir)?;
    ensure!(Command::new("mount").arg("--bind").args([&dir, &dir]).status()?.success(), "cannot mount");
    let state = filled(programs, &mut cluster, rng).await?;
    let member = &mut cluster[0];
    member.terminate().await?;
    disks.leave_free(member, 100 << 20)?;
    is_rejected_unchanged(programs, member, "not enough space in").await?;
    disks.free(member)?;
    programs.start_graven(member)?;
    serving(member).await?;
    member.terminate().await?;

    disks.leave_free(member, 100 << 20)?;
    let before = dir_contents(&dir);
    export_is_rejected(programs, member, "not enough space in").await?;
    ensure!(dir_contents(&dir) == before, "the rejected export has changed files");
    disks.free(member)?;
    programs.export(member, &[]).await?;
    programs.start_etcd(member)?;
    serving(member).await?;
    ensure!(state_of(member).await? == state, "VIOLATION: the data has changed");
    member.kill()?;
    println!("too little space is rejected in both directions, and a mount point is converted");
    disks.close_checked(cluster)
}
