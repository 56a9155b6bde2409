//! The steps that bring a store into a condition: where it comes from, how it is stored, and what maintenance runs.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use api::etcdserverpb::*;
use cluster_tests::Role;
use harness::test_support::{TestCommand, binary, eventually, server_binary, wait_until};
use tests::twin::{Request, Response};
use tokio::task::JoinHandle;

use super::data::{self, OBJECT_BYTES, OBJECT_COUNT, OBJECTS, SECRETS};
use super::history;
use super::model::COMPACTED;
use super::requests::{MAX_OPS, put};
use super::run::{Run, block_on, spawn};
use crate::library::directory::publish_peer_url;
use crate::library::releases::{numbers, unpack};
use crate::page_cache::{evict_all, has_warmed_up};

/// The directories of sole members in `tests/compat/formats`. The last is too large for a run of size 1.
const ARCHIVES: [&str; 3] = ["5a968d9/young", "7e8ac7ac/library", "5a968d9/killed-small-segments"];
/// The requests that are sent after a compaction or a defragmentation has begun.
const REQUESTS_AMID: usize = 12;
const REQUESTS_ON_REPLICA: usize = 40;

/// Starts on the directory of an earlier release. Its hashes show that the model gets the right history.
pub(crate) fn upgrade(run: &mut Run) -> Result<bool> {
    let archive = *run.rng.pick(&ARCHIVES[..if run.size > 1 { 3 } else { 2 }]);
    let expected = unpack(archive, &run.member().data_dir())?;
    run.start()?;
    for line in numbers(&expected, "hash") {
        let response = block_on(run.clients().maintenance.hash_kv(HashKvRequest { revision: line[0] }))?;
        ensure!(i64::from(response.get_ref().hash) == line[1], "another hash at revision {}", line[0]);
        run.model.compacted = response.get_ref().compact_revision;
    }
    history::import(run, numbers(&expected, "revision")[0][0])?;
    Ok(numbers(&expected, "keys") == [[run.model.keys(b"\0", b"\0").len() as i64]])
}

/// Replaces the directory with one that is restored from its snapshot.
pub(crate) fn restore(run: &mut Run) -> Result<bool> {
    let (file, mut bytes) = (run.cluster.dir().join("snapshot"), Vec::new());
    let mut parts = block_on(run.clients().maintenance.snapshot(SnapshotRequest {}))?.into_inner();
    while let Some(part) = block_on(parts.message())? {
        bytes.extend_from_slice(&part.blob);
    }
    fs::write(&file, bytes)?;
    run.member_mut().wipe()?;
    let (member, mut command) = (run.member(), Command::for_test(binary("gravenutl")));
    command
        .args(["snapshot", "restore", "--bump-revision=0"])
        .arg(file)
        .arg("--data-dir")
        .arg(member.data_dir());
    command.args(["--name", &member.name(), "--initial-advertise-peer-urls", &member.peer_url()]);
    let output = command.args(["--initial-cluster", &run.cluster.initial_cluster([run.current])]).output()?;
    ensure!(output.status.success(), "{output:?}");
    run.start().map(|()| true)
}

/// Replaces the member with a replica, which receives the store as a snapshot and serves before its promotion.
pub(crate) fn replace_member(run: &mut Run) -> Result<bool> {
    let old = run.current;
    // The start releases the log up to the last checkpoint.
    run.stop()?;
    run.member_mut().set_flag("--snapshot-catchup-entries=1");
    run.start()?;
    block_on(publish_peer_url(run.member()))?;
    let new = block_on(run.cluster.join(server_binary(), Role::Replica))?;
    block_on(run.cluster.converged())?;
    run.current = new;
    run.connect()?;
    run.limits.peers = 1;
    run.random_requests(REQUESTS_ON_REPLICA)?;
    block_on(run.cluster.promote(new))?;
    block_on(run.cluster.move_leader(new))?;
    block_on(run.cluster.remove(old))?;
    run.cluster[old].kill()?;
    run.limits.peers = 0;
    run.member_mut().unset_flag("--replica");
    Ok(run.member().log().contains("received and saved database snapshot"))
}

/// The next start replays the log.
pub(crate) fn kill(run: &mut Run) -> Result<bool> {
    run.random_requests(REQUESTS_AMID)?;
    run.member_mut().kill()?;
    run.start().map(|()| true)
}

/// Waits until a good part of the objects is compressed. The secrets must not be.
pub(crate) fn await_compression(run: &mut Run) -> Result<bool> {
    let saved = block_on(eventually("the objects are compressed", async || {
        let used = run.metric("graven_quota_used_bytes")?;
        let saved = used.saturating_sub(run.metric("graven_db_compressed_bytes")?);
        ensure!(saved >= run.size * OBJECT_COUNT * OBJECT_BYTES / 3, "{saved} of {used} bytes are saved");
        Ok(saved)
    }))?;
    let others = run.model.kept(0).filter(|kv| !kv.key.starts_with(SECRETS.as_bytes()));
    let compressible: usize = others.map(|kv| kv.value.len()).sum();
    ensure!(saved <= compressible, "{saved} bytes are saved, but only {compressible} are not secret");
    Ok(true)
}

/// Restarts, and removes the database from the page cache after the warm-up.
pub(crate) fn evict(run: &mut Run) -> Result<bool> {
    run.stop()?;
    run.start()?;
    let pid = run.member().pid().context("the member runs")?;
    wait_until("the end of the warm-up", || has_warmed_up(&run.member().log()));
    evict_all(pid, &run.member().data_dir());
    Ok(false)
}

/// Whether the member has read much of its database from the device.
pub(crate) fn has_read_device(run: &mut Run) -> Result<bool> {
    let io = fs::read_to_string(format!("/proc/{}/io", run.member().pid().context("the member runs")?))?;
    let bytes = io.lines().find_map(|line| line.strip_prefix("read_bytes: ")).context("no read_bytes")?;
    Ok(bytes.parse::<usize>()? > run.size * OBJECT_COUNT * OBJECT_BYTES / 3)
}

/// Moves some objects to a new lease, and revokes it a few requests later.
pub(crate) fn revoke_lease(run: &mut Run) -> Result<bool> {
    let (id, first) = (1_000_000 + run.model.revision, run.rng.below(OBJECT_COUNT * run.size));
    run.send(&Request::LeaseGrant(LeaseGrantRequest { id, ttl: data::LONG_TTL }))?;
    for key in [data::key(OBJECTS, first), format!("key/{}", first % 8).into()] {
        run.send(&Request::Put(PutRequest { lease: id, ignore_value: true, ..put(key, "") }))?;
    }
    run.random_requests(2)?;
    let before = run.model.revision;
    run.send(&Request::LeaseRevoke(LeaseRevokeRequest { id }))?;
    Ok(run.model.revision > before)
}

/// Sends requests while a compaction removes many versions.
pub(crate) fn amid_compaction(run: &mut Run) -> Result<bool> {
    for _ in 0..10 {
        run.put_all((0..MAX_OPS).map(|n| put(data::key("churn/", n), "")))?;
    }
    let (revision, mut kv) = (run.model.revision - 2, run.clients().kv);
    let call = {
        let mut kv = kv.clone();
        spawn(async move { kv.compact(CompactionRequest { revision, physical: true }).await.map(drop) })
    };
    let older = RangeRequest { key: "churn/".into(), revision: revision - 1, ..RangeRequest::default() };
    while block_on(kv.range(older.clone())).is_ok() && !call.is_finished() {}
    run.model.compacted = run.model.compacted.max(revision);
    let has_overlapped = send_beside(run, &call)?;
    match block_on(call)? {
        // The member or a random request has compacted first.
        Err(status) if Response::from(status.clone()) == COMPACTED.response() => Ok(false),
        result => Ok(result.map(|()| has_overlapped)?),
    }
}

pub(crate) fn amid_defragmentation(run: &mut Run) -> Result<bool> {
    let mut maintenance = run.clients().maintenance;
    let call = spawn(async move { maintenance.defragment(DefragmentRequest {}).await.map(drop) });
    while !call.is_finished() && run.metric("etcd_disk_defrag_inflight")? == 0 {
        block_on(run.clients().maintenance.status(StatusRequest {}))?;
    }
    let has_overlapped = send_beside(run, &call)?;
    block_on(call)??;
    Ok(has_overlapped)
}

/// Sends random requests. Returns whether the first was answered before `call`, which uses the same connection.
fn send_beside<T>(run: &mut Run, call: &JoinHandle<T>) -> Result<bool> {
    run.random_requests(1)?;
    block_on(tokio::task::yield_now());
    let has_overlapped = !call.is_finished();
    run.random_requests(REQUESTS_AMID - 1)?;
    Ok(has_overlapped)
}

/// A read appears in the audit log, and all lines before it are JSON.
pub(crate) fn is_audited(run: &mut Run) -> Result<bool> {
    const KEY: &str = "audited-key";
    run.send(&Request::Range(RangeRequest { key: KEY.into(), ..RangeRequest::default() }))?;
    let path = run.member().dir().join("audit");
    wait_until("the read is logged", || fs::read_to_string(&path).is_ok_and(|text| text.contains(KEY)));
    for line in fs::read_to_string(&path)?.lines().take_while(|line| !line.contains(KEY)) {
        serde_json::from_str::<serde_json::Value>(line).with_context(|| line.to_owned())?;
    }
    Ok(run.metric("graven_audit_dropped_lines_total")? == 0)
}
