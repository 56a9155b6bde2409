//! Forcing a learner. `cluster/recovery.rs` forces voters.

use std::fs;
use std::io::Read as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, Member, Plan, Role, eventually};
use harness::test_support::{TestCommand, server_binary, until};
use rustix::fs::{CWD, Mode, mkfifoat};
use serde_json::Value;

use super::witness::{ctl, expect_forced, expect_old_peer_to_stop, run};

async fn utl(member: &Member, words: &[&str]) -> Result<String> {
    let data_dir = format!("--data-dir={}", member.data_dir().display());
    let (stdout, stderr, is_ok) = run("gravenutl", &[words, &["--timeout=2m", &data_dir]].concat()).await?;
    ensure!(is_ok, "{stderr}");
    Ok(stdout)
}

/// Starts the voter, and adds a learner. Returns their revision.
async fn add_learner(cluster: &mut Cluster) -> Result<i64> {
    cluster.start().await?;
    cluster.join(server_binary(), Role::Learner).await?;
    cluster.put("key", "kept").await?;
    cluster.converged().await
}

fn format_of(member: &Member) -> Result<String> {
    Ok(fs::read_to_string(member.data_dir().join("member/GRAVEN"))?)
}

/// Each way to force the learner is refused until its voter is lost. Another such member then joins it.
async fn force_after_a_voter_of(program: &Path) -> Result<()> {
    let mut cluster = Plan::mix(&[program]).real_timers().prepare()?;
    let kept = add_learner(&mut cluster).await?;
    let (learner, is_refusal) = (&mut cluster[1], |text: &str| {
        text.contains("has a leader") || text.contains("may have later writes")
    });
    let (format, marker) = (format_of(learner)?, learner.data_dir().join("member/force"));
    assert!(is_refusal(&utl(learner, &["force"]).await.unwrap_err().to_string()));
    learner.kill()?;
    let logged = learner.log().len();
    learner.set_flag("--force-new-cluster=true");
    learner.start()?;
    assert!(!learner.exited().await?.success() && is_refusal(&learner.log()[logged..]));
    // The learner has crashed after it accepted a request, and the voter has returned.
    learner.unset_flag("--force-new-cluster");
    fs::write(&marker, "")?;
    learner.start()?;
    learner.ready().await?;
    assert!(!marker.exists() && format_of(learner)? == format);
    assert_eq!(cluster[0].client().members().await?.len(), 2);

    cluster[0].pause()?;
    let output = utl(&cluster[1], &["force"]).await?;
    assert!(output.contains(&format!("up to revision {kept}")), "{output}");
    let revision = expect_forced(&cluster[1], kept).await?;
    cluster[0].kill()?;
    cluster.join(program, Role::Learner).await?;
    cluster.put("other", "value").await?;
    assert!(cluster.converged().await? > revision);
    Ok(())
}

#[tokio::test]
#[ignore = "needs etcd in GRAVEN_ETCD"]
async fn beside_etcd_a_learner_is_forced_only_once_its_voter_is_lost() -> Result<()> {
    force_after_a_voter_of(&crate::cluster::snapshots::etcd()?).await
}

#[tokio::test]
async fn a_crash_at_any_step_raises_the_revision_once() -> Result<()> {
    let mut cluster = Plan::of(1).prepare()?;
    let kept = add_learner(&mut cluster).await?;
    cluster[1].terminate().await?;
    let lost = cluster.put("key", "lost").await?;
    cluster[0].kill()?;
    let learner = &mut cluster[1];
    let (dir, format) = (learner.data_dir().join("member"), format_of(learner)?);
    let (database, raised) = (fs::read(dir.join("db"))?, format.replace('6', "7"));

    // A directory in place of the marker ends the start after its write to the log.
    fs::create_dir(dir.join("force"))?;
    learner.start()?;
    assert!(!learner.exited().await?.success());
    assert!(format_of(learner)? == raised && raised != format);
    fs::remove_dir(dir.join("force"))?;
    fs::write(dir.join("db"), database)?;
    let error = utl(learner, &["export", "--in-place"]).await.unwrap_err().to_string();
    assert!(error.contains("just forced"), "{error}");

    // The marker is left before a checkpoint and after one, and then the flag.
    let mut first = None;
    for flag in ["false", "false", "true"] {
        fs::write(dir.join("force"), "")?;
        learner.kill()?;
        learner.set_flag(&format!("--force-new-cluster={flag}"));
        learner.start()?;
        let revision = expect_forced(learner, kept).await?;
        assert_eq!(*first.get_or_insert(revision), revision);
        eventually("the format is lowered", async || {
            ensure!(format_of(learner)? == format);
            Ok(())
        })
        .await?;
    }
    let (_, stderr, is_ok) = ctl(learner, &["watch", "key", &format!("--rev={}", lost + 1)]).await?;
    assert!(!is_ok && stderr.contains("compacted"), "{stderr}");
    expect_old_peer_to_stop(&mut cluster[0]).await
}

#[tokio::test]
async fn a_diverged_replica_is_forced_only_by_the_flag() -> Result<()> {
    let mut cluster = Plan::of(1).start().await?;
    cluster.join(server_binary(), Role::Replica).await?;
    cluster.put("key", "kept").await?;
    let (kept, id) = (cluster.converged().await?, cluster[1].id().await?);
    cluster[1].terminate().await?;
    cluster[0].kill()?;
    let replica = &mut cluster[1];
    let state = format!(r#"{{"member_id":{id},"is_diverged":true,"complete":[null,null]}}"#);
    fs::write(replica.data_dir().join("member/replica"), state)?;
    replica.start()?;
    eventually("the replica responds", async || Ok(replica.client().status().await?)).await?;
    for dry_run in ["--dry-run=true", "--dry-run=false"] {
        let error = utl(replica, &["force", dry_run]).await.unwrap_err().to_string();
        assert!(error.contains("data differs"), "{error}");
    }
    replica.kill()?;
    replica.set_flag("--force-new-cluster=true");
    replica.start()?;
    expect_forced(replica, kept).await.map(drop)
}

/// Returns a cluster whose voter is dead, and the revision of its replica.
async fn replica_without_voter(prepare: impl FnOnce(&mut Member) -> Result<()>) -> Result<(Cluster, i64)> {
    let mut cluster = Plan::of(1).start().await?;
    cluster.add(server_binary(), Role::Replica).await?;
    prepare(&mut cluster[1])?;
    cluster[1].start()?;
    cluster[1].ready().await?;
    cluster.put("key", "kept").await?;
    let kept = cluster.converged().await?;
    cluster[0].kill()?;
    restart_without_leader(&mut cluster[1]).await?;
    Ok((cluster, kept))
}

/// A running replica would remember its leader for the long election timeout of the tests.
async fn restart_without_leader(replica: &mut Member) -> Result<()> {
    replica.terminate().await?;
    replica.start()?;
    eventually("the replica responds", async || Ok(replica.client().status().await?)).await?;
    Ok(())
}

/// Both the dry run and the command refuse with these texts, and the member still runs unchanged.
async fn expect_refusal(member: &Member, texts: &[&str]) -> Result<()> {
    for dry_run in ["--dry-run=true", "--dry-run=false"] {
        let error = utl(member, &["force", dry_run]).await.unwrap_err().to_string();
        assert!(texts.iter().all(|text| error.contains(text)), "{error}");
    }
    assert!(member.is_running() && !member.data_dir().join("member/force").exists());
    Ok(())
}

#[tokio::test]
async fn a_replica_with_later_writes_prevents_forcing() -> Result<()> {
    let mut cluster = Plan::of(1).flags(&["--max-learners=2"]).start().await?;
    for _ in 0..2 {
        cluster.join(server_binary(), Role::Replica).await?;
    }
    cluster.put("key", "old").await?;
    let old = cluster.converged().await?;
    cluster[1].terminate().await?;
    let kept = cluster.put("key", "kept").await?;
    cluster.converged().await?;
    cluster[0].kill()?;
    cluster[1].start()?;
    restart_without_leader(&mut cluster[2]).await?;
    eventually("the replica responds", async || Ok(cluster[1].client().status().await?)).await?;
    let later = format!("the learner m2 has later writes, up to revision {kept}");
    expect_refusal(&cluster[1], &[&later, "Voter m0 at", "silent"]).await?;
    // The dry run waits longer for a peer than the command does before its restart.
    let output = utl(&cluster[2], &["force", "--dry-run"]).await?;
    assert!(output.contains(&format!("{}: responds, at revision {old}.", cluster[1].peer_url())), "{output}");
    utl(&cluster[2], &["force"]).await?;
    expect_forced(&cluster[2], kept).await.map(drop)
}

#[tokio::test]
async fn another_cluster_at_the_voters_address_is_named_and_can_be_assumed_lost() -> Result<()> {
    let (mut cluster, kept) = replica_without_voter(|_| Ok(())).await?;
    let report = async |replica: &Member| -> Result<Value> {
        Ok(serde_json::from_str(&ctl(replica, &["doctor", "--since=0", "-w=json"]).await?.0)?)
    };
    let members = &report(&cluster[1]).await?["members"];
    assert_eq!([&members[0]["probe"], &members[1]["probe"]], ["silent", "responds"], "{members}");

    cluster[0].wipe()?;
    cluster[0].set_flag("--initial-cluster-token=restored");
    cluster[0].start()?;
    cluster[0].ready().await?;
    assert_eq!(report(&cluster[1]).await?["members"][0]["probe"], "other-cluster");
    let text = ctl(&cluster[1], &["doctor", "--since=0", "--evidence"]).await?.0;
    for expected in ["cause:  Another cluster runs", "add it again", "Member m0: a member of another cluster"]
    {
        assert!(text.contains(expected), "{text}");
    }
    assert!(!text.contains("gravenutl force") && !text.contains("catches up"), "{text}");
    expect_refusal(&cluster[1], &["another cluster runs at", "add this member again"]).await?;

    let error = utl(&cluster[1], &["force", "--assume-lost=m7"]).await.unwrap_err().to_string();
    assert!(error.contains("not a peer"), "{error}");
    let output = utl(&cluster[1], &["force", "--dry-run", "--assume-lost=m0"]).await?;
    assert!(output.contains("It is assumed lost"), "{output}");
    utl(&cluster[1], &["force", "--assume-lost=m0"]).await?;
    expect_forced(&cluster[1], kept).await.map(drop)
}

#[tokio::test]
async fn the_audit_log_and_its_pipe_survive_the_restart() -> Result<()> {
    let (mut cluster, kept) = replica_without_voter(|_| Ok(())).await?;
    let replica = &mut cluster[1];
    let pipe = replica.dir().join("audit");
    mkfifoat(CWD, pipe.as_path(), Mode::RWXU)?;
    // It is the pipe's reader and writer until the collector and the member have opened it.
    let placeholder = fs::File::options().read(true).write(true).open(&pipe)?;
    let mut reader = fs::File::open(&pipe)?;
    replica.set_flag(&format!("--audit-log-path={}", pipe.display()));
    restart_without_leader(replica).await?;
    drop(placeholder);
    let collector = std::thread::spawn(move || {
        let mut text = String::new();
        reader.read_to_string(&mut text).map(|_| text)
    });

    utl(replica, &["force"]).await?;
    assert!(!replica.data_dir().join("member/force-status").exists());
    expect_forced(replica, kept).await?;
    replica.terminate().await?;
    let text = collector.join().unwrap()?;
    let lines = text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let events: Vec<_> = lines.filter_map(|line| Some(line["event"].as_str()?.to_owned())).collect();
    assert_eq!(events, ["start", "force-requested", "stop", "start", "forced", "stop"], "{text}");
    Ok(())
}

#[tokio::test]
async fn a_restart_that_would_fail_is_refused_and_one_that_fails_is_reported() -> Result<()> {
    let (mut cluster, kept) = replica_without_voter(|replica| {
        for name in ["audit", "log"] {
            fs::create_dir_all(replica.dir().join(format!("{name}-dir")))?;
        }
        let dir = replica.dir().display().to_string();
        fs::write(format!("{dir}/backup.key"), "ab".repeat(32))?;
        fs::set_permissions(format!("{dir}/backup.key"), fs::Permissions::from_mode(0o600))?;
        replica.set_flag(&format!("--audit-log-path={dir}/audit-dir/audit"));
        replica.set_flag(&format!("--log-outputs=stderr,{dir}/log-dir/log"));
        replica.set_flag(&format!("--backup-url={dir}/backup"));
        replica.set_flag(&format!("--backup-key-file={dir}/backup.key"));
        Ok(())
    })
    .await?;
    let of_voter = fs::read(cluster[0].data_dir().join("member/peers"))?;
    let replica = &mut cluster[1];
    let moved = replica.dir().join("moved");
    for (name, flag) in
        [("audit-dir", "--audit-log-path"), ("log-dir", "--log-outputs"), ("backup.key", "--backup-key-file")]
    {
        fs::rename(replica.dir().join(name), &moved)?;
        expect_refusal(replica, &["that start would fail", flag]).await?;
        fs::rename(&moved, replica.dir().join(name))?;
    }
    assert!(!replica.log().contains("restarts to force"));

    // No check reads the data directory's own files, which the running member has verified.
    let peers = replica.data_dir().join("member/peers");
    let known = fs::read(&peers)?;
    fs::write(&peers, of_voter)?;
    let error = utl(replica, &["force"]).await.unwrap_err().to_string();
    assert!(error.contains("the member has ended") && error.contains("member/peers"), "{error}");
    assert!(error.contains("its next start forces it"), "{error}");
    assert!(!replica.exited().await?.success());
    fs::write(&peers, known)?;
    replica.start()?;
    expect_forced(replica, kept).await.map(drop)
}

#[tokio::test]
async fn a_program_that_can_no_longer_be_executed_prevents_forcing() -> Result<()> {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let program = dir.path().join("graven");
    // A child of another test could inherit a descriptor of this process, and keep the copy busy.
    assert!(Command::for_test("cp").arg(server_binary()).arg(&program).status()?.success());
    let (cluster, _) = replica_without_voter(|replica| {
        replica.program.clone_from(&program);
        Ok(())
    })
    .await?;
    fs::set_permissions(&program, fs::Permissions::from_mode(0o600))?;
    expect_refusal(&cluster[1], &["that start would fail", "cannot execute"]).await
}

/// Like `replica_without_voter`, and the voter's peer URLs have these hosts.
async fn replica_without_voter_at(hosts: &[&str]) -> Result<(Cluster, i64)> {
    let mut cluster = Plan::of(1).start().await?;
    cluster.add(server_binary(), Role::Replica).await?;
    // glibc then sends no query, and fails as if no name server had responded.
    cluster[1].environment.push(("RES_OPTIONS".into(), "attempts:0".into()));
    cluster[1].start()?;
    cluster[1].ready().await?;
    let kept = cluster.put("key", "kept").await?;
    let urls: Vec<_> = hosts.iter().map(|host| format!("http://{host}.invalid:2380")).collect();
    let urls = format!("--peer-urls={}", urls.join(","));
    cluster[0].ctl(&["member", "update", &format!("{:x}", cluster[0].id().await?), &urls]).await?;
    let index = cluster[0].client().status().await?.raft_index;
    let has_applied = async || Ok(cluster[1].client().status().await?.raft_applied_index >= index);
    until("the replica has the new URL", has_applied).await?;
    cluster[0].kill()?;
    restart_without_leader(&mut cluster[1]).await?;
    Ok((cluster, kept))
}

/// A label that is too long for DNS, so it is unknown without a query.
fn unknown_host() -> String {
    "a".repeat(64)
}

#[tokio::test]
async fn a_temporary_failure_of_a_lookup_stops_the_flag_too() -> Result<()> {
    for hosts in [&["voter"][..], &[&unknown_host(), "voter"]] {
        let (mut cluster, kept) = replica_without_voter_at(hosts).await?;
        let replica = &mut cluster[1];
        replica.kill()?;
        replica.set_flag("--force-new-cluster=true");
        replica.start()?;
        replica.logs("probed the peers before forcing").await?;
        assert!(!replica.log().contains("It is assumed lost"), "{}", replica.log());
        assert!(!replica.exited().await?.success());
        assert!(replica.log().contains("gravenutl force --assume-lost m0"), "{}", replica.log());

        replica.unset_flag("--force-new-cluster");
        replica.start()?;
        eventually("the replica responds", async || Ok(replica.client().status().await?)).await?;
        utl(replica, &["force", "--assume-lost=m0"]).await?;
        expect_forced(replica, kept).await?;
    }
    Ok(())
}

#[tokio::test]
async fn an_unknown_name_stops_the_command_and_makes_the_flag_warn() -> Result<()> {
    let (mut cluster, kept) = replica_without_voter_at(&[&unknown_host()]).await?;
    let replica = &mut cluster[1];
    expect_refusal(replica, &["name not resolved", "--assume-lost m0"]).await?;

    replica.kill()?;
    replica.set_flag("--force-new-cluster=true");
    replica.start()?;
    expect_forced(replica, kept).await?;
    replica.logs("assumes that a peer whose name does not resolve is lost").await
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn leases_and_users_survive_two_disasters() -> Result<()> {
        let mut cluster = Plan::of(1).flags(&["--bcrypt-cost=4"]).start().await?;
        let granted = cluster[0].ctl(&["lease", "grant", "100000"]).await?;
        let lease = granted.split(' ').nth(1).unwrap();
        cluster[0].ctl(&["put", "leased", "", "--lease", lease]).await?;
        cluster[0].ctl(&["user", "add", "app:secret"]).await?;
        for n in [1, 2] {
            cluster.join(server_binary(), Role::Learner).await?;
            cluster.put("key", "kept").await?;
            let kept = cluster.converged().await?;
            cluster[n - 1].kill()?;
            utl(&cluster[n], &["force"]).await?;
            // The second raise is only as large as the time since the first.
            assert!(expect_forced(&cluster[n], 0).await? > kept);
            assert!(cluster[n].ctl(&["lease", "timetolive", lease, "--keys"]).await?.contains("leased"));
            assert_eq!(cluster[n].ctl(&["user", "list"]).await?, "app\n");
            assert!(utl(&cluster[n], &["force"]).await.unwrap_err().to_string().contains("has a leader"));
        }
        Ok(())
    }

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn a_dry_run_says_whether_the_backup_has_later_writes() -> Result<()> {
        let backup = harness::test_support::memory_dir();
        let mut cluster =
            Plan::of(1).flags(&[&format!("--backup-url={}", backup.path().display())]).prepare()?;
        let kept = add_learner(&mut cluster).await?;
        let expect = async |member: &Member, text: String| {
            eventually(&text, async || {
                let output = utl(member, &["force", "--dry-run"]).await?;
                ensure!(output.contains(&text) && output.contains("Nothing was changed"), "{output}");
                Ok(())
            })
            .await
        };
        let backed_up = async |revision: i64| {
            eventually("the backup has the write", async || {
                let dir = harness::test_support::memory_dir();
                let (url, to) =
                    (backup.path().display().to_string(), dir.path().join("new").display().to_string());
                let words = [
                    "restore",
                    "--backup-url",
                    &url,
                    "--data-dir",
                    &to,
                    "--to-revision",
                    &revision.to_string(),
                ];
                ensure!(run("gravenutl", &words).await?.2);
                Ok(())
            })
            .await
        };
        backed_up(kept).await?;
        cluster[0].kill()?;
        expect(&cluster[1], format!("ends at revision {kept}, without later writes")).await?;
        cluster[1].terminate().await?;
        cluster[0].start()?;
        let lost = cluster.put("key", "lost").await?;
        backed_up(lost).await?;
        cluster[0].kill()?;
        cluster[1].start()?;
        expect(&cluster[1], format!("has later writes, up to revision {lost}")).await?;

        // The machine is forced, and then rolled back.
        cluster[1].terminate().await?;
        let (dir, copy) = (cluster[1].data_dir(), cluster.dir().join("copy"));
        assert!(Command::for_test("cp").arg("-a").args([&dir, &copy]).status()?.success());
        cluster[1].start()?;
        expect(&cluster[1], "has later writes".to_owned()).await?;
        utl(&cluster[1], &["force"]).await?;
        backed_up(cluster.put("key", "forced").await?).await?;
        cluster[1].kill()?;
        fs::remove_dir_all(&dir)?;
        fs::rename(&copy, &dir)?;
        cluster[1].start()?;
        eventually("the copy is refused", async || {
            let result = utl(&cluster[1], &["force", "--dry-run"]).await;
            ensure!(result.is_err_and(|error| error.to_string().contains("another copy has been forced")));
            Ok(())
        })
        .await
    }
}

mod timed {
    use super::*;

    #[tokio::test]
    #[ignore = "timed: run by .ci/run timed"]
    async fn a_leader_that_cannot_be_asked_counts_while_it_sends_heartbeats() -> Result<()> {
        let mut cluster = Plan::of(1).real_timers().proxied().prepare()?;
        add_learner(&mut cluster).await?;
        cluster.network().refuse(1, 0);
        let error = utl(&cluster[1], &["force"]).await.unwrap_err().to_string();
        assert!(error.contains("the member has a leader"), "{error}");
        Ok(())
    }

    #[tokio::test]
    #[ignore = "timed: run by .ci/run timed"]
    async fn a_learner_is_forced_only_once_its_voter_is_lost() -> Result<()> {
        force_after_a_voter_of(server_binary()).await
    }
}
