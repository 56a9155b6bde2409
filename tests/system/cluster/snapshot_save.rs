//! `snapshot save`: where it writes, and when it says that a snapshot may be old.

use std::fs;
use std::os::unix::fs::{FileTypeExt as _, symlink};
use std::path::Path;
use std::process::{Command, Output};

use anyhow::{Result, ensure};
use api::etcdserverpb::alarm_request::AlarmAction;
use api::etcdserverpb::{AlarmRequest, AlarmType};
use cluster_tests::{Member, Plan, Role, eventually};
use harness::test_support::{TestCommand, binary, server_binary};

use super::snapshots::etcd;

const MAY_BE_OLD: i32 = 8;
const VALUE: &str = "the last acknowledged value";

async fn run(program: &Path, member: &Member, words: &[&str], file: &Path) -> Result<Output> {
    let mut command = Command::for_test(program);
    command.env_reset().args(["--endpoints", &member.endpoint(), "snapshot", "save"]).args(words).arg(file);
    Ok(tokio::task::spawn_blocking(move || command.output()).await??)
}

/// Must succeed, however long the member takes to catch up.
async fn save(member: &Member, file: impl AsRef<Path>) -> Result<Output> {
    let output = run(&binary("gravenctl"), member, &["--dial-timeout=2m"], file.as_ref()).await?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(output)
}

fn has_value(snapshot: &[u8]) -> bool {
    snapshot.windows(VALUE.len()).any(|part| part == VALUE.as_bytes())
}

async fn assert_may_be_old(member: &Member, file: &Path) -> Result<()> {
    let output = run(&binary("gravenctl"), member, &[], file).await?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(MAY_BE_OLD) && stderr.contains("may be old"), "{output:?}");
    let status = Command::for_test(binary("gravenutl")).args(["snapshot", "status"]).arg(file).output()?;
    assert!(status.status.success(), "{status:?}");
    Ok(())
}

#[tokio::test]
async fn stdout_a_pipe_and_the_target_of_a_link_get_the_snapshot() -> Result<()> {
    let cluster = Plan::of(1).start().await?;
    cluster.put("key", VALUE).await?;
    let [pipe, link, target] = ["pipe", "link", "target"].map(|name| cluster.dir().join(name));
    symlink("target", &link)?;
    save(&cluster[0], &link).await?;
    assert!(link.is_symlink() && has_value(&fs::read(&target)?));

    ensure!(Command::new("mkfifo").arg(&pipe).status()?.success());
    let read = pipe.clone();
    let reader = std::thread::spawn(|| fs::read(read));
    let output = save(&cluster[0], &pipe).await?;
    assert!(output.stdout.is_empty() && pipe.metadata()?.file_type().is_fifo());

    let piped = reader.join().expect("it only reads")?;
    for snapshot in
        [piped, save(&cluster[0], "-").await?.stdout, save(&cluster[0], "/dev/stdout").await?.stdout]
    {
        // Whole pages and the hash, and no message.
        assert!(has_value(&snapshot) && snapshot.len() % 512 == 32);
    }
    Ok(())
}

#[tokio::test]
async fn learners_replicas_and_members_with_alarms_catch_up() -> Result<()> {
    let mut cluster = Plan::of(1).start().await?;
    let learner = cluster.join(server_binary(), Role::Learner).await?;
    for flag in ["--replica=false", "--replica=true"] {
        cluster[learner].kill()?;
        cluster[learner].set_flag(flag);
        cluster[learner].start()?;
        cluster[learner].ready().await?;
        cluster.put("key", VALUE).await?;
        assert!(has_value(&save(&cluster[learner], "-").await?.stdout), "{flag}");
    }
    for alarm in [AlarmType::Nospace, AlarmType::Corrupt] {
        let request =
            AlarmRequest { action: AlarmAction::Activate.into(), member_id: 42, alarm: alarm.into() };
        eventually("an alarm", async || Ok(cluster[0].client().maintenance().alarm(request).await?)).await?;
        save(&cluster[0], "-").await?;
    }
    Ok(())
}

#[tokio::test]
async fn without_a_quorum_the_file_stays_and_only_etcdctl_succeeds() -> Result<()> {
    let mut cluster = Plan::of(2).start().await?;
    cluster[1].kill()?;
    let [file, etcdctl] = ["snapshot", "etcdctl"].map(|name| cluster.dir().join(name));
    assert_may_be_old(&cluster[0], &file).await?;
    symlink(binary("gravenctl"), &etcdctl)?;
    let output = run(&etcdctl, &cluster[0], &[], &file).await?;
    assert!(output.status.success(), "{output:?}");
    Ok(())
}

#[tokio::test]
#[ignore = "needs etcd in GRAVEN_ETCD"]
async fn beside_etcd_only_a_voter_with_a_quorum_confirms_its_snapshot() -> Result<()> {
    let etcd = etcd()?;
    let mut cluster = Plan::mix(&[&etcd, &etcd]).flags(&["--strict-reconfig-check=false"]).start().await?;
    let (learner, file) = (cluster.join(&etcd, Role::Learner).await?, cluster.dir().join("snapshot"));
    cluster.put("key", VALUE).await?;
    assert!(has_value(&save(&cluster[1], "-").await?.stdout));
    assert_may_be_old(&cluster[learner], &file).await?;
    cluster[1].kill()?;
    assert_may_be_old(&cluster[0], &file).await
}
