//! A member with corrupt files recovers without an operator, and no acknowledged write is lost.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, Member, Plan, Role, eventually};
use test_support::server_binary;

use super::snapshots::etcd;

const FLAGS: &[&str] = &["--scrub-interval=1s", "--wal-segment-bytes=1048576", "--max-request-bytes=65536"];
const ASIDE: &str = "put the damaged files aside";
const RENEWED: &str = "the log begun anew, nothing is lost";

/// A description, the function that corrupts the files, and the log message that must follow.
type Damage = (&'static str, fn(&Member) -> Result<()>, &'static str);

/// After the first repair, the database has all keys and the WAL does not.
const WHILE_DOWN: [Damage; 6] = [
    (
        "the headers of the log",
        |member| segments(member)?.iter().try_for_each(|file| garble(file, 20, 8)),
        ASIDE,
    ),
    ("a frame of the log", frame, ASIDE),
    ("the meta pages", |member| garble(&database(member), 0, 8192), ASIDE),
    (
        "a database cut short",
        |member| Ok(File::options().write(true).open(database(member))?.set_len(8192)?),
        ASIDE,
    ),
    ("a lost database", |member| Ok(fs::remove_file(database(member))?), ASIDE),
    ("the small files", small_files, "ready to serve client requests"),
];

const WHILE_UP: [Damage; 2] = [
    ("a page, while it runs", |member| garble_text(&[database(member)], "first value"), ASIDE),
    ("a frame, while it runs", frame, RENEWED),
];

fn database(member: &Member) -> PathBuf {
    member.data_dir().join("member/db")
}

fn segments(member: &Member) -> Result<Vec<PathBuf>> {
    let folder = fs::read_dir(member.dir().join("log-disk"))
        .or_else(|_| fs::read_dir(member.data_dir().join("member/wal")))?;
    Ok(folder
        .flatten()
        .map(|entry| entry.path())
        .filter(|path| path.extension().is_some_and(|ending| ending == "wal"))
        .collect())
}

fn frame(member: &Member) -> Result<()> {
    garble_text(&segments(member)?, "recent value")
}

fn small_files(member: &Member) -> Result<()> {
    let names = ["peers", "quota", "repairs", "wal-method"];
    Ok(names.iter().try_for_each(|name| fs::write(member.data_dir().join("member").join(name), b"\xff\0"))?)
}

fn garble(file: &Path, offset: usize, bytes: usize) -> Result<()> {
    overwrite(&File::options().write(true).open(file)?, offset, bytes)
}

fn overwrite(file: &File, offset: usize, bytes: usize) -> Result<()> {
    file.write_all_at(&vec![0xa5; bytes], offset as u64)?;
    Ok(file.sync_all()?)
}

fn garble_text(files: &[PathBuf], text: &str) -> Result<()> {
    let mut places = Vec::new();
    for file in files {
        let bytes = fs::read(file)?;
        let found = bytes.windows(text.len()).enumerate().filter(|(_, found)| *found == text.as_bytes());
        places.extend(found.map(|(offset, _)| (File::options().write(true).open(file), offset)));
    }
    ensure!(!places.is_empty(), "{text:?} is not in {files:?}");
    // All files were opened first, because the member may quarantine a file as soon as it is corrupt.
    places.into_iter().try_for_each(|(file, offset)| overwrite(&file?, offset, 1))
}

/// Waits until the member has stored its peer list.
async fn knows_its_peers(member: &Member) -> Result<()> {
    let read = || fs::read_to_string(member.data_dir().join("member/peers"));
    eventually("it notes its peers", async || Ok(read().map(drop)?)).await
}

/// Applies each kind of corruption to `victim` while member 0 is the leader.
async fn drill(mut cluster: Cluster, victim: usize) -> Result<()> {
    cluster.put("first", &"first value".repeat(2)).await?;
    for (round, (what, damage, says)) in WHILE_DOWN.into_iter().chain(WHILE_UP).enumerate() {
        cluster.move_leader(0).await?;
        // Corruption can be distinguished from a torn write only if a later write follows it.
        for value in [&"recent value".repeat(2), &"later".repeat(2000), what] {
            cluster.put("round", value).await?;
            cluster.converged().await?;
        }
        knows_its_peers(&cluster[victim]).await?;
        let said = cluster[victim].log().matches(says).count();
        let _ = fs::remove_file(cluster[victim].data_dir().join("member/repairs"));
        if round < WHILE_DOWN.len() {
            cluster[victim].kill()?;
        }
        damage(&cluster[victim])?;
        if round < WHILE_DOWN.len() {
            cluster[victim].start()?;
        }
        eventually(what, async || {
            ensure!(cluster[victim].log().matches(says).count() > said, "it has not said {says:?}");
            Ok(())
        })
        .await?;
        cluster.put("meanwhile", what).await?;
        cluster[victim].ready().await?;
        cluster.converged().await?;
        assert_eq!(cluster[victim].client().get_local("round").await?.as_deref(), Some(what));
    }
    assert_eq!(fs::read_dir(cluster[victim].data_dir().join("member/damaged"))?.count(), 1);
    Ok(())
}

#[tokio::test]
async fn a_leader_repairs_each_kind_of_file() -> Result<()> {
    drill(Plan::of(3).flags(FLAGS).start().await?, 0).await
}

#[tokio::test]
async fn a_follower_with_a_disk_for_its_log_repairs_each_kind_of_file() -> Result<()> {
    let mut cluster = Plan::of(3).flags(FLAGS).prepare()?;
    let flag = format!("--wal-dir={}", cluster[1].dir().join("log-disk").display());
    cluster[1].set_flag(&flag);
    cluster.start().await?;
    drill(cluster, 1).await
}

#[tokio::test]
async fn a_learner_repairs_each_kind_of_file() -> Result<()> {
    let mut cluster = Plan::of(1).flags(FLAGS).start().await?;
    let learner = cluster.join(server_binary(), Role::Learner).await?;
    drill(cluster, learner).await
}

/// The vote of the corrupt member could elect a leader that lacks an acknowledged write.
#[tokio::test]
async fn a_member_under_repair_elects_nobody_even_after_a_crash() -> Result<()> {
    let mut cluster = Plan::of(3).start().await?;
    knows_its_peers(&cluster[1]).await?;
    cluster.move_leader(0).await?;
    cluster[2].kill()?;
    cluster.put("acknowledged", "by 0 and 1").await?;
    cluster.iter_mut().try_for_each(Member::kill)?;
    garble(&database(&cluster[1]), 0, 8192)?;
    cluster[1].start()?;
    cluster[1].says(ASIDE).await?;
    cluster[1].kill()?;
    let before = cluster[2].log().len();
    cluster[1].start()?;
    cluster[2].start()?;
    eventually("the two give up on a leader", async || {
        ensure!(cluster[2].log()[before..].contains("failed to publish local member"));
        Ok(())
    })
    .await?;
    cluster.start().await?;
    cluster.converged().await?;
    assert_eq!(cluster[1].client().get_local("acknowledged").await?.as_deref(), Some("by 0 and 1"));
    cluster[0].kill()?;
    cluster.put("it votes", "again").await.map(drop)
}

#[tokio::test]
async fn one_of_two_voters_keeps_its_files_and_stops() -> Result<()> {
    let mut cluster = Plan::of(2).start().await?;
    knows_its_peers(&cluster[1]).await?;
    cluster[1].kill()?;
    garble(&database(&cluster[1]), 0, 8192)?;
    cluster[1].start()?;
    assert_eq!(cluster[1].ended().await?.code(), Some(1));
    assert!(
        cluster[1].log().contains("no quorum without it")
            && !cluster[1].data_dir().join("member/damaged").exists()
    );
    Ok(())
}

#[tokio::test]
#[ignore = "needs etcd in GRAVEN_ETCD"]
async fn beside_etcd_a_member_repairs_itself() -> Result<()> {
    let mut cluster = Plan::mix(&[&etcd()?, &etcd()?, server_binary()]).start().await?;
    cluster.move_leader(0).await?;
    cluster.put("key", "value").await?;
    cluster.converged().await?;
    knows_its_peers(&cluster[2]).await?;
    cluster[2].kill()?;
    garble(&database(&cluster[2]), 0, 8192)?;
    cluster.start().await?;
    assert!(cluster[2].log().contains(ASIDE));
    cluster.converged().await?;
    cluster.move_leader(2).await
}
