//! A member with corrupt files recovers without an operator, and no acknowledged write is lost.

use std::fs::{self, File};
use std::io::{ErrorKind, Read as _};
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, Member, Plan, Role, eventually};
use harness::test_support::{TIMEOUT, server_binary, until};

use super::snapshots::etcd;

const FLAGS: &[&str] = &["--scrub-interval=1s", "--wal-segment-bytes=1048576", "--max-request-bytes=65536"];
const QUARANTINED: &str = "put the damaged files aside";
const WAL_RECREATED: &str = "the log begun anew, nothing is lost";

/// A description, the function that corrupts the files, and the log message that must follow.
type Corruption = (&'static str, fn(&Member) -> Result<()>, &'static str);

/// After the first repair, the database has all keys and the WAL does not.
const WHILE_DOWN: [Corruption; 6] = [
    (
        "the headers of the log",
        |member| segments(member)?.iter().try_for_each(|file| corrupt_at(file, 20, 8)),
        QUARANTINED,
    ),
    ("a frame of the log", frame, QUARANTINED),
    ("the meta pages", |member| corrupt_at(&database(member), 0, 8192), QUARANTINED),
    (
        "a truncated database",
        |member| Ok(File::options().write(true).open(database(member))?.set_len(8192)?),
        QUARANTINED,
    ),
    ("a lost database", |member| Ok(fs::remove_file(database(member))?), QUARANTINED),
    ("the small files", small_files, "ready to serve client requests"),
];

const WHILE_UP: [Corruption; 2] = [
    ("a page, while it runs", |member| corrupt_text(&[database(member)], "first value"), QUARANTINED),
    ("a frame, while it runs", frame, WAL_RECREATED),
];

fn database(member: &Member) -> PathBuf {
    member.data_dir().join("member/db")
}

fn segments(member: &Member) -> Result<Vec<PathBuf>> {
    let dir = fs::read_dir(member.dir().join("log-disk"))
        .or_else(|_| fs::read_dir(member.data_dir().join("member/wal")))?;
    Ok(dir
        .flatten()
        .map(|entry| entry.path())
        .filter(|path| path.extension().is_some_and(|ending| ending == "wal"))
        .collect())
}

fn frame(member: &Member) -> Result<()> {
    corrupt_text(&segments(member)?, "recent value")
}

fn small_files(member: &Member) -> Result<()> {
    let names = ["peers", "quota", "record", "repairs", "revision-times", "wal-method"];
    Ok(names.iter().try_for_each(|name| fs::write(member.data_dir().join("member").join(name), b"\xff\0"))?)
}

fn corrupt_at(file: &Path, offset: usize, bytes: usize) -> Result<()> {
    overwrite(&File::options().write(true).open(file)?, offset, bytes)
}

fn overwrite(file: &File, offset: usize, bytes: usize) -> Result<()> {
    file.write_all_at(&vec![0xa5; bytes], offset as u64)?;
    Ok(file.sync_all()?)
}

fn corrupt_text(files: &[PathBuf], text: &str) -> Result<()> {
    let mut targets = Vec::new();
    for path in files {
        let mut file = match File::options().read(true).write(true).open(path) {
            // A running member has released this segment since it was listed.
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            opened => opened?,
        };
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        let found = bytes.windows(text.len()).enumerate().filter(|(_, found)| *found == text.as_bytes());
        targets.extend(found.map(|(offset, _)| (file.try_clone(), offset)));
    }
    ensure!(!targets.is_empty(), "{text:?} is not in {files:?}");
    // All files were opened first, because the member may quarantine a file as soon as it is corrupt.
    targets.into_iter().try_for_each(|(file, offset)| overwrite(&file?, offset, 1))
}

async fn wait_for_peer_file(member: &Member) -> Result<()> {
    let read = || fs::read_to_string(member.data_dir().join("member/peers"));
    eventually("the member stores its peers", async || Ok(read().map(drop)?)).await
}

/// Applies each kind of corruption to `victim` while member 0 is the leader.
async fn repair_each_corruption(mut cluster: Cluster, victim: usize) -> Result<()> {
    cluster.put("first", &"first value".repeat(2)).await?;
    for (round, (what, corrupt, message)) in WHILE_DOWN.into_iter().chain(WHILE_UP).enumerate() {
        cluster.move_leader(0).await?;
        // Corruption can be distinguished from a torn write only if a later write follows it.
        let later: String = harness::test_support::incompressible(12_000)
            .iter()
            .map(|byte| char::from(byte & 0x7f))
            .collect();
        for value in [&"recent value".repeat(2), &later, what] {
            cluster.put("round", value).await?;
            cluster.converged().await?;
        }
        wait_for_peer_file(&cluster[victim]).await?;
        let count_before = cluster[victim].log().matches(message).count();
        let _ = fs::remove_file(cluster[victim].data_dir().join("member/repairs"));
        if round < WHILE_DOWN.len() {
            cluster[victim].kill()?;
        }
        corrupt(&cluster[victim])?;
        if round < WHILE_DOWN.len() {
            cluster[victim].start()?;
        }
        until(what, async || Ok(cluster[victim].log().matches(message).count() > count_before)).await?;
        cluster.put("meanwhile", what).await?;
        cluster[victim].ready().await?;
        cluster.converged().await?;
        assert_eq!(cluster[victim].client().get_local("round").await?.as_deref(), Some(what));
    }
    assert_eq!(fs::read_dir(cluster[victim].data_dir().join("member/damaged"))?.count(), 1);
    Ok(())
}

#[tokio::test]
async fn a_learner_repairs_each_kind_of_file() -> Result<()> {
    let mut cluster = Plan::of(1).flags(FLAGS).start().await?;
    let learner = cluster.join(server_binary(), Role::Learner).await?;
    repair_each_corruption(cluster, learner).await
}

/// Corrupts the database, and extends it with a hole that makes it larger than the free space of its disk.
fn corrupt_and_enlarge(member: &Member) -> Result<()> {
    let disk = rustix::fs::statvfs(member.data_dir())?;
    corrupt_at(&database(member), 0, 8192)?;
    Ok(File::options().write(true).open(database(member))?.set_len(disk.f_blocks * disk.f_frsize)?)
}

async fn repair_on_a_small_disk(cluster: &mut Cluster) -> Result<()> {
    cluster.put("key", "value").await?;
    wait_for_peer_file(&cluster[2]).await?;
    cluster[2].kill()?;
    cluster[1].kill()?;
    corrupt_and_enlarge(&cluster[2])?;
    let before = cluster[2].log().len();
    cluster[2].start()?;
    let message = "keeping the corrupt files until the other members have a quorum";
    until(message, async || Ok(cluster[2].log()[before..].contains(message))).await?;
    let quarantine = cluster[2].data_dir().join("member/damaged");
    assert!(quarantine.exists());
    cluster.start().await?;
    cluster.converged().await?;
    assert_eq!(cluster[2].client().get_local("key").await?.as_deref(), Some("value"));
    assert!(!quarantine.exists());
    Ok(())
}

#[tokio::test]
async fn a_new_member_and_a_forced_cluster_keep_the_files_of_earlier_repairs() -> Result<()> {
    let mut cluster = Plan::of(1).flags(FLAGS).prepare()?;
    let (dir, log_dir) = (cluster[0].data_dir().join("member"), cluster[0].dir().join("log-disk"));
    cluster[0].set_flag(&format!("--wal-dir={}", log_dir.display()));
    fs::create_dir_all(log_dir.join("damaged/5"))?;
    cluster.start().await?;
    assert!(log_dir.join("damaged.1/5").exists());

    cluster[0].kill()?;
    [&dir, &log_dir].iter().try_for_each(|parent| fs::create_dir_all(parent.join("damaged/6")))?;
    fs::write(dir.join("repairs"), "6 a page\n7 a page\n")?;
    cluster[0].set_flag("--force-new-cluster");
    cluster.start().await?;
    assert!(dir.join("damaged.1/6").exists() && log_dir.join("damaged.2/6").exists());
    Ok(())
}

#[tokio::test]
async fn the_log_of_another_member_is_rejected_also_beside_a_corrupt_database() -> Result<()> {
    let mut cluster = Plan::of(3).start().await?;
    wait_for_peer_file(&cluster[2]).await?;
    cluster[1..].iter_mut().try_for_each(Member::kill)?;
    let [other_log, log] = [1, 2].map(|member| cluster[member].data_dir().join("member/wal"));
    fs::remove_dir_all(&log)?;
    fs::rename(other_log, &log)?;

    for is_corrupt in [false, true] {
        if is_corrupt {
            corrupt_at(&database(&cluster[2]), 0, 8192)?;
        }
        let before = cluster[2].log().len();
        cluster[2].start()?;
        assert_eq!(cluster[2].exited().await?.code(), Some(1));
        assert!(cluster[2].log()[before..].contains("they do not belong together"), "{}", cluster[2].log());
        assert!(!cluster[2].data_dir().join("member/damaged").exists());
    }
    Ok(())
}

#[tokio::test]
async fn one_of_two_voters_keeps_its_files_and_stops() -> Result<()> {
    let mut cluster = Plan::of(2).start().await?;
    wait_for_peer_file(&cluster[1]).await?;
    cluster[1].kill()?;
    corrupt_at(&database(&cluster[1]), 0, 8192)?;
    cluster[1].start()?;
    assert_eq!(cluster[1].exited().await?.code(), Some(1));
    assert!(
        cluster[1].log().contains("no quorum without it")
            && !cluster[1].data_dir().join("member/damaged").exists()
    );
    Ok(())
}

#[tokio::test]
#[ignore = "needs etcd in GRAVEN_ETCD"]
async fn beside_etcd_a_member_repairs_itself_also_on_a_small_disk() -> Result<()> {
    let mut cluster = Plan::mix(&[&etcd()?, &etcd()?, server_binary()]).start().await?;
    cluster.move_leader(0).await?;
    cluster.put("key", "value").await?;
    cluster.converged().await?;
    wait_for_peer_file(&cluster[2]).await?;
    cluster[2].kill()?;
    corrupt_at(&database(&cluster[2]), 0, 8192)?;
    cluster.start().await?;
    assert!(cluster[2].log().contains(QUARANTINED));
    cluster.converged().await?;
    cluster.move_leader(2).await?;

    cluster.move_leader(0).await?;
    fs::remove_dir_all(cluster[2].data_dir().join("member/damaged"))?;
    repair_on_a_small_disk(&mut cluster).await
}

mod timed {
    use super::*;

    #[tokio::test]
    #[ignore = "timed: run by .ci/run timed"]
    async fn a_leader_with_a_separate_wal_dir_repairs_each_kind_of_file() -> Result<()> {
        let mut cluster = Plan::of(3).real_timers().flags(FLAGS).prepare()?;
        let flag = format!("--wal-dir={}", cluster[0].dir().join("log-disk").display());
        cluster[0].set_flag(&flag);
        cluster.start().await?;
        repair_each_corruption(cluster, 0).await
    }
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn a_small_disk_loses_the_corrupt_files_once_the_others_have_a_quorum() -> Result<()> {
        let mut cluster = Plan::of(3).flags(FLAGS).start().await?;
        wait_for_peer_file(&cluster[2]).await?;
        cluster[2].kill()?;
        // The files of an earlier repair are deleted while the member runs.
        let quarantine = cluster[2].data_dir().join("member/damaged");
        fs::create_dir_all(quarantine.join("5"))?;
        let disk = rustix::fs::statvfs(&quarantine)?;
        File::create(quarantine.join("5/db"))?.set_len(disk.f_blocks * disk.f_frsize)?;
        cluster.start().await?;
        cluster[2].logs("deleted the corrupt files because the disk is short of space").await?;
        assert!(!quarantine.exists());
        cluster.converged().await?;

        repair_on_a_small_disk(&mut cluster).await
    }

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn a_member_with_another_history_is_not_repaired() -> Result<()> {
        let mut cluster = Plan::of(3).start().await?;
        wait_for_peer_file(&cluster[2]).await?;
        cluster[2].kill()?;
        corrupt_at(&database(&cluster[2]), 0, 8192)?;
        File::create(cluster[2].data_dir().join("member/wal/diverged"))?;
        cluster[2].start()?;
        assert_eq!(cluster[2].exited().await?.code(), Some(1));
        cluster[2].logs("from another history").await?;
        assert!(!cluster[2].data_dir().join("member/damaged").exists());
        Ok(())
    }

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn a_member_whose_program_was_replaced_restarts_and_pings_the_watchdog() -> Result<()> {
        let mut cluster = Plan::of(3).on_disk().flags(FLAGS).prepare()?;
        let (program, socket) = (cluster.dir().join("graven"), cluster.dir().join("notify"));
        if fs::hard_link(server_binary().canonicalize()?, &program).is_err() {
            // If this process wrote the copy, another test's child could inherit the open file and keep it
            // busy.
            ensure!(std::process::Command::new("cp").arg(server_binary()).arg(&program).status()?.success());
        }
        cluster[2].program.clone_from(&program);
        cluster.start().await?;
        cluster.put("first", &"first value".repeat(2)).await?;
        cluster.converged().await?;
        wait_for_peer_file(&cluster[2]).await?;
        cluster.iter_mut().try_for_each(Member::kill)?;
        corrupt_at(&database(&cluster[2]), 0, 8192)?;

        let systemd = UnixDatagram::bind(&socket)?;
        systemd.set_read_timeout(Some(TIMEOUT))?;
        let variables = [("NOTIFY_SOCKET", socket.display().to_string()), ("WATCHDOG_USEC", "300000".into())];
        cluster[2].environment = variables.map(|(name, value)| (name.to_owned(), value)).into();
        // The member opens its log output first, and a FIFO holds it there until the program is replaced.
        let fifo = cluster.dir().join("fifo");
        rustix::fs::mkfifoat(rustix::fs::CWD, &fifo, rustix::fs::Mode::RWXU)?;
        cluster[2].set_flag(&format!("--log-outputs=stderr,{}", fifo.display()));
        cluster[2].start()?;
        fs::remove_file(&program)?;
        fs::write(&program, "another version")?;
        let _reader = File::options().read(true).write(true).open(&fifo)?;

        cluster[2].logs(QUARANTINED).await?;
        // Without its peers the member cannot become ready.
        for _ in 0..3 {
            let mut state = [0; 64];
            let bytes = systemd.recv(&mut state)?;
            assert_eq!(&state[..bytes], b"WATCHDOG=1");
        }
        let pid = cluster[2].pid().unwrap_or_default();
        assert_eq!(fs::read_to_string(format!("/proc/{pid}/comm"))?, "graven\n");
        Ok(())
    }
}
