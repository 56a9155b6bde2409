//! Directories on which etcd starts are taken over and exported. Afterwards etcd accepts a put and keeps a renewed
//! lease, or the export has failed with the reason.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use api::etcdserverpb::{LeaseGrantRequest, LeaseTimeToLiveRequest};
use cluster_tests::{Cluster, Member, Role, eventually};
use tests::{SeededRng, dir_contents};

use super::kills::state_of;
use super::{Programs, QUICK_ELECTION, fill, serving};
use crate::program::close_checked;

const LEASE: i64 = 7;
const TTL: i64 = 200;
/// The highest remaining TTL that a checkpoint of that lease can have.
const MAX_CHECKPOINT: i64 = TTL - 5;

/// What happens to etcd's directory before a takeover.
#[derive(Clone, Copy, Debug)]
enum Event {
    /// A write that extends the log's file is interrupted.
    TornWrite,
    /// The snapshot files are emptied or removed.
    LostSnapshotFiles,
    /// A client writes a key by the v2 API.
    V2Key,
}

/// One member is taken over and exported after each event that its etcd survives.
pub(super) async fn after_events(programs: &Programs, rng: &mut SeededRng) -> anyhow::Result<()> {
    let mut cluster =
        programs.prepare(1, |plan| plan.flags(&QUICK_ELECTION).flags(&["--snapshot-count=5"]))?;
    let member = &mut cluster[0];
    let is_old = programs.etcd.is_etcd("3.5");
    // After the first way back the log begins with a snapshot, as it does once etcd has purged old files.
    for event in [Event::TornWrite, if is_old { Event::V2Key } else { Event::LostSnapshotFiles }] {
        if matches!(event, Event::V2Key) {
            member.set_flag("--enable-v2=true");
        }
        programs.start_etcd(member)?;
        serving(member).await?;
        if matches!(event, Event::V2Key) {
            put_v2_key(&member.endpoint())?;
            member.unset_flag("--enable-v2");
        }
        fill(member, 1 + rng.below(2 << 20), rng).await?;
        let state = state_of(member).await?;
        member.kill()?;
        match event {
            Event::TornWrite => tear_log(&member.data_dir(), rng)?,
            Event::LostSnapshotFiles => lose_snapshot_files(&member.data_dir(), rng)?,
            Event::V2Key => {}
        }
        programs.start_graven(member)?;
        serving(member).await.with_context(|| format!("{event:?}"))?;
        ensure!(state_of(member).await? == state, "VIOLATION: the data differs from etcd's after {event:?}");
        member.kill()?;
        programs.export(member, &[]).await?;
    }
    ensure!(member.log().contains("dropping a torn"), "the torn write was not reported");
    ensure!(member.log().contains("keys of the v2 API") == is_old, "only a v2 key must be reported");
    programs.start_etcd(member)?;
    serving(member).await?;
    cluster.put("after", "1").await?;
    println!("a torn write, lost snapshot files or a v2 key do not prevent a takeover");
    close_checked(cluster)
}

fn files(dir: &Path, extension: &str) -> anyhow::Result<Vec<PathBuf>> {
    let paths = fs::read_dir(dir)?.flatten().map(|entry| entry.path());
    Ok(paths.filter(|path| path.extension().is_some_and(|found| found == extension)).collect())
}

pub(super) fn lose_snapshot_files(data_dir: &Path, rng: &mut SeededRng) -> anyhow::Result<()> {
    for file in files(&data_dir.join("member/snap"), "snap")? {
        if rng.one_in(2) { fs::remove_file(file) } else { fs::write(file, "") }?;
    }
    Ok(())
}

/// Replaces the preallocated space of the last file by the beginning of a large record.
pub(super) fn tear_log(data_dir: &Path, rng: &mut SeededRng) -> anyhow::Result<()> {
    let last = files(&data_dir.join("member/wal"), "wal")?.into_iter().max().context("no log")?;
    let (file, mut end, mut word) = (File::options().read(true).write(true).open(last)?, 0, [0; 8]);
    while file.read_exact_at(&mut word, end).is_ok() && word != [0; 8] {
        let length = u64::from_le_bytes(word);
        end += 8 + (length & (u64::MAX >> 8)).next_multiple_of(8);
    }
    file.set_len(end)?;
    let record = [&1_000_000_u64.to_le_bytes()[..], &rng.bytes(100_000)].concat();
    Ok(file.write_all_at(&record[..1 + rng.below(record.len())], end)?)
}

pub(super) fn put_v2_key(endpoint: &str) -> anyhow::Result<()> {
    let (mut stream, mut response) = (TcpStream::connect(endpoint)?, String::new());
    stream.write_all(b"PUT /v2/keys/old?value=1 HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")?;
    stream.read_to_string(&mut response)?;
    ensure!(response.starts_with("HTTP/1.1 20"), "{response}");
    Ok(())
}

/// Values of this size take twice as much space in etcd's file.
pub(super) async fn near_the_quota(programs: &Programs) -> anyhow::Result<()> {
    const FLAG: &str = "--quota-backend-bytes=";
    let mut cluster = programs.prepare(1, |plan| plan.flags(&QUICK_ELECTION))?;
    let member = &mut cluster[0];
    member.set_flag(&format!("{FLAG}800000"));
    member.set_flag(&format!("--reported-version={}", programs.etcd.version().context("it is etcd")?));
    programs.start_graven(member)?;
    serving(member).await?;
    for number in 0..250 {
        cluster.put(&format!("key{number}"), &"v".repeat(2100)).await?;
    }
    let member = &mut cluster[0];
    member.terminate().await?;
    let before = dir_contents(&member.data_dir());
    let error = programs.export(member, &[]).await.err().context("VIOLATION: the quota was not checked")?;
    ensure!(dir_contents(&member.data_dir()) == before, "the rejected export has changed files");
    let error = error.to_string();
    let advised = error.split(' ').find(|word| word.starts_with(FLAG)).context(error.clone())?;
    programs.export(member, &[advised]).await?;
    member.set_flag(advised);
    member.unset_flag("--reported-version");
    programs.start_etcd(member)?;
    serving(member).await?;
    cluster.put("after", "1").await?;
    println!("the way back names the quota that etcd needs");
    close_checked(cluster)
}

/// Three Graven members, and their leader.
async fn graven_with_a_checkpoint(programs: &Programs) -> anyhow::Result<(Cluster, usize)> {
    // After an unplanned election, etcd could lead before Graven has cleared the checkpoints.
    let mut cluster = programs.prepare(3, |plan| plan.flags(&["--election-timeout=5000"]))?;
    for member in cluster.iter_mut() {
        member.program.clone_from(&programs.graven.path);
        member.set_flag(&format!("--reported-version={}", programs.etcd.version().context("it is etcd")?));
    }
    cluster.start().await?;
    grant_lease(&cluster[0]).await?;
    wait_for_checkpoint(&cluster[0]).await?;
    let leader = cluster.leader().await?;
    Ok((cluster, leader))
}

/// Three new members go back while the leader writes checkpoints of a lease. One is killed first, and the leader is
/// last.
pub(super) async fn with_a_lease(programs: &Programs) -> anyhow::Result<()> {
    let (mut cluster, leader) = graven_with_a_checkpoint(programs).await?;
    for turn in 1..=3 {
        let member = &mut cluster[(leader + turn) % 3];
        if turn == 1 { member.kill() } else { member.terminate().await.map(drop) }?;
        go_back(programs, member).await?;
    }
    cluster.put("after", "1").await?;
    for n in 0..3 {
        cluster.move_leader(n).await?;
        renews_whole_ttl(&cluster[n]).await?;
    }
    println!("a killed new member goes back, and each etcd renews a lease that had a checkpoint");
    close_checked(cluster)
}

/// An etcd becomes the leader with a checkpoint, as it may if Graven's leader crashes just after etcd's return. The
/// feature gate makes the first leader write checkpoints beside etcd for as long as the trial needs.
pub(super) async fn with_an_inherited_checkpoint(programs: &Programs) -> anyhow::Result<()> {
    let mut cluster = programs.prepare(3, |plan| plan.flags(&["--election-timeout=5000"]))?;
    for member in &mut cluster[..2] {
        member.program.clone_from(&programs.graven.path);
        member.set_flag(&format!("--reported-version={}", programs.etcd.version().context("it is etcd")?));
    }
    cluster[0].set_flag("--feature-gates=LeaseCheckpoint=true");
    cluster.start().await?;
    cluster.move_leader(0).await?;
    grant_lease(&cluster[0]).await?;
    wait_for_checkpoint(&cluster[0]).await?;
    cluster.move_leader(2).await?;
    cluster[0].kill()?;
    renews_whole_ttl(&cluster[2]).await?;
    println!("a follower clears the checkpoint that an etcd leader has inherited");
    close_checked(cluster)
}

/// An etcd joins and becomes the leader at once. Its first renewal must not be limited by a checkpoint.
pub(super) async fn with_a_new_etcd(programs: &Programs) -> anyhow::Result<()> {
    let mut cluster = programs.prepare(1, |plan| plan)?;
    cluster[0].program.clone_from(&programs.graven.path);
    cluster[0].set_flag(&format!("--reported-version={}", programs.etcd.version().context("it is etcd")?));
    cluster.start().await?;
    grant_lease(&cluster[0]).await?;
    wait_for_checkpoint(&cluster[0]).await?;
    let new = cluster.add(&programs.etcd.path, Role::Learner).await?;
    cluster[new].start()?;
    cluster[new].ready().await?;
    cluster.promote(new).await?;
    cluster.move_leader(new).await?;
    first_renewal_grants_whole_ttl(&cluster[new]).await?;
    println!("a new etcd renews a lease that had a checkpoint");
    close_checked(cluster)
}

/// A follower goes back and becomes the leader at once, usually before the leader's next poll of the versions.
pub(super) async fn with_a_transfer_to_etcd(programs: &Programs) -> anyhow::Result<()> {
    let (mut cluster, leader) = graven_with_a_checkpoint(programs).await?;
    let follower = (leader + 1) % 3;
    cluster[follower].kill()?;
    go_back(programs, &mut cluster[follower]).await?;
    cluster.move_leader(follower).await?;
    first_renewal_grants_whole_ttl(&cluster[follower]).await?;
    println!("an etcd that gets the leadership renews a lease that had a checkpoint");
    close_checked(cluster)
}

/// A follower goes back, and the other one gets the leadership before the next poll. It must find no checkpoint, because
/// it may fail before it has noticed etcd.
pub(super) async fn with_a_transfer_beside_etcd(programs: &Programs) -> anyhow::Result<()> {
    let (mut cluster, leader) = graven_with_a_checkpoint(programs).await?;
    let (etcd, successor) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster[etcd].kill()?;
    go_back(programs, &mut cluster[etcd]).await?;
    cluster.move_leader(successor).await?;
    // A new leader adds the election timeout, which is the difference between the TTL and the highest checkpoint.
    let left = eventually("the remaining TTL", async || remaining_ttl(&cluster[successor]).await).await?;
    ensure!(left >= TTL, "VIOLATION: the lease continues with {left} seconds, from a checkpoint");
    println!("a transfer beside etcd leaves no checkpoint");
    close_checked(cluster)
}

/// Starts etcd in the place of a Graven member that has ended.
async fn go_back(programs: &Programs, member: &mut Member) -> anyhow::Result<()> {
    programs.export(member, &[]).await?;
    member.unset_flag("--reported-version");
    programs.start_etcd(member)?;
    serving(member).await
}

async fn first_renewal_grants_whole_ttl(member: &Member) -> anyhow::Result<()> {
    let renew = async || {
        member.client().keep_alive(LEASE).await?;
        remaining_ttl(member).await
    };
    let left = eventually("a renewal", renew).await?;
    ensure!(left > MAX_CHECKPOINT, "VIOLATION: {left} of {TTL} seconds are left");
    Ok(())
}

pub(super) async fn grant_lease(member: &Member) -> anyhow::Result<()> {
    eventually("a lease", async || {
        let granted = member.client().lease().lease_grant(LeaseGrantRequest { id: LEASE, ttl: TTL }).await;
        ensure!(remaining_ttl(member).await? > 0, "{granted:?}");
        Ok(())
    })
    .await
}

/// The puts keep the members busy, because an idle member saves its database.
pub(super) async fn wait_for_checkpoint(member: &Member) -> anyhow::Result<()> {
    let client = member.client();
    eventually("the lease has a checkpoint", async || {
        client.put("busy", "1").await?;
        ensure!(remaining_ttl(member).await? < MAX_CHECKPOINT - 2, "not yet");
        Ok(())
    })
    .await
}

pub(super) async fn renews_whole_ttl(member: &Member) -> anyhow::Result<()> {
    eventually("a renewal grants the whole TTL", async || {
        member.client().keep_alive(LEASE).await?;
        let left = remaining_ttl(member).await?;
        ensure!(left > MAX_CHECKPOINT, "VIOLATION: {left} of {TTL} seconds are left");
        Ok(())
    })
    .await
}

async fn remaining_ttl(member: &Member) -> anyhow::Result<i64> {
    let request = LeaseTimeToLiveRequest { id: LEASE, keys: false };
    Ok(member.client().lease().lease_time_to_live(request).await?.into_inner().ttl)
}
