//! Takeovers of directories in particular states, each written by a real etcd.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use anyhow::{Context as _, ensure};
use api::etcdserverpb::MemberAddRequest;
use cluster_tests::{Cluster, Member, Role, eventually};
use etcd_store::etcd::{Directory, RaftState};
use harness::test_support::{Port, http};
use tests::SeededRng;

use super::{
    Programs, QUICK_ELECTION, Reachable, TOOK_OVER, begin_to_join, rejections, round_trips, serving,
    set_variable,
};
use crate::program::close_checked;

#[derive(clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    programs: Programs,
    /// Also try a data directory that is a mount point and too small. Needs `unshare --map-root-user --mount`
    #[arg(long)]
    mounts: bool,
    /// Also try a directory of another user. Needs root
    #[arg(long)]
    owner: bool,
}

pub(crate) async fn run(options: &Options, rng: &mut SeededRng) -> anyhow::Result<()> {
    let programs = &options.programs;
    rejections::bad_directories(programs, rng).await.context("bad directories")?;
    if options.mounts {
        rejections::small_mount(programs, rng).await.context("a small mount")?;
    }
    if options.owner {
        owner(programs).await.context("the files of another user")?;
    }
    versions(programs).await.context("versions")?;
    round_trips::after_events(programs, rng).await.context("directories on which etcd starts")?;
    round_trips::near_the_quota(programs).await.context("the quota")?;
    round_trips::with_a_lease(programs).await.context("a lease with a checkpoint")?;
    round_trips::with_an_inherited_checkpoint(programs).await.context("an inherited checkpoint")?;
    round_trips::with_a_new_etcd(programs).await.context("a checkpoint and a new etcd")?;
    round_trips::with_a_transfer_to_etcd(programs).await.context("a checkpoint and a transfer")?;
    round_trips::with_a_transfer_beside_etcd(programs).await.context("a checkpoint beside etcd")?;
    version_from_peers(programs).await.context("the version from the peers")?;
    uncommitted_tail(programs).await.context("an uncommitted tail")?;
    learner_with_received_snapshot(programs).await.context("a learner with a received snapshot")
}

fn raft_state(member: &Member) -> anyhow::Result<RaftState> {
    Ok(Directory::open(&member.data_dir(), None)?.raft_state()?)
}

/// The leader has a put and a new learner that no follower has received. Its database is older than its log, so it has
/// not applied the committed addition and removal of another learner either.
async fn uncommitted_tail(programs: &Programs) -> anyhow::Result<()> {
    let mut cluster = programs.prepare(3, |plan| plan.flags(&["--strict-reconfig-check=false"]))?;
    cluster.start().await?;
    cluster.put("committed", "1").await?;
    let (database, old) = (cluster[0].data_dir().join("member/snap/db"), cluster.dir().join("old.db"));
    serving(&cluster[0]).await?;
    cluster[0].terminate().await?;
    fs::copy(&database, &old)?;
    cluster[0].set_flag("--election-timeout=20000");
    cluster.start().await?;
    let removed = cluster.add(&programs.etcd.path, Role::Learner).await?;
    cluster.remove(removed).await?;
    let learner = cluster.prepare_member(&programs.etcd.path)?;
    let learner_url = cluster[learner].peer_url();
    append_without_quorum(&mut cluster, &learner_url).await?;
    fs::copy(&old, &database)?;

    let before = raft_state(&cluster[0])?;
    let changes = before.entries.iter().filter(|entry| entry.is_membership);
    let committed: Vec<_> = changes.map(|entry| entry.at.index <= before.hard_state.commit).collect();
    ensure!(
        committed.starts_with(&[true]) && committed.ends_with(&[false]),
        "not the intended state: {before:?}"
    );
    let silent_url = cluster[1].peer_url();
    rejections::outdated_peer(programs, &mut cluster[0], &silent_url).await?;
    take_over_while_probed(programs, &mut cluster[0], &silent_url).await?;
    cluster[0].kill()?;
    programs.export(&cluster[0], &[]).await?;
    let after = raft_state(&cluster[0])?;
    ensure!(format!("{before:?}") == format!("{after:?}"), "VIOLATION: {before:?} has become {after:?}");

    // Only the former leader has the newest log, so it is elected and commits its tail.
    programs.start_graven(&mut cluster[0])?;
    cluster[1].start()?;
    for member in &cluster[..2] {
        serving(member).await?;
        let client = member.client();
        let (value, members) =
            eventually("a read", async || Ok((client.get("uncommitted").await?, client.members().await?)))
                .await?;
        ensure!(value.is_some(), "VIOLATION: the put is lost");
        let learners: Vec<_> = members.iter().filter(|member| member.is_learner).collect();
        ensure!(
            matches!(learners[..], [one] if one.peer_urls == [learner_url.clone()]),
            "VIOLATION: {members:?}"
        );
    }
    cluster.converged().await?;
    println!("term, vote, commit index, an uncommitted tail and unapplied membership changes are kept");
    close_checked(cluster)
}

/// Leaves all members killed. The leader accepts proposals for an election timeout after it has lost its followers.
async fn append_without_quorum(cluster: &mut Cluster, learner_url: &str) -> anyhow::Result<()> {
    cluster.move_leader(0).await?;
    let client = cluster[0].client();
    // Connects before the time runs.
    client.status().await?;
    cluster[1].kill()?;
    cluster[2].kill()?;
    let add = MemberAddRequest { peer_urls: vec![learner_url.to_owned()], is_learner: true };
    let requests = async {
        tokio::join!(client.put("uncommitted", "1"), async { client.cluster().member_add(add).await })
    };
    let is_logged = async || {
        let log = fs::read(cluster[0].data_dir().join("member/wal/0000000000000000-0000000000000000.wal"))?;
        let log = String::from_utf8_lossy(&log[..1 << 16]);
        ensure!(log.contains("uncommitted") && log.contains(learner_url), "not yet");
        Ok(())
    };
    tokio::select! {
        results = requests => anyhow::bail!("the requests ended before they were in the log: {results:?}"),
        logged = eventually("the leader appends both", is_logged) => logged?,
    }
    cluster[0].kill()
}

/// A takeover first asks the peers for their versions. One that accepts and never responds holds it up.
async fn take_over_while_probed(
    programs: &Programs,
    member: &mut Member,
    silent_url: &str,
) -> anyhow::Result<()> {
    let metrics = Port::reserve()?;
    member.set_flag(&format!("--listen-metrics-urls=http://{}", metrics.address()));
    let silent = std::net::TcpListener::bind(silent_url.trim_start_matches("http://"))?;
    member.set_flag("--election-timeout=50000");
    programs.start_graven(member)?;
    for address in [metrics.address().to_string(), member.endpoint()] {
        for (path, status) in
            [("/livez", 200), ("/health?serializable=true", 200), ("/readyz", 503), ("/health", 503)]
        {
            let response = eventually("a probe", async || Ok(http::get(&address, path)?)).await?;
            ensure!(response.status == status, "{path} on {address}: {response:?}");
        }
    }
    ensure!(member.client().status().await.is_err(), "gRPC is served during the conversion");
    ensure!(!member.log().contains(TOOK_OVER), "the probes came too late");
    drop(silent);
    member.logs("opened data directory").await?;
    member.unset_flag("--listen-metrics-urls");
    member.unset_flag("--election-timeout");
    println!("probes are answered during the conversion");
    Ok(())
}

/// etcd has logged a snapshot from the leader, and was killed before it renamed the received database.
async fn learner_with_received_snapshot(programs: &Programs) -> anyhow::Result<()> {
    let prefix = if programs.etcd.is_etcd("3.5") { "--experimental-" } else { "--" };
    let catch_up = format!("{prefix}snapshot-catchup-entries=5");
    let mut cluster = programs.prepare(1, |plan| plan.flags(&[&catch_up, "--snapshot-count=10"]))?;
    cluster.start().await?;
    let n = cluster.add(&programs.etcd.path, Role::Learner).await?;
    cluster[n].set_flag("--snapshot-count=10000");
    set_variable(&mut cluster[n]);
    cluster.start().await?;
    cluster.converged().await?;
    cluster[n].terminate().await?;
    let (snap, old) = (cluster[n].data_dir().join("member/snap"), cluster.dir().join("old.db"));
    fs::copy(snap.join("db"), &old)?;
    for number in 0..300 {
        cluster.put(&format!("key{number}"), "value").await?;
    }
    cluster.start().await?;
    cluster.converged().await?;
    cluster[n].terminate().await?;
    let names = fs::read_dir(&snap)?.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned());
    let newest = names.filter(|name| name.ends_with(".snap")).max().context("no snapshot was received")?;
    fs::rename(snap.join("db"), snap.join(format!("{}.db", &newest[17..])))?;
    fs::rename(&old, snap.join("db"))?;
    ensure!(
        Directory::open(&cluster[n].data_dir(), None)?.database() != snap.join("db"),
        "not the intended state"
    );

    for to_graven in [true, false, true] {
        if to_graven {
            programs.start_graven(&mut cluster[n])?;
        } else {
            programs.export(&cluster[n], &[]).await?;
            programs.start_etcd(&mut cluster[n])?;
        }
        cluster[n].ready().await?;
        cluster.put("later", "value").await?;
        cluster.converged().await?;
        ensure!(cluster[n].client().status().await?.is_learner, "VIOLATION: the learner has become a voter");
        cluster[n].terminate().await?;
    }
    for kept in ["1-etcd/snap/db", "2-graven/db", "3-etcd/snap/db"] {
        ensure!(cluster[n].data_dir().join("member/replaced").join(kept).exists(), "{kept} is not kept");
    }
    cluster.start().await?;
    cluster.promote(n).await?;
    cluster.converged().await?;
    println!("a learner with a received snapshot goes there, back and there again, and is promoted");
    close_checked(cluster)
}

/// The cluster version rises only on request, and the way back then names what can start.
async fn versions(programs: &Programs) -> anyhow::Result<()> {
    let mut cluster = programs.prepare(1, |plan| plan.flags(&QUICK_ELECTION))?;
    cluster.start().await?;
    let member = &mut cluster[0];
    let release = member.client().status().await?.version[..3].to_owned();
    has_version(member, &release).await?;
    for (flag, expected) in
        [(None, &release[..]), (None, &release), (Some("--reported-version=3.7"), "3.7"), (None, "3.7")]
    {
        member.terminate().await?;
        member.unset_flag("--reported-version");
        flag.iter().for_each(|flag| member.set_flag(flag));
        programs.start_graven(member)?;
        serving(member).await?;
        has_version(member, expected).await?;
    }
    member.terminate().await?;
    let refused = programs.export(member, &["--etcd-version=3.6"]).await.err().context("3.6 was accepted")?;
    ensure!(refused.to_string().contains("does not start in a cluster of version 3.7"), "{refused}");
    programs.export(member, &["--etcd-version=3.7"]).await?;
    println!("the cluster version stays {release} until --reported-version raises it");
    close_checked(cluster)
}

/// A new member that has received nothing has no cluster version, and nothing that shows the version of its etcd.
async fn version_from_peers(programs: &Programs) -> anyhow::Result<()> {
    let mut cluster = programs.prepare(1, |plan| plan.flags(&QUICK_ELECTION))?;
    cluster.start().await?;
    let release = cluster[0].client().status().await?.version[..3].to_owned();
    has_version(&cluster[0], &release).await?;
    let new = cluster.add(&programs.etcd.path, Role::Learner).await?;
    let member = &mut cluster[new];
    set_variable(member);
    begin_to_join(member, Reachable::No).await?;
    programs.start_graven(member)?;
    member.ready().await?;
    let log = member.log();
    ensure!(
        log.contains(&format!(r#""assumed-version":"{release}""#)),
        "VIOLATION: {release} is not assumed"
    );
    has_version(member, &release).await?;
    cluster.promote(new).await?;
    cluster.put("after", "1").await?;
    cluster.converged().await?;
    println!("a member that has not finished joining learns its peers, and the cluster version from them");
    close_checked(cluster)
}

async fn has_version(member: &Member, release: &str) -> anyhow::Result<()> {
    eventually(&format!("member and cluster have version {release}"), async || {
        let response = http::get(member.endpoint(), "/version")?;
        let is_stated = |field| response.body.contains(&format!(r#""{field}":"{release}."#));
        ensure!(is_stated("etcdserver") && is_stated("etcdcluster"), "{response:?}");
        Ok(())
    })
    .await
}

/// Root runs the way back for the user of a service.
async fn owner(programs: &Programs) -> anyhow::Result<()> {
    const OWNER: (u32, u32) = (4711, 4712);
    fn is_owned(path: &Path) -> bool {
        let mut entries = fs::read_dir(path).into_iter().flatten().flatten();
        path.metadata().is_ok_and(|found| (found.uid(), found.gid()) == OWNER)
            && entries.all(|entry| is_owned(&entry.path()))
    }
    let mut cluster = programs.prepare(1, |plan| plan.flags(&QUICK_ELECTION))?;
    let member = &mut cluster[0];
    programs.start_graven(member)?;
    serving(member).await?;
    member.terminate().await?;
    let mut chown = std::process::Command::new("chown");
    ensure!(
        chown.arg("-R").arg(format!("{}:{}", OWNER.0, OWNER.1)).arg(member.data_dir()).status()?.success()
    );
    programs.export(member, &[]).await?;
    ensure!(is_owned(&member.data_dir()), "a file has another owner");
    programs.start_etcd(member)?;
    serving(member).await?;
    println!("the new files belong to the directory's owner");
    close_checked(cluster)
}
